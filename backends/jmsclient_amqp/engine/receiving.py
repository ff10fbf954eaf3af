"""A receiving link, which grants credit and reassembles messages (AMQP 1.0 sections 2.6.7, 2.6.12 and 2.7.5).

Credit is counted in messages, however many frames each needs. After `take` has returned a message, the link keeps no state for it,
and the caller settles it by its delivery number.

`_read_run` is the hot path. The frame of a single-frame message becomes a template. Later frames are compared with that template
instead of being decoded, and a run of equally sized frames is unpacked in one call.
"""

from __future__ import annotations

from collections.abc import Callable, Iterator
from struct import Struct
from typing import Any, Final, NamedTuple

from jmsclient_amqp.engine.context import SessionContext
from jmsclient_amqp.engine.delivery_states import DeliveryState
from jmsclient_amqp.engine.errors import INVALID_FIELD, MESSAGE_SIZE_EXCEEDED, TRANSFER_LIMIT_EXCEEDED, Condition
from jmsclient_amqp.engine.events import EventType
from jmsclient_amqp.engine.frames import FRAME_HEADER
from jmsclient_amqp.engine.link import Link
from jmsclient_amqp.engine.performatives import Flow, Transfer
from jmsclient_amqp.engine.serial import MASK, remaining_credit, unwrap_serial
from jmsclient_amqp.engine.states import CLOSED, FRESH, OPEN

MAX_EXCESS_FRAMES: Final = 2048
"""The number of frames beyond the granted credit that a link tolerates before it detaches.

Some brokers miscount credit slightly, but an unbounded flood must be stopped.
"""
_MAX_UNPACKERS: Final = 256
_OVERSIZED_PREFIX_SIZE: Final = 8192
RunUnpacker = Callable[[memoryview], Iterator[tuple[Any, ...]]]


class ReceivedRun(NamedTuple):
    """Messages with consecutive delivery numbers, starting at `first`."""

    first: int
    messages: list[bytes]
    settled: bool
    """Whether the peer pre-settled the messages, so that the receiver need not settle them."""


class OversizedDelivery(NamedTuple):
    """A delivery larger than the engine's `max_message`. `start` holds only its first bytes, and `size` is its full length."""

    number: int
    start: bytes
    size: int
    settled: bool


class ReceivedDeliveries(NamedTuple):
    """The result of `ReceivingLink.take`. `aborted` counts the deliveries that the peer aborted, each of which used one credit."""

    runs: list[ReceivedRun]
    aborted: int


class ReceivingLink(Link):
    """The receiving end of a link."""

    is_receiver = True
    skips_oversized = False
    """Whether to report a message over the size limit through `take_oversized` instead of failing the link."""

    def __init__(self, session: SessionContext, name: str) -> None:
        super().__init__(session, name)
        self._limit = 0  # the delivery-count up to which the peer may send
        # The highest value that `_limit` has had. After credit is withdrawn, the peer may still send up to this delivery-count
        # until it receives the withdrawal.
        self._highest_delivery_limit = 0
        self._excess_frames = 0
        self._draining = False
        self._runs: list[ReceivedRun] = []
        self._aborted = 0
        self._oversized: list[OversizedDelivery] = []
        self._parts: list[bytes] = []  # This and the next three attributes describe the delivery in progress.
        self._size = 0
        self._number = -1
        self._settled = False
        # The bytes that `_read_run` expects before the delivery id, at the start of the tag, and after the tag.
        self._template = (b"", b"", b"")
        self._template_settled = False
        self._payload_offset = 0
        self._struct_format = ""
        self._unpack_prefix = Struct("").unpack_from
        self._unpackers: dict[int, RunUnpacker] = {}  # keyed by frame size

    # -- credit -----------------------------------------------------------------------------------------------------

    @property
    def credit(self) -> int:
        """The number of further messages that the peer may send."""
        return remaining_credit(self._limit, self.count)

    def grant(self, credit: int) -> None:
        """Add `credit` to the link's credit. If the peer has not attached yet, the flow frame is sent when it does."""
        self._draining = False
        self._set_credit(self.credit + credit)

    def withdraw(self) -> int:
        """Withdraw the outstanding credit and return its amount. Messages that the peer has already sent still arrive."""
        reserved = 1 if self._parts else 0  # a partly received message keeps its credit
        credit = max(0, self.credit - reserved)
        if credit:
            self._set_credit(reserved)
        return credit

    def drain(self) -> None:
        """Request that the peer send its available messages and use up the remaining credit. Grants no new credit (IF-18)."""
        self._draining = True
        self._set_credit(self.credit)

    @property
    def drained(self) -> bool:
        """Whether no credit is outstanding and no message is partly received."""
        return self._limit <= self.count and not self._parts

    def _set_credit(self, credit: int) -> None:
        self._limit = self.count + credit
        self._highest_delivery_limit = max(self._highest_delivery_limit, self._limit)
        self._excess_frames = 0
        self.session.engine.pending_flows[self] = None

    def send_credit(self) -> None:
        """Send a flow frame with the current credit, if both sides are attached."""
        if self.remote_state is OPEN and self.local_state is OPEN:
            self.flow(link_credit=self.credit, drain=self._draining)

    def _on_either_attach(self) -> None:
        if self.remote_state is not FRESH and self.local_state is OPEN:
            credit, self.count = self.credit, 0 if self.remote is None else self.remote.initial_delivery_count or 0
            self._highest_delivery_limit = self._limit = self.count
            if credit:
                self._set_credit(credit)

    def on_flow(self, flow: Flow) -> None:
        credit = self.credit
        if flow.delivery_count is not None:
            self.count = unwrap_serial(flow.delivery_count, self.count)
        if self._draining and self._parts and credit and not self.credit:
            # Artemis can complete a drain in the middle of a message, and then needs credit to send the rest. Restore the credit,
            # and leave it to the link's user to drain again later.
            self.grant(credit)
        if flow.echo and self.local_state is OPEN:
            self.flow(link_credit=self.credit, drain=self._draining)
        self.session.engine.add_event(EventType.LINK_FLOW, self)

    # -- incoming transfers -----------------------------------------------------------------------------------------

    def take(self) -> ReceivedDeliveries:
        """Return the messages that were completed, and the number that were aborted, since the last call."""
        runs, self._runs = self._runs, []
        aborted, self._aborted = self._aborted, 0
        return ReceivedDeliveries(runs, aborted)

    def take_oversized(self) -> list[OversizedDelivery]:
        """Return the oversized deliveries that have ended since the last call."""
        oversized, self._oversized = self._oversized, []
        return oversized

    @property
    def progress(self) -> tuple[int, int]:
        """The delivery-count and the bytes received of the current message. The pair changes whenever data arrives."""
        return self.count, self._size

    def on_transfer(self, transfer: Transfer, body: memoryview, payload_offset: int) -> None:
        """Handle one decoded transfer frame. This is the general path, for frames that `_read_run` does not match."""
        if self.local_state is CLOSED:
            return None  # the frame was in flight when this side detached
        if not self._parts:
            if transfer.delivery_id is None:
                return self.fail(Condition(INVALID_FIELD, "a delivery begins without a delivery-id"))
            self._number = self.session.delivery_number(transfer.delivery_id)
            self._settled, self._size = False, 0
        elif transfer.delivery_id is not None and transfer.delivery_id != self._number & MASK:
            description = f"delivery {transfer.delivery_id} begins before {self._number & MASK} has ended"
            return self.fail(Condition(INVALID_FIELD, description))
        self._settled = self._settled or bool(transfer.settled)
        part = bytes(body[payload_offset:])
        self._parts.append(part)
        self._size += len(part)
        if self._size > self.session.engine.max_message:
            if not self.skips_oversized:
                description = f"a message of more than {self.session.engine.max_message} bytes"
                return self.fail(Condition(MESSAGE_SIZE_EXCEEDED, description))
            self._truncate_to_prefix()
        if transfer.aborted or not transfer.more:
            self._complete(transfer, body, payload_offset)
        self.session.engine.add_event(EventType.DELIVERED, self)
        return self._count_excess_frames(1)

    def _truncate_to_prefix(self) -> None:
        start = b""
        for part in self._parts:
            start += part[: _OVERSIZED_PREFIX_SIZE - len(start)]
        self._parts = [start]

    def _complete(self, transfer: Transfer, body: memoryview, payload_offset: int) -> None:
        size = self._size
        parts, self._parts, self._size = self._parts, [], 0
        self.count += 1
        if transfer.aborted:
            self._aborted += 1
            return
        if size > self.session.engine.max_message:
            self._oversized.append(OversizedDelivery(self._number, parts[0], size, self._settled))
            return
        self._add(self._number, parts if len(parts) == 1 else [b"".join(parts)], self._settled)
        if len(parts) == 1 and transfer.state is None and transfer.delivery_tag is not None:
            self._install_fast_path(bytes(body[:payload_offset]), len(transfer.delivery_tag))

    def _add(self, first: int, messages: list[bytes], settled: bool) -> None:
        runs = self._runs
        if runs and runs[-1].settled is settled and runs[-1].first + len(runs[-1].messages) == first:
            runs[-1].messages.extend(messages)
        else:
            runs.append(ReceivedRun(first, messages, settled))

    def _count_excess_frames(self, frames: int) -> None:
        """Count frames beyond the granted credit, and fail the link after `MAX_EXCESS_FRAMES`. Some brokers miscount credit."""
        if self.count > self._highest_delivery_limit or (self.count == self._highest_delivery_limit and self._parts):
            self._excess_frames += frames
            if self._excess_frames > MAX_EXCESS_FRAMES:
                self.fail(Condition(TRANSFER_LIMIT_EXCEEDED, f"{self._excess_frames} transfers beyond the credit of this link"))

    def settle(self, numbers: list[int], state: DeliveryState) -> None:
        """Settle the deliveries in `numbers` with `state`, using one frame per consecutive range."""
        if numbers and self.local_state is OPEN:
            self.session.dispositions.settle(True, numbers, state.encoded)

    # -- fast path for runs of similar frames -----------------------------------------------------------------------

    def _install_fast_path(self, performative: bytes, tag_size: int) -> None:
        """Use an encoded transfer performative as the template for `_read_run`, if it has the usual encoding."""
        if self.session.engine.max_frame > self.session.engine.max_message:
            return  # a single frame may be oversized, and `_read_run` does not check sizes
        id_offset = 7 + {0x43: 0, 0x52: 1, 0x70: 4}.get(performative[6], 99)  # the delivery id follows the handle
        if (
            performative[:4] != b"\x00\x53\x14\xc0"
            or id_offset > 11
            or performative[id_offset] != 0x70
            or performative[id_offset + 5] != 0xA0
        ):
            return
        tag_end = id_offset + 7 + tag_size
        prefix = FRAME_HEADER.pack(0, 2, 0, self.session.remote_channel)[4:] + performative[: id_offset + 1]
        template = (prefix, performative[id_offset + 5 : id_offset + 7], performative[tag_end:])
        if template != self._template:
            self.discard_in_flight()
            self._template, self._template_settled = template, self._settled
            self._payload_offset = len(performative) + 8
            self._struct_format = f">I{len(prefix)}sI2s{tag_size}x{len(performative) - tag_end}s"
            self._unpack_prefix = Struct(self._struct_format).unpack_from
            self._unpackers.clear()
        self.session.engine.fast_paths[prefix[:12]] = self._read_run

    def _read_run(self, view: memoryview, offset: int, end: int) -> int:
        """Receive the single-frame messages from `offset` that match the template, and return the offset after them.

        This loop runs once per message, so measure the effect of any change.
        """
        if self._parts or self.local_state is CLOSED:
            return offset
        session = self.session
        unpack = self._unpack_prefix
        payload_offset = self._payload_offset
        unpackers = self._unpackers
        expected_prefix, expected_tag, expected_suffix = self._template
        messages: list[bytes] = []
        add = messages.append
        first = number = session.next_number
        previous_size = 0
        while end - offset >= payload_offset:
            size, prefix, delivery_id, tag, suffix = unpack(view, offset)
            if (
                delivery_id != number & MASK
                or prefix != expected_prefix
                or tag != expected_tag
                or suffix != expected_suffix
                or not payload_offset <= size <= end - offset
            ):
                break
            if size != previous_size:
                add(bytes(view[offset + payload_offset : offset + size]))
                number += 1
                offset += size
                previous_size = size
                continue
            run_start = number  # Two frames had the same size, so more probably follow. Unpack them in one call.
            unpacker = unpackers.get(size) or self._create_unpacker(size)
            for length, prefix, delivery_id, tag, suffix, message in unpacker(view[offset : end - (end - offset) % size]):
                if (
                    delivery_id != number & MASK
                    or length != size
                    or prefix != expected_prefix
                    or tag != expected_tag
                    or suffix != expected_suffix
                ):
                    break
                add(message)
                number += 1
            offset += (number - run_start) * size
        count = number - first
        if count:
            self._add(first, messages, self._template_settled)
            session.next_number = number
            self.count += count
            session.count_transfers(count)
            session.engine.add_event(EventType.DELIVERED, self)
            self._count_excess_frames(count)
        return offset

    def _create_unpacker(self, size: int) -> RunUnpacker:
        """Create and cache a function that unpacks consecutive frames of `size` bytes, including their payloads."""
        if len(self._unpackers) >= _MAX_UNPACKERS:
            self._unpackers.clear()
        unpacker = self._unpackers[size] = Struct(f"{self._struct_format}{size - self._payload_offset}s").iter_unpack
        return unpacker

    def discard_in_flight(self) -> None:
        self._parts, self._size = [], 0
        self.session.engine.fast_paths.pop(self._template[0][:12], None)
