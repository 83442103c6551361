-- What sqlstore's inbox sends for a message, without the purge and the probes of a store's first use.
-- To rewrite this file: go test -run TestStatements -update

-- InSQLTx: a new message
BEGIN;
INSERT INTO idem_claims (id, token, fingerprint, done, result, expires_at)
    VALUES (?, ?, ?, ?, ?, CAST(unixepoch('subsec') * 1000 AS INTEGER) + ? / 1000) ON CONFLICT (id) DO UPDATE SET token = excluded.token, fingerprint = excluded.fingerprint,
    done = excluded.done, result = excluded.result, expires_at = excluded.expires_at WHERE idem_claims.expires_at <= CAST(unixepoch('subsec') * 1000 AS INTEGER);
SELECT 'the work of the handler';
SELECT 1 FROM idem_claims WHERE id = ? AND token = ?;
COMMIT;

-- InSQLTx: a duplicate
BEGIN;
INSERT INTO idem_claims (id, token, fingerprint, done, result, expires_at)
    VALUES (?, ?, ?, ?, ?, CAST(unixepoch('subsec') * 1000 AS INTEGER) + ? / 1000) ON CONFLICT (id) DO UPDATE SET token = excluded.token, fingerprint = excluded.fingerprint,
    done = excluded.done, result = excluded.result, expires_at = excluded.expires_at WHERE idem_claims.expires_at <= CAST(unixepoch('subsec') * 1000 AS INTEGER);
ROLLBACK;
SELECT token, fingerprint, done, result, (expires_at - CAST(unixepoch('subsec') * 1000 AS INTEGER)) * 1000 FROM idem_claims WHERE id = ? AND expires_at > CAST(unixepoch('subsec') * 1000 AS INTEGER);

-- InSQLTx: a handler that fails
BEGIN;
INSERT INTO idem_claims (id, token, fingerprint, done, result, expires_at)
    VALUES (?, ?, ?, ?, ?, CAST(unixepoch('subsec') * 1000 AS INTEGER) + ? / 1000) ON CONFLICT (id) DO UPDATE SET token = excluded.token, fingerprint = excluded.fingerprint,
    done = excluded.done, result = excluded.result, expires_at = excluded.expires_at WHERE idem_claims.expires_at <= CAST(unixepoch('subsec') * 1000 AS INTEGER);
SELECT 'the work of the handler';
SELECT 1;
ROLLBACK;
SELECT token, fingerprint, done, result, (expires_at - CAST(unixepoch('subsec') * 1000 AS INTEGER)) * 1000 FROM idem_claims WHERE id = ? AND expires_at > CAST(unixepoch('subsec') * 1000 AS INTEGER);

-- InTx: a new message
BEGIN;
INSERT INTO idem_claims (id, token, fingerprint, done, result, expires_at)
    VALUES (?, ?, ?, ?, ?, CAST(unixepoch('subsec') * 1000 AS INTEGER) + ? / 1000) ON CONFLICT (id) DO UPDATE SET token = excluded.token, fingerprint = excluded.fingerprint,
    done = excluded.done, result = excluded.result, expires_at = excluded.expires_at WHERE idem_claims.expires_at <= CAST(unixepoch('subsec') * 1000 AS INTEGER);
SELECT 'the work of the handler';
SELECT 1 FROM idem_claims WHERE id = ? AND token = ?;
COMMIT;

-- InTx: a duplicate
BEGIN;
INSERT INTO idem_claims (id, token, fingerprint, done, result, expires_at)
    VALUES (?, ?, ?, ?, ?, CAST(unixepoch('subsec') * 1000 AS INTEGER) + ? / 1000) ON CONFLICT (id) DO UPDATE SET token = excluded.token, fingerprint = excluded.fingerprint,
    done = excluded.done, result = excluded.result, expires_at = excluded.expires_at WHERE idem_claims.expires_at <= CAST(unixepoch('subsec') * 1000 AS INTEGER);
ROLLBACK;
BEGIN;
SELECT token, fingerprint, done, result, (expires_at - CAST(unixepoch('subsec') * 1000 AS INTEGER)) * 1000 FROM idem_claims WHERE id = ? AND expires_at > CAST(unixepoch('subsec') * 1000 AS INTEGER);
COMMIT;

-- InTx: a handler that fails
BEGIN;
INSERT INTO idem_claims (id, token, fingerprint, done, result, expires_at)
    VALUES (?, ?, ?, ?, ?, CAST(unixepoch('subsec') * 1000 AS INTEGER) + ? / 1000) ON CONFLICT (id) DO UPDATE SET token = excluded.token, fingerprint = excluded.fingerprint,
    done = excluded.done, result = excluded.result, expires_at = excluded.expires_at WHERE idem_claims.expires_at <= CAST(unixepoch('subsec') * 1000 AS INTEGER);
SELECT 'the work of the handler';
SELECT 1;
ROLLBACK;
BEGIN;
SELECT token, fingerprint, done, result, (expires_at - CAST(unixepoch('subsec') * 1000 AS INTEGER)) * 1000 FROM idem_claims WHERE id = ? AND expires_at > CAST(unixepoch('subsec') * 1000 AS INTEGER);
COMMIT;
