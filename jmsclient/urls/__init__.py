"""URLs of brokers and histories: their parameters, and their display without secrets."""
