"""The implementation of `MessageConsumer`: delivery, acknowledgement, redelivery and read ahead."""
