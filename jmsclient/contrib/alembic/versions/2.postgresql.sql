-- This blocks writes while it reads the table. To avoid that, create the index CONCURRENTLY before the migration.
DO $$ BEGIN IF to_regclass(quote_ident(current_schema()) || '.jmsclient_entries_parked') IS NULL THEN
    CREATE INDEX IF NOT EXISTS jmsclient_entries_parked
        ON jmsclient_entries (namespace, trigger_id, state, decision, lease_until, source, id)
        WHERE state = 'in_doubt' OR decision IS NOT NULL;
END IF; END $$;
