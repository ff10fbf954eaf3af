"""PostgreSQL. Read `dialect.py` first."""
