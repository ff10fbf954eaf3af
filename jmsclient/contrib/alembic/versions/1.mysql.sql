CREATE TABLE IF NOT EXISTS jmsclient_entries (
    namespace VARBINARY(501) NOT NULL, trigger_id VARBINARY(1001) NOT NULL, source VARBINARY(501) NOT NULL,
    id VARBINARY(1001) NOT NULL, state VARBINARY(32) NOT NULL, token BLOB NOT NULL, fencing_token BIGINT NOT NULL,
    lease_until DOUBLE, attempt INTEGER NOT NULL, started_at DOUBLE NOT NULL, updated_at DOUBLE NOT NULL,
    expires_at DOUBLE NOT NULL, made_over LONGBLOB, left_by BLOB, outcome LONGBLOB, reason LONGBLOB, owner LONGBLOB,
    body_hash LONGBLOB, copies INTEGER NOT NULL, version INTEGER NOT NULL, decision BLOB, decided_by LONGBLOB,
    decided_at DOUBLE, revision BIGINT NOT NULL DEFAULT 0, PRIMARY KEY (namespace, trigger_id, source, id),
    INDEX jmsclient_entries_expire (expires_at), INDEX jmsclient_entries_leases (state, lease_until),
    CONSTRAINT jmsclient_entries_namespace_length CHECK (LENGTH(namespace) <= 500),
    CONSTRAINT jmsclient_entries_trigger_id_length CHECK (LENGTH(trigger_id) <= 1000),
    CONSTRAINT jmsclient_entries_source_length CHECK (LENGTH(source) <= 500),
    CONSTRAINT jmsclient_entries_id_length CHECK (LENGTH(id) <= 1000)
) ENGINE=InnoDB ROW_FORMAT=DYNAMIC;

CREATE TABLE IF NOT EXISTS jmsclient_parked (
    namespace VARBINARY(501) NOT NULL, trigger_id VARBINARY(1001) NOT NULL, source VARBINARY(501) NOT NULL,
    id VARBINARY(1001) NOT NULL, parked_at DOUBLE NOT NULL, delivery_count INTEGER NOT NULL, envelope LONGBLOB,
    PRIMARY KEY (namespace, trigger_id, source, id),
    CONSTRAINT jmsclient_parked_envelope_within_max_allowed_packet CHECK (envelope IS NOT NULL),
    CONSTRAINT jmsclient_parked_namespace_length CHECK (LENGTH(namespace) <= 500),
    CONSTRAINT jmsclient_parked_trigger_id_length CHECK (LENGTH(trigger_id) <= 1000),
    CONSTRAINT jmsclient_parked_source_length CHECK (LENGTH(source) <= 500),
    CONSTRAINT jmsclient_parked_id_length CHECK (LENGTH(id) <= 1000)
) ENGINE=InnoDB ROW_FORMAT=DYNAMIC;

CREATE TABLE IF NOT EXISTS jmsclient_clock (
    boot_id BLOB NOT NULL, clock_offset DOUBLE NOT NULL PRIMARY KEY
) ENGINE=InnoDB ROW_FORMAT=DYNAMIC;

CREATE TABLE IF NOT EXISTS jmsclient_notices (
    namespace VARBINARY(1501) NOT NULL, subject VARBINARY(501) NOT NULL, name VARBINARY(1001) NOT NULL,
    text LONGBLOB NOT NULL, posted_at DOUBLE NOT NULL, expires_at DOUBLE NOT NULL, PRIMARY KEY (namespace, subject, name),
    CONSTRAINT jmsclient_notices_namespace_length CHECK (LENGTH(namespace) <= 1500),
    CONSTRAINT jmsclient_notices_subject_length CHECK (LENGTH(subject) <= 500),
    CONSTRAINT jmsclient_notices_name_length CHECK (LENGTH(name) <= 1000)
) ENGINE=InnoDB ROW_FORMAT=DYNAMIC;

CREATE TABLE IF NOT EXISTS jmsclient_outbox (
    namespace VARBINARY(501) NOT NULL, trigger_id VARBINARY(1001) NOT NULL, destination VARBINARY(1501) NOT NULL,
    id BIGINT NOT NULL AUTO_INCREMENT PRIMARY KEY, state VARBINARY(32) NOT NULL DEFAULT 'waiting', order_key BLOB NOT NULL,
    stored_at DOUBLE NOT NULL, reason LONGBLOB, envelope LONGBLOB NOT NULL,
    INDEX jmsclient_outbox_order (namespace, trigger_id, state, destination, id),
    INDEX jmsclient_outbox_keys (state, order_key(255)),
    CONSTRAINT jmsclient_outbox_namespace_length CHECK (LENGTH(namespace) <= 500),
    CONSTRAINT jmsclient_outbox_trigger_id_length CHECK (LENGTH(trigger_id) <= 1000),
    CONSTRAINT jmsclient_outbox_destination_length CHECK (LENGTH(destination) <= 1500)
) ENGINE=InnoDB ROW_FORMAT=DYNAMIC;

CREATE TABLE IF NOT EXISTS jmsclient_outbox_leases (
    namespace VARBINARY(501) NOT NULL, trigger_id VARBINARY(1001) NOT NULL, destination VARBINARY(1501) NOT NULL,
    owner BLOB NOT NULL, lease_until DOUBLE NOT NULL, PRIMARY KEY (namespace, trigger_id, destination),
    CONSTRAINT jmsclient_outbox_leases_namespace_length CHECK (LENGTH(namespace) <= 500),
    CONSTRAINT jmsclient_outbox_leases_trigger_id_length CHECK (LENGTH(trigger_id) <= 1000),
    CONSTRAINT jmsclient_outbox_leases_destination_length CHECK (LENGTH(destination) <= 1500)
) ENGINE=InnoDB ROW_FORMAT=DYNAMIC;
