"""An AMQP 1.0 protocol engine without I/O, for the client or server side of a connection. Start with `connection.py`."""
