"""Rules about particular brokers, which several backends or the commands share."""
