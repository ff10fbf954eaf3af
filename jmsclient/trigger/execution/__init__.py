"""Handler calls: threads, tasks, batches and transactions. Read `executor.py` first."""
