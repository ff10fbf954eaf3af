"""Client-side buffering for prefetch and read ahead. Read `intake.py` first: it requests, releases and discards messages."""
