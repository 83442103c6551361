-- What sqlstore's inbox sends for a message, without the purge and the probes of a store's first use.
-- To rewrite this file: go test -run TestStatements -update

-- InSQLTx: a new message
BEGIN;
INSERT INTO idem_claims (id, token, fingerprint, done, result, expires_at)
    SELECT $1::bytea, $2::bytea, $3::bytea, $4::boolean, $5::bytea, clock_timestamp() + $6::bigint * interval '1 microsecond' WHERE pg_try_advisory_xact_lock(('x' || left(encode(sha256(convert_to('"' || replace(
    (pg_identify_object_as_address('pg_class'::regclass, 'idem_claims'::regclass, 0)).object_names[1],
    '"', '""') || '"."idem_claims"', 'UTF8')), 'hex'), 16))::bit(64)::bigint # $7::bigint) ON CONFLICT (id) DO UPDATE SET token = excluded.token, fingerprint = excluded.fingerprint,
    done = excluded.done, result = excluded.result, expires_at = excluded.expires_at WHERE idem_claims.expires_at <= clock_timestamp() RETURNING set_config('idem.ctid', ctid::text, true), set_config('idle_in_transaction_session_timeout', coalesce(nullif(
    current_setting('idle_in_transaction_session_timeout'), '0'), '1min'), true);
SELECT 'the work of the handler';
SELECT 1 FROM idem_claims WHERE ctid = nullif(current_setting('idem.ctid', true), '')::tid AND token = $1;
COMMIT;

-- InSQLTx: a duplicate
BEGIN;
INSERT INTO idem_claims (id, token, fingerprint, done, result, expires_at)
    SELECT $1::bytea, $2::bytea, $3::bytea, $4::boolean, $5::bytea, clock_timestamp() + $6::bigint * interval '1 microsecond' WHERE pg_try_advisory_xact_lock(('x' || left(encode(sha256(convert_to('"' || replace(
    (pg_identify_object_as_address('pg_class'::regclass, 'idem_claims'::regclass, 0)).object_names[1],
    '"', '""') || '"."idem_claims"', 'UTF8')), 'hex'), 16))::bit(64)::bigint # $7::bigint) ON CONFLICT (id) DO UPDATE SET token = excluded.token, fingerprint = excluded.fingerprint,
    done = excluded.done, result = excluded.result, expires_at = excluded.expires_at WHERE idem_claims.expires_at <= clock_timestamp() RETURNING set_config('idem.ctid', ctid::text, true), set_config('idle_in_transaction_session_timeout', coalesce(nullif(
    current_setting('idle_in_transaction_session_timeout'), '0'), '1min'), true);
ROLLBACK;
SELECT token, fingerprint, done, result, (extract(epoch FROM expires_at - clock_timestamp()) * 1000000)::bigint FROM idem_claims WHERE id = $1 AND expires_at > clock_timestamp();

-- InSQLTx: a handler that fails
BEGIN;
INSERT INTO idem_claims (id, token, fingerprint, done, result, expires_at)
    SELECT $1::bytea, $2::bytea, $3::bytea, $4::boolean, $5::bytea, clock_timestamp() + $6::bigint * interval '1 microsecond' WHERE pg_try_advisory_xact_lock(('x' || left(encode(sha256(convert_to('"' || replace(
    (pg_identify_object_as_address('pg_class'::regclass, 'idem_claims'::regclass, 0)).object_names[1],
    '"', '""') || '"."idem_claims"', 'UTF8')), 'hex'), 16))::bit(64)::bigint # $7::bigint) ON CONFLICT (id) DO UPDATE SET token = excluded.token, fingerprint = excluded.fingerprint,
    done = excluded.done, result = excluded.result, expires_at = excluded.expires_at WHERE idem_claims.expires_at <= clock_timestamp() RETURNING set_config('idem.ctid', ctid::text, true), set_config('idle_in_transaction_session_timeout', coalesce(nullif(
    current_setting('idle_in_transaction_session_timeout'), '0'), '1min'), true);
SELECT 'the work of the handler';
SELECT 1;
ROLLBACK;
SELECT token, fingerprint, done, result, (extract(epoch FROM expires_at - clock_timestamp()) * 1000000)::bigint FROM idem_claims WHERE id = $1 AND expires_at > clock_timestamp();

-- InTx: a new message
BEGIN;
INSERT INTO idem_claims (id, token, fingerprint, done, result, expires_at)
    SELECT $1::bytea, $2::bytea, $3::bytea, $4::boolean, $5::bytea, clock_timestamp() + $6::bigint * interval '1 microsecond' WHERE pg_try_advisory_xact_lock(('x' || left(encode(sha256(convert_to('"' || replace(
    (pg_identify_object_as_address('pg_class'::regclass, 'idem_claims'::regclass, 0)).object_names[1],
    '"', '""') || '"."idem_claims"', 'UTF8')), 'hex'), 16))::bit(64)::bigint # $7::bigint) ON CONFLICT (id) DO UPDATE SET token = excluded.token, fingerprint = excluded.fingerprint,
    done = excluded.done, result = excluded.result, expires_at = excluded.expires_at WHERE idem_claims.expires_at <= clock_timestamp() RETURNING set_config('idem.ctid', ctid::text, true), set_config('idle_in_transaction_session_timeout', coalesce(nullif(
    current_setting('idle_in_transaction_session_timeout'), '0'), '1min'), true);
SELECT 'the work of the handler';
SELECT 1 FROM idem_claims WHERE ctid = nullif(current_setting('idem.ctid', true), '')::tid AND token = $1;
COMMIT;

-- InTx: a duplicate
BEGIN;
INSERT INTO idem_claims (id, token, fingerprint, done, result, expires_at)
    SELECT $1::bytea, $2::bytea, $3::bytea, $4::boolean, $5::bytea, clock_timestamp() + $6::bigint * interval '1 microsecond' WHERE pg_try_advisory_xact_lock(('x' || left(encode(sha256(convert_to('"' || replace(
    (pg_identify_object_as_address('pg_class'::regclass, 'idem_claims'::regclass, 0)).object_names[1],
    '"', '""') || '"."idem_claims"', 'UTF8')), 'hex'), 16))::bit(64)::bigint # $7::bigint) ON CONFLICT (id) DO UPDATE SET token = excluded.token, fingerprint = excluded.fingerprint,
    done = excluded.done, result = excluded.result, expires_at = excluded.expires_at WHERE idem_claims.expires_at <= clock_timestamp() RETURNING set_config('idem.ctid', ctid::text, true), set_config('idle_in_transaction_session_timeout', coalesce(nullif(
    current_setting('idle_in_transaction_session_timeout'), '0'), '1min'), true);
ROLLBACK;
BEGIN;
SELECT token, fingerprint, done, result, (extract(epoch FROM expires_at - clock_timestamp()) * 1000000)::bigint FROM idem_claims WHERE id = $1 AND expires_at > clock_timestamp();
COMMIT;

-- InTx: a handler that fails
BEGIN;
INSERT INTO idem_claims (id, token, fingerprint, done, result, expires_at)
    SELECT $1::bytea, $2::bytea, $3::bytea, $4::boolean, $5::bytea, clock_timestamp() + $6::bigint * interval '1 microsecond' WHERE pg_try_advisory_xact_lock(('x' || left(encode(sha256(convert_to('"' || replace(
    (pg_identify_object_as_address('pg_class'::regclass, 'idem_claims'::regclass, 0)).object_names[1],
    '"', '""') || '"."idem_claims"', 'UTF8')), 'hex'), 16))::bit(64)::bigint # $7::bigint) ON CONFLICT (id) DO UPDATE SET token = excluded.token, fingerprint = excluded.fingerprint,
    done = excluded.done, result = excluded.result, expires_at = excluded.expires_at WHERE idem_claims.expires_at <= clock_timestamp() RETURNING set_config('idem.ctid', ctid::text, true), set_config('idle_in_transaction_session_timeout', coalesce(nullif(
    current_setting('idle_in_transaction_session_timeout'), '0'), '1min'), true);
SELECT 'the work of the handler';
SELECT 1;
ROLLBACK;
BEGIN;
SELECT token, fingerprint, done, result, (extract(epoch FROM expires_at - clock_timestamp()) * 1000000)::bigint FROM idem_claims WHERE id = $1 AND expires_at > clock_timestamp();
COMMIT;
