"""The receiver of an attached client: passes deliveries to its sink and sends settlements to the server.

The server must record which messages the application has seen, because only its journal survives if the server is killed (IF-11).
The client therefore announces a persistent message and waits for the response before it delivers that message to the application. A
non-persistent message does not outlive the server, so the client reports it without waiting.
"""

from __future__ import annotations

import logging
from collections.abc import Sequence
from dataclasses import replace
from typing import Any

from jmsclient.concurrency.waits import WaitSteps, as_steps, waits
from jmsclient.errors import JmsClientError
from jmsclient.events import emit
from jmsclient.message import envelope
from jmsclient.transport.contract import RELEASE, Arrival, Outcome, Receiver, ReceiverSpec, Sink
from jmsclient.transport.receiver import DISCARDED_CONTENT
from jmsclient_embedded.attach.client_connection import ClientConnection
from jmsclient_embedded.attach.frames import Frame
from jmsclient_embedded.attach.values import error_from_json, to_json

HAND_OVER_TIMEOUT = 30.0
"""The seconds to wait for the response to a `handing_over` or `refuse` request before treating the server as unresponsive."""


class RemoteArrival(Arrival):
    """A delivery that reports changes of its `handed_over` flag to the server."""

    __slots__ = ("_handed_over",)

    @property
    def handed_over(self) -> bool:
        return self._handed_over

    @handed_over.setter
    def handed_over(self, seen: bool) -> None:
        was_seen = getattr(self, "_handed_over", False)
        self._handed_over = seen
        if seen is not was_seen and not self.settled and not (seen and self.persistent):
            receiver = self.receiver
            assert isinstance(receiver, RemoteReceiver)
            receiver.report_seen(self, seen)


class RemoteReceiver(Receiver):
    """A proxy for a receiver in the process that holds the store. Thread-safe."""

    hand_over_waits = True

    def __init__(self, connection: ClientConnection, number: int, sink: Sink) -> None:
        self.number = number
        self._connection = connection
        self._sink = sink
        self._stopped = False
        self._may_refuse = True
        self._last_tag = 0  # Only the push thread uses this field and `_last_refused_tag`.
        self._last_refused_tag = 0  # deliveries up to this tag were refused and are ignored

    def open(self, session: int, spec: ReceiverSpec, deadline: float | None) -> None:
        """Open the receiver on the server. Raises the server's error if that fails."""
        # The broker cannot take back a pre-settled or browsed message.
        self._may_refuse = not spec.pre_settled and spec.kind != "browse"
        spec = replace(spec, consumers=None, buffer=None)  # neither can leave this process, and this broker needs neither
        self._connection.push_handlers[self.number] = self._on_push
        try:
            opened = self._connection.call("open_receiver", deadline, session=session, receiver=self.number, spec=spec)
        except BaseException:
            del self._connection.push_handlers[self.number]
            raise
        self.default_read_ahead = opened["default_read_ahead"]
        self.error_destination = opened["error_destination"]
        self.lacks_error_destination = self.error_destination is None
        self.redelivery_delay = opened["redelivery_delay"]

    def request(self, count: int) -> None:
        if count > 0 and not self._stopped and not self._connection.is_dead:
            self._connection.post("request", receiver=self.number, count=count)

    def settle(self, arrivals: Sequence[Arrival], outcome: Outcome) -> None:
        unsettled = [arrival for arrival in arrivals if not arrival.settled]
        if not unsettled:
            return
        if self._connection.is_dead:
            text = f"{len(unsettled)} settlements had no effect because the connection to the process that holds the store was lost"
            emit("embedded", "stale_settlement", text, level=logging.INFO, count=len(unsettled))
        else:
            # Send the settlement before marking the arrivals as settled. If an exception occurs between the two steps, the arrivals
            # are only settled a second time, which is harmless.
            self._connection.post(
                "settle", receiver=self.number, tags=[arrival.tag for arrival in unsettled], outcome=to_json(outcome)
            )
        for arrival in unsettled:
            arrival.settled = True

    @waits
    def handing_over(self, arrivals: Sequence[Arrival]) -> WaitSteps[None]:
        tags = [arrival.tag for arrival in arrivals if arrival.persistent and not arrival.settled]
        if tags and not self._connection.is_dead:
            deadline = self._connection.clock.deadline(HAND_OVER_TIMEOUT)
            try:
                yield from as_steps(self._connection.call, "handing_over", deadline, receiver=self.number, tags=tags)
            except BaseException:  # the request was interrupted or failed, so the application will not see these messages
                self._connection.post("seen", receiver=self.number, tags=tags, seen=False)
                raise

    def report_seen(self, arrival: Arrival, seen: bool) -> None:
        """Report to the server whether the application has seen the message."""
        if not self._connection.is_dead:
            self._connection.post("seen", receiver=self.number, tags=[arrival.tag], seen=seen)

    @waits
    def drain(self, deadline: float | None) -> WaitSteps[None]:
        yield from as_steps(self._connection.call, "drain", deadline, in_order=True, receiver=self.number)

    def withdraw(self) -> int:
        return self.refuse(()) or 0

    def refuse(self, arrivals: Sequence[Arrival]) -> int | None:
        if not self._may_refuse or self._connection.is_dead:
            return None
        first = arrivals[0].tag if arrivals else self._last_tag + 1
        deadline = self._connection.clock.deadline(HAND_OVER_TIMEOUT)
        try:
            withdrawn, last_tag = self._connection.call("refuse", deadline, receiver=self.number, first=first, number=len(arrivals))
        except JmsClientError:  # the connection is lost or unresponsive, and the server will requeue all messages
            return None
        self._last_refused_tag = int(last_tag)
        for arrival in arrivals:
            arrival.settled = True
        return int(withdrawn)

    def close(self, deadline: float | None) -> None:
        if self._connection.is_dead:
            return
        self.stop()
        self._connection.call("close_receiver", deadline, in_order=True, receiver=self.number)
        self._connection.push_handlers.pop(self.number, None)

    def stop(self) -> None:
        """Stop delivering to the sink. Messages that still arrive are released."""
        self._stopped = True

    # -- on the push thread ----------------------------------------------------------------------------------------------

    def _on_push(self, frame: Frame) -> None:
        kind = frame.header["push"]
        if kind == "delivered":
            self._deliver(frame)
        elif self._stopped or self._connection.is_dead:
            return
        elif kind == "recall":
            self._sink.recall()
        elif kind == "closed":
            self._stopped = True
            error = frame.header.get("error")
            self._sink.closed(None if error is None else error_from_json(error))

    def _deliver(self, frame: Frame) -> None:
        if self._connection.is_dead:
            return
        headers = frame.header["messages"]
        batch = [self._decode_arrival(header, piece) for header, piece in zip(headers, frame.pieces, strict=True)]
        if self._last_refused_tag:
            batch = [arrival for arrival in batch if arrival.tag > self._last_refused_tag]
            if not batch:
                return
        self._last_tag = batch[-1].tag
        if self._stopped:
            self.settle(batch, RELEASE)
        else:
            self._sink.delivered(batch)

    def discard_content(self, arrival: Arrival) -> None:
        arrival.content = DISCARDED_CONTENT

    def _decode_arrival(self, header: list[Any], piece: bytes) -> Arrival:
        tag, delivery_count, count_derived, persistent, size, expires_at, settled = header
        return RemoteArrival(
            self,
            tag,
            envelope.decode(piece),
            delivery_count=delivery_count,
            count_derived=count_derived,
            persistent=persistent,
            size=size,
            expires_at=expires_at,
            settled=settled,
        )
