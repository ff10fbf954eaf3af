"""MySQL and MariaDB. Read `dialect.py` first."""
