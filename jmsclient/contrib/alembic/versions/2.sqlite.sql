CREATE INDEX IF NOT EXISTS jmsclient_entries_parked
    ON jmsclient_entries (namespace, trigger_id, state, decision, lease_until, source, id)
    WHERE state = 'in_doubt' OR decision IS NOT NULL;
