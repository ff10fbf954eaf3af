"""Encodes the messages that a handler sends under `outbox=True`, so that the history stores them with the completion."""

from __future__ import annotations

from collections.abc import Sequence

from jmsclient.outbox.records import to_record
from jmsclient.trigger.declaration.keys import OrderKeyFunction
from jmsclient.trigger.state.call_record import CallRecord
from jmsclient.trigger.state.publication import group_repeated_ids
from jmsclient.trigger.state.work_item import WorkItem


def stage(
    key_of: OrderKeyFunction, call: CallRecord, items: Sequence[WorkItem], *, store_delays: bool, brokers: Sequence[str]
) -> None:
    """Encode each outgoing message as an outbox row, with the `order_by` key of the received message that caused it."""
    keys = {item.token: key_of(item.arrival) for item in items}
    group_repeated_ids(call.outgoing)
    for message in call.outgoing:
        message.row = to_record(
            message.destination, message.content, keys[message.token], store_delays=store_delays, brokers=brokers
        )
