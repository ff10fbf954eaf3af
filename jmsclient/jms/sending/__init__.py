"""The implementation of `MessageProducer`, `Connection.send` and `Connection.request`."""
