"""Groups messages into handler calls, and builds the arguments of a call.

Each message of a batch is still claimed, completed and acknowledged individually. One whose body cannot be converted fails alone.

Rules: TR-48.
"""

from __future__ import annotations

from collections.abc import Iterable, Sequence
from typing import Any

from jmsclient.trigger.declaration.binding import BatchCall
from jmsclient.trigger.delivery import Delivery, PendingMessage
from jmsclient.trigger.state.call_record import CallRecord
from jmsclient.trigger.state.work_item import ResolverCall, WorkItem

Requests = list[tuple[str, PendingMessage]]
"""The `Delivery.send` calls of a handler in order, each with the token of its delivery."""


class WorkBatch:
    """The messages of one batch call, which share its record."""

    __slots__ = ("call", "works")

    def __init__(self, works: list[WorkItem], call: CallRecord) -> None:
        self.works = works
        self.call = call
        for work in works:
            work.call = call

    def split(self) -> list[WorkItem | WorkBatch]:
        """Give each message that failed alone a record of its own. Return these and the rest, in the order of the messages."""
        errors = self.call.failed_alone
        if not errors:
            return [self]
        items: list[WorkItem | WorkBatch] = []
        rest = WorkBatch([], self.call)
        for work in self.works:
            if work.token in errors:
                work.call = CallRecord()
                work.call.fail(errors[work.token])
                items.append(work)
                continue
            if not rest.works:
                items.append(rest)
            rest.works.append(work)
        return items


HandlerItem = WorkItem | WorkBatch
Item = HandlerItem | ResolverCall
"""What one call of a handler or resolver is about."""


class MessageArguments:
    """The arguments of a call for one message."""

    __slots__ = ("_delivery", "values", "works")

    def __init__(self, work: WorkItem, delivery: Delivery) -> None:
        self._delivery = delivery
        self.values: tuple[Any, ...] = (work.message, delivery)
        self.works: Sequence[WorkItem] = (work,)

    def close(self) -> Requests:
        """Close the delivery, and return its sends."""
        token = self.works[0].token
        return [(token, pending) for pending in self._delivery.returned()]

    def raise_failure(self) -> None:
        """Raise the error of `Delivery.fail`."""
        if self._delivery.failure is not None:
            raise self._delivery.failure


class BatchArguments:
    """The arguments of a batch call. `works` are the messages that have not failed alone."""

    def __init__(self, batch: WorkBatch, deliveries: Iterable[Delivery], function: BatchCall) -> None:
        self._errors: dict[str, BaseException] = {}
        batch.call.failed_alone = self._errors
        self._members: list[tuple[WorkItem, Delivery]] = []
        rows: list[tuple[Any, ...]] = []
        for work, delivery in zip(batch.works, deliveries, strict=True):
            try:
                rows.append(function.row(work.message, delivery))
            except BaseException as error:  # noqa: BLE001  the result of this message alone
                self._errors[work.token] = error
            else:
                self._members.append((work, delivery))
        self.values: tuple[Any, ...] = (rows,)

    @property
    def works(self) -> Sequence[WorkItem]:
        return [work for work, _ in self._members if work.token not in self._errors]

    def close(self) -> Requests:
        """Close the deliveries, and return the sends of those that the handler did not fail."""
        requests: Requests = []
        for work, delivery in self._members:
            sent = delivery.returned()
            if delivery.failure is None:
                requests += [(work.token, pending) for pending in sent]
            else:
                self._errors[work.token] = delivery.failure
        return requests

    def raise_failure(self) -> None:
        """If the handler failed every message, raise the first error as that of the call, so that its transaction is undone."""
        if not self.works:
            error = self._errors[self._members[0][0].token]
            for work, delivery in self._members:
                if delivery.failure is error:
                    del self._errors[work.token]
            raise error
