"""The machinery behind `MessageConsumer`: delivery, acknowledgement, redelivery and read ahead."""
