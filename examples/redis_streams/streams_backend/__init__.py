"""A jmsclient backend for Redis Streams. Read `transport.py` first."""
