CREATE TABLE IF NOT EXISTS jmsclient_entries (
    namespace TEXT NOT NULL, trigger_id TEXT NOT NULL, source TEXT NOT NULL, id TEXT NOT NULL, state TEXT NOT NULL,
    token TEXT NOT NULL, fencing_token BIGINT NOT NULL, lease_until DOUBLE PRECISION, attempt INTEGER NOT NULL,
    started_at DOUBLE PRECISION NOT NULL, updated_at DOUBLE PRECISION NOT NULL, expires_at DOUBLE PRECISION NOT NULL,
    made_over TEXT, left_by TEXT, outcome TEXT, reason TEXT, owner TEXT, body_hash BLOB, copies INTEGER NOT NULL,
    version INTEGER NOT NULL, decision TEXT, decided_by TEXT, decided_at DOUBLE PRECISION,
    PRIMARY KEY (namespace, trigger_id, source, id)
);

CREATE INDEX IF NOT EXISTS jmsclient_entries_expire
    ON jmsclient_entries (expires_at);

CREATE TABLE IF NOT EXISTS jmsclient_parked (
    namespace TEXT NOT NULL, trigger_id TEXT NOT NULL, source TEXT NOT NULL, id TEXT NOT NULL,
    parked_at DOUBLE PRECISION NOT NULL, delivery_count INTEGER NOT NULL, envelope BLOB NOT NULL,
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
    id INTEGER PRIMARY KEY AUTOINCREMENT, namespace TEXT NOT NULL, trigger_id TEXT NOT NULL, destination TEXT NOT NULL,
    state TEXT NOT NULL DEFAULT 'waiting', order_key TEXT NOT NULL, stored_at DOUBLE PRECISION NOT NULL, reason TEXT,
    envelope BLOB NOT NULL
);

CREATE INDEX IF NOT EXISTS jmsclient_outbox_order
    ON jmsclient_outbox (namespace, trigger_id, state, destination, id);

CREATE TABLE IF NOT EXISTS jmsclient_outbox_leases (
    namespace TEXT NOT NULL, trigger_id TEXT NOT NULL, destination TEXT NOT NULL, owner TEXT NOT NULL,
    lease_until DOUBLE PRECISION NOT NULL, PRIMARY KEY (namespace, trigger_id, destination)
);

CREATE INDEX IF NOT EXISTS jmsclient_outbox_keys
    ON jmsclient_outbox ((namespace || ' ' || trigger_id || ' ' || destination || ' ' || state || ' ' || order_key))
    WHERE state <> 'waiting';
