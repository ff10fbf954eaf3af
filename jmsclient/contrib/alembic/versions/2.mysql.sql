-- MySQL has no ADD INDEX IF NOT EXISTS.
SET @jmsclient_change = IF(
    EXISTS (SELECT 1 FROM information_schema.statistics
        WHERE table_schema = DATABASE() AND table_name = 'jmsclient_entries' AND index_name = 'jmsclient_entries_parked'),
    'DO 0',
    'ALTER TABLE jmsclient_entries
        ADD INDEX jmsclient_entries_parked (state, namespace, trigger_id, decision(16), lease_until, source, id),
        DROP INDEX jmsclient_entries_leases, LOCK=NONE'
);

PREPARE jmsclient_change FROM @jmsclient_change;

EXECUTE jmsclient_change;

DEALLOCATE PREPARE jmsclient_change;
