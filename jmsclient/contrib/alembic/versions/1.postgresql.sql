SELECT pg_advisory_xact_lock(5064);

CREATE TABLE IF NOT EXISTS jmsclient_entries (
    namespace TEXT NOT NULL, trigger_id TEXT NOT NULL, source TEXT NOT NULL, id TEXT NOT NULL, state TEXT NOT NULL,
    token TEXT NOT NULL, fencing_token BIGINT NOT NULL, lease_until DOUBLE PRECISION, attempt INTEGER NOT NULL,
    started_at DOUBLE PRECISION NOT NULL, updated_at DOUBLE PRECISION NOT NULL, expires_at DOUBLE PRECISION NOT NULL,
    made_over TEXT, left_by TEXT, outcome TEXT, reason TEXT, owner TEXT, body_hash BYTEA, copies INTEGER NOT NULL,
    version INTEGER NOT NULL, decision TEXT, decided_by TEXT, decided_at DOUBLE PRECISION,
    PRIMARY KEY (namespace, trigger_id, source, id)
);

-- IF NOT EXISTS alone would lock the table, and could deadlock with a running worker.
DO $$ BEGIN IF to_regclass(quote_ident(current_schema()) || '.jmsclient_entries_expire') IS NULL THEN
    CREATE INDEX IF NOT EXISTS jmsclient_entries_expire
        ON jmsclient_entries (expires_at);
END IF; END $$;

CREATE TABLE IF NOT EXISTS jmsclient_parked (
    namespace TEXT NOT NULL, trigger_id TEXT NOT NULL, source TEXT NOT NULL, id TEXT NOT NULL,
    parked_at DOUBLE PRECISION NOT NULL, delivery_count INTEGER NOT NULL, envelope BYTEA NOT NULL,
    PRIMARY KEY (namespace, trigger_id, source, id)
);

CREATE TABLE IF NOT EXISTS jmsclient_clock (
    boot_id TEXT NOT NULL, clock_offset DOUBLE PRECISION NOT NULL
);

CREATE TABLE IF NOT EXISTS jmsclient_notices (
    namespace TEXT NOT NULL, subject TEXT NOT NULL, name TEXT NOT NULL, text TEXT NOT NULL,
    posted_at DOUBLE PRECISION NOT NULL, expires_at DOUBLE PRECISION NOT NULL, PRIMARY KEY (namespace, subject, name)
);

CREATE TABLE IF NOT EXISTS jmsclient_outbox (
    id BIGINT GENERATED ALWAYS AS IDENTITY, namespace TEXT NOT NULL, trigger_id TEXT NOT NULL, destination TEXT NOT NULL,
    state TEXT NOT NULL DEFAULT 'waiting', order_key TEXT NOT NULL, stored_at DOUBLE PRECISION NOT NULL, reason TEXT,
    envelope BYTEA NOT NULL, PRIMARY KEY (namespace, trigger_id, state, destination, id)
) WITH (autovacuum_vacuum_scale_factor = 0, autovacuum_vacuum_threshold = 10000);

CREATE TABLE IF NOT EXISTS jmsclient_outbox_leases (
    namespace TEXT NOT NULL, trigger_id TEXT NOT NULL, destination TEXT NOT NULL, owner TEXT NOT NULL,
    lease_until DOUBLE PRECISION NOT NULL, PRIMARY KEY (namespace, trigger_id, destination)
);

-- IF NOT EXISTS alone would lock the table, and could deadlock with a running worker.
DO $$ BEGIN IF to_regclass(quote_ident(current_schema()) || '.jmsclient_outbox_keys') IS NULL THEN
    CREATE INDEX IF NOT EXISTS jmsclient_outbox_keys
        ON jmsclient_outbox (hashtextextended(namespace || ' ' || trigger_id || ' ' || destination || ' ' || state || ' ' || order_key, 0))
        WHERE state <> 'waiting';
END IF; END $$;
