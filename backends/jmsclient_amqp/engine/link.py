"""The attach and detach handshakes that sending and receiving links share (AMQP 1.0 sections 2.6.1 to 2.6.6 and 2.7.3).

Each side attaches and detaches a link object once. To resume a link, attach a new object with the same name. The engine responds to
the peer's detach automatically.
"""

from __future__ import annotations

from typing import Any

from jmsclient_amqp.engine.context import SessionContext
from jmsclient_amqp.engine.errors import FRAME_SIZE_TOO_SMALL, Condition
from jmsclient_amqp.engine.events import EventType
from jmsclient_amqp.engine.frames import FRAME_HEADER
from jmsclient_amqp.engine.performatives import Attach, Detach, Flow, Source, Symbols, Target, Terminus, Value, encode_composite
from jmsclient_amqp.engine.serial import MASK
from jmsclient_amqp.engine.states import CLOSED, FRESH, OPEN, AmqpEndpoint, FrameRole

UNSETTLED, SETTLED, MIXED = range(3)
"""The values of snd-settle-mode: the sender pre-settles no deliveries, all deliveries, or some."""


class Link(AmqpEndpoint):
    """The base class of `ReceivingLink` and `SendingLink`."""

    is_receiver: bool

    def __init__(self, session: SessionContext, name: str) -> None:
        self.session = session
        self.name = name
        self.handle = -1
        self.remote: Attach | None = None
        """The peer's attach performative, once it has arrived."""
        self.condition: Condition | None = None
        """The error condition from the peer's detach or from its protocol violation, if any."""
        self.detached = False
        """Whether the peer has sent a detach. A link also closes, without one, when its session ends."""
        self.closed = False
        """Whether the peer's detach had the closed flag set."""
        self.durable = False
        """Whether the link belongs to a durable subscription, which a closing detach would delete."""
        self.count = session.engine.first_id if not self.is_receiver else 0
        """The link's delivery-count, as defined by the sender."""

    # -- operations that this side starts ---------------------------------------------------------------------------

    def attach(
        self,
        source: Terminus | None,
        target: Terminus | None,
        *,
        pre_settled: bool = False,
        offered: Symbols = (),
        desired: Symbols = (),
        properties: Value = None,
    ) -> None:
        """Send an attach frame, to open the link or to respond to the peer.

        With `pre_settled`, deliveries are settled when sent. If the attach or its response cannot fit in a frame, nothing is sent,
        and the link closes as if the peer had refused it.
        """
        if self.local_state is not FRESH:
            return
        attach = Attach(
            self.name,
            MASK,  # the longest handle, until the link has one
            self.is_receiver,
            SETTLED if pre_settled else UNSETTLED,
            source=source,
            target=target,
            initial_delivery_count=None if self.is_receiver else self.count & MASK,
            offered_capabilities=offered,
            desired_capabilities=desired,
            properties=properties,
        )
        if self.remote_state is FRESH and (excess := self._describe_excess(attach)):
            self._refuse(Condition(FRAME_SIZE_TOO_SMALL, excess))
            return
        self.advance_local(FrameRole.OPENS)
        self.handle = self.session.allocate_handle(self)
        self.session.write(attach._replace(handle=self.handle))
        self._on_either_attach()

    def _describe_excess(self, attach: Attach) -> str | None:
        """Say which frame limit the attach would exceed, if any. The peer's response repeats at least the name and the address."""
        engine = self.session.engine
        size = FRAME_HEADER.size + len(encode_composite(attach))
        if size > engine.remote_max_frame:
            return f"the request has {size} bytes, but the broker's frames hold {engine.remote_max_frame}"
        node = attach.source if self.is_receiver else attach.target
        address = node.address or "" if isinstance(node, Source | Target) else ""
        if (size := len((self.name + address).encode())) > engine.max_frame:
            return f"the broker's response would have over {size} bytes, but max_frame_bytes is {engine.max_frame}"
        return None

    def _refuse(self, condition: Condition) -> None:
        """Close a link of which the peer knows nothing."""
        self.local_state = self.remote_state = CLOSED
        self.detached = self.closed = True
        self.condition = condition
        self.session.engine.add_event(EventType.CLOSED, self)

    def close(self, condition: Condition | None = None) -> None:
        """Send a closing detach, which makes the peer delete the link's terminus."""
        self._detach(closed=True, condition=condition)

    def detach(self, condition: Condition | None = None) -> None:
        """Send a non-closing detach, so that the peer keeps the terminus, such as a durable subscription."""
        self._detach(closed=False, condition=condition)

    def close_or_detach(self, condition: Condition | None = None) -> None:
        """Close the link, or only detach it if closing would delete a durable subscription."""
        self._detach(closed=not self.durable, condition=condition)

    def _detach(self, *, closed: bool, condition: Condition | None) -> None:
        if self.advance_local(FrameRole.CLOSES):
            self.discard_in_flight()
            if self.session.local_state is OPEN:
                self.session.write_after_transfers(Detach(self.handle, closed, condition))
            self._free_if_closed()

    def fail(self, condition: Condition) -> None:
        """Detach the link after a protocol violation, and report it as closed without waiting for the peer's detach."""
        if not self.failed:
            self.failed, self.condition = True, condition
            self.close_or_detach(condition)
            self.session.engine.add_event(EventType.CLOSED, self)

    def flow(self, **state: Any) -> None:
        """Send a flow frame with this link's handle, its delivery-count and the fields in `state`, unless the link is closed."""
        if self.local_state is OPEN:
            self.session.flow(handle=self.handle, delivery_count=self.count & MASK, **state)

    # -- incoming frames --------------------------------------------------------------------------------------------

    def on_attach(self, attach: Attach) -> None:
        """Handle the peer's attach."""
        self.advance_remote(FrameRole.OPENS)
        self.remote = attach
        self._on_either_attach()
        self.session.engine.add_event(EventType.OPENED, self)

    def _on_either_attach(self) -> None:
        """Let a subclass react after either side has attached the link."""

    def on_flow(self, flow: Flow) -> None:
        """Handle the peer's flow frame for this link."""
        raise NotImplementedError

    def may_have_crossed(self, detach: Detach) -> bool:
        """Return whether a transfer of this link may reach the peer after the peer has sent `detach`."""
        return False

    def on_detach(self, detach: Detach) -> None:
        """Handle the peer's detach, and respond to it if this side has not detached yet."""
        self.advance_remote(FrameRole.CLOSES)
        self.detached = True
        self.closed = detach.closed
        if not self.failed:
            self.condition = detach.error
            self.session.engine.add_event(EventType.CLOSED, self)
        self.attach(None, None)  # If the peer detached before this side attached, it still expects an attach before the detach.
        self._detach(closed=detach.closed, condition=None)
        self._free_if_closed()

    def on_session_end(self) -> None:
        """Mark the link as closed on both sides, because its session has ended."""
        self.local_state = self.remote_state = CLOSED
        self.discard_in_flight()

    def discard_in_flight(self) -> None:
        """Discard the state of deliveries in progress, because a closed link will not complete them."""

    def _free_if_closed(self) -> None:
        if self.fully_closed:
            self.session.free_handle(self)

    # -- state ------------------------------------------------------------------------------------------------------

    @property
    def remote_terminus(self) -> Terminus | None:
        """The terminus at the peer's end: the source of a receiving link, or the target of a sending link."""
        if self.remote is None:
            return None
        return self.remote.source if self.is_receiver else self.remote.target

    @property
    def refused(self) -> bool:
        """Whether the peer attached with a null terminus. A detach with the reason follows."""
        return self.remote is not None and self.remote_terminus is None

    @property
    def remote_address(self) -> str:
        """The address of the peer's terminus, which for a dynamic node is the name that the peer assigned."""
        terminus = self.remote_terminus
        return terminus.address or "" if isinstance(terminus, Source | Target) else ""
