-- What sqlstore's inbox sends for a message, without the purge and the probes of a store's first use.
-- To rewrite this file: go test -run TestStatements -update

-- InSQLTx: a new message
SET autocommit = 0;
BEGIN;
SELECT CONNECTION_ID(), CAST(DATABASE() AS BINARY), @@autocommit, @@version;
SELECT COALESCE(CAST(IS_USED_LOCK(?) AS SIGNED), IF(GET_LOCK(?, 0), 0, -1)); -- prepared
INSERT INTO idem_claims (id, token, fingerprint, done, result, expires_at)
    VALUES (?, ?, ?, ?, ?, UTC_TIMESTAMP(6) + INTERVAL ? MICROSECOND) ON DUPLICATE KEY UPDATE
    token = IF(idem_claims.expires_at <= UTC_TIMESTAMP(6), ?, IF(LAST_INSERT_ID(GREATEST(LAST_INSERT_ID(), 1)), token, token)),
    fingerprint = IF(idem_claims.expires_at <= UTC_TIMESTAMP(6), ?, fingerprint),
    result = IF(idem_claims.expires_at <= UTC_TIMESTAMP(6), ?, result),
    done = IF(idem_claims.expires_at <= UTC_TIMESTAMP(6), ?, done),
    expires_at = IF(idem_claims.expires_at <= UTC_TIMESTAMP(6), UTC_TIMESTAMP(6) + INTERVAL ? MICROSECOND, expires_at); -- prepared
SELECT 'the work of the handler';
SELECT 1 FROM idem_claims WHERE id = ? AND token = ? FOR UPDATE; -- prepared
DO RELEASE_LOCK(?); -- prepared
COMMIT;
SET autocommit = 1;

-- InSQLTx: a duplicate
SET autocommit = 0;
BEGIN;
SELECT CONNECTION_ID(), CAST(DATABASE() AS BINARY), @@autocommit, @@version;
SELECT COALESCE(CAST(IS_USED_LOCK(?) AS SIGNED), IF(GET_LOCK(?, 0), 0, -1)); -- prepared
INSERT INTO idem_claims (id, token, fingerprint, done, result, expires_at)
    VALUES (?, ?, ?, ?, ?, UTC_TIMESTAMP(6) + INTERVAL ? MICROSECOND) ON DUPLICATE KEY UPDATE
    token = IF(idem_claims.expires_at <= UTC_TIMESTAMP(6), ?, IF(LAST_INSERT_ID(GREATEST(LAST_INSERT_ID(), 1)), token, token)),
    fingerprint = IF(idem_claims.expires_at <= UTC_TIMESTAMP(6), ?, fingerprint),
    result = IF(idem_claims.expires_at <= UTC_TIMESTAMP(6), ?, result),
    done = IF(idem_claims.expires_at <= UTC_TIMESTAMP(6), ?, done),
    expires_at = IF(idem_claims.expires_at <= UTC_TIMESTAMP(6), UTC_TIMESTAMP(6) + INTERVAL ? MICROSECOND, expires_at); -- prepared
DO RELEASE_LOCK(?); -- prepared
ROLLBACK;
ROLLBACK;
SET autocommit = 1;
SELECT token, fingerprint, done, result, TIMESTAMPDIFF(MICROSECOND, UTC_TIMESTAMP(6), expires_at) FROM idem_claims WHERE id = ? AND expires_at > UTC_TIMESTAMP(6); -- prepared

-- InSQLTx: a handler that fails
SET autocommit = 0;
BEGIN;
SELECT CONNECTION_ID(), CAST(DATABASE() AS BINARY), @@autocommit, @@version;
SELECT COALESCE(CAST(IS_USED_LOCK(?) AS SIGNED), IF(GET_LOCK(?, 0), 0, -1)); -- prepared
INSERT INTO idem_claims (id, token, fingerprint, done, result, expires_at)
    VALUES (?, ?, ?, ?, ?, UTC_TIMESTAMP(6) + INTERVAL ? MICROSECOND) ON DUPLICATE KEY UPDATE
    token = IF(idem_claims.expires_at <= UTC_TIMESTAMP(6), ?, IF(LAST_INSERT_ID(GREATEST(LAST_INSERT_ID(), 1)), token, token)),
    fingerprint = IF(idem_claims.expires_at <= UTC_TIMESTAMP(6), ?, fingerprint),
    result = IF(idem_claims.expires_at <= UTC_TIMESTAMP(6), ?, result),
    done = IF(idem_claims.expires_at <= UTC_TIMESTAMP(6), ?, done),
    expires_at = IF(idem_claims.expires_at <= UTC_TIMESTAMP(6), UTC_TIMESTAMP(6) + INTERVAL ? MICROSECOND, expires_at); -- prepared
SELECT 'the work of the handler';
DO RELEASE_LOCK(?); -- prepared
DO 1;
ROLLBACK;
ROLLBACK;
SET autocommit = 1;
SELECT token, fingerprint, done, result, TIMESTAMPDIFF(MICROSECOND, UTC_TIMESTAMP(6), expires_at) FROM idem_claims WHERE id = ? AND expires_at > UTC_TIMESTAMP(6); -- prepared

-- InTx: a new message
BEGIN;
SELECT CONNECTION_ID(), CAST(DATABASE() AS BINARY), @@autocommit, @@version;
SELECT COALESCE(CAST(IS_USED_LOCK(?) AS SIGNED), IF(GET_LOCK(?, 0), 0, -1)); -- prepared
INSERT INTO idem_claims (id, token, fingerprint, done, result, expires_at)
    VALUES (?, ?, ?, ?, ?, UTC_TIMESTAMP(6) + INTERVAL ? MICROSECOND) ON DUPLICATE KEY UPDATE
    token = IF(idem_claims.expires_at <= UTC_TIMESTAMP(6), ?, IF(LAST_INSERT_ID(GREATEST(LAST_INSERT_ID(), 1)), token, token)),
    fingerprint = IF(idem_claims.expires_at <= UTC_TIMESTAMP(6), ?, fingerprint),
    result = IF(idem_claims.expires_at <= UTC_TIMESTAMP(6), ?, result),
    done = IF(idem_claims.expires_at <= UTC_TIMESTAMP(6), ?, done),
    expires_at = IF(idem_claims.expires_at <= UTC_TIMESTAMP(6), UTC_TIMESTAMP(6) + INTERVAL ? MICROSECOND, expires_at); -- prepared
SELECT 'the work of the handler';
SELECT 1 FROM idem_claims WHERE id = ? AND token = ? FOR UPDATE; -- prepared
DO RELEASE_LOCK(?); -- prepared
COMMIT;

-- InTx: a duplicate
BEGIN;
SELECT CONNECTION_ID(), CAST(DATABASE() AS BINARY), @@autocommit, @@version;
SELECT COALESCE(CAST(IS_USED_LOCK(?) AS SIGNED), IF(GET_LOCK(?, 0), 0, -1)); -- prepared
INSERT INTO idem_claims (id, token, fingerprint, done, result, expires_at)
    VALUES (?, ?, ?, ?, ?, UTC_TIMESTAMP(6) + INTERVAL ? MICROSECOND) ON DUPLICATE KEY UPDATE
    token = IF(idem_claims.expires_at <= UTC_TIMESTAMP(6), ?, IF(LAST_INSERT_ID(GREATEST(LAST_INSERT_ID(), 1)), token, token)),
    fingerprint = IF(idem_claims.expires_at <= UTC_TIMESTAMP(6), ?, fingerprint),
    result = IF(idem_claims.expires_at <= UTC_TIMESTAMP(6), ?, result),
    done = IF(idem_claims.expires_at <= UTC_TIMESTAMP(6), ?, done),
    expires_at = IF(idem_claims.expires_at <= UTC_TIMESTAMP(6), UTC_TIMESTAMP(6) + INTERVAL ? MICROSECOND, expires_at); -- prepared
DO RELEASE_LOCK(?); -- prepared
ROLLBACK;
BEGIN;
SELECT token, fingerprint, done, result, TIMESTAMPDIFF(MICROSECOND, UTC_TIMESTAMP(6), expires_at) FROM idem_claims WHERE id = ? AND expires_at > UTC_TIMESTAMP(6); -- prepared
COMMIT;

-- InTx: a handler that fails
BEGIN;
SELECT CONNECTION_ID(), CAST(DATABASE() AS BINARY), @@autocommit, @@version;
SELECT COALESCE(CAST(IS_USED_LOCK(?) AS SIGNED), IF(GET_LOCK(?, 0), 0, -1)); -- prepared
INSERT INTO idem_claims (id, token, fingerprint, done, result, expires_at)
    VALUES (?, ?, ?, ?, ?, UTC_TIMESTAMP(6) + INTERVAL ? MICROSECOND) ON DUPLICATE KEY UPDATE
    token = IF(idem_claims.expires_at <= UTC_TIMESTAMP(6), ?, IF(LAST_INSERT_ID(GREATEST(LAST_INSERT_ID(), 1)), token, token)),
    fingerprint = IF(idem_claims.expires_at <= UTC_TIMESTAMP(6), ?, fingerprint),
    result = IF(idem_claims.expires_at <= UTC_TIMESTAMP(6), ?, result),
    done = IF(idem_claims.expires_at <= UTC_TIMESTAMP(6), ?, done),
    expires_at = IF(idem_claims.expires_at <= UTC_TIMESTAMP(6), UTC_TIMESTAMP(6) + INTERVAL ? MICROSECOND, expires_at); -- prepared
SELECT 'the work of the handler';
DO RELEASE_LOCK(?); -- prepared
DO 1;
ROLLBACK;
BEGIN;
SELECT token, fingerprint, done, result, TIMESTAMPDIFF(MICROSECOND, UTC_TIMESTAMP(6), expires_at) FROM idem_claims WHERE id = ? AND expires_at > UTC_TIMESTAMP(6); -- prepared
COMMIT;
