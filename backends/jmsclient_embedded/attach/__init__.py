"""Shares one store between processes. The process that holds the store listens on FILE.sock, and other processes attach to it.

Start with `server.py` for the server side and `connector.py` for the client side. `frames.py`, `values.py` and `wire.py` define the
protocol.
"""
