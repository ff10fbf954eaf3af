"""The machinery behind `MessageProducer`, `Connection.send` and `Connection.request`."""
