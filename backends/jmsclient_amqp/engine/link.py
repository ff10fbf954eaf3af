"""What both kinds of link share: attach, the peer's answer, detach, and their crossings.

A link is attached once and detached once on each side; to take up again what it stood for, another link of the same name is
attached. The engine answers a detach by itself. Source: AMQP 1.0 sections 2.6.1 to 2.6.6 and 2.7.3.
"""

from __future__ import annotations

from typing import Any

from jmsclient_amqp.engine.context import SessionContext
from jmsclient_amqp.engine.errors import Condition
from jmsclient_amqp.engine.events import EventType
from jmsclient_amqp.engine.performatives import Attach, Detach, Flow, Source, Symbols, Target, Terminus, Value
from jmsclient_amqp.engine.serial import MASK
from jmsclient_amqp.engine.states import CLOSED, OPEN, AmqpEndpoint, FrameRole

UNSETTLED, SETTLED, MIXED = range(3)
"""How a sender settles: never when it sends, always, or as it pleases."""


class Link(AmqpEndpoint):
    """See the module; one is a ReceivingLink or a SendingLink."""

    is_receiver: bool

    def __init__(self, session: SessionContext, name: str) -> None:
        self.session = session
        self.name = name
        self.handle = -1
        self.remote: Attach | None = None
        """What the peer said when it attached."""
        self.condition: Condition | None = None
        """Why the link was detached, where the peer said so or broke the rules."""
        self.closed = False
        """The peer's detach was for good."""
        self.durable = False
        """The link stands for a durable subscription, which a closing detach would delete."""
        self.count = session.engine.first_id if not self.is_receiver else 0
        """Deliveries so far, as the sender counts."""

    # -- what we say ------------------------------------------------------------------------------------------------

    def attach(
        self,
        source: Terminus | None,
        target: Terminus | None,
        *,
        pre_settled: bool = False,
        offered: Symbols = (),
        desired: Symbols = (),
        properties: Value = None,
        max_message: int = 0,
    ) -> None:
        """Attach it, or answer the peer's attach. `pre_settled`: the sender settles each delivery when it sends it."""
        if self.advance_local(FrameRole.OPENS):
            self.handle = self.session.allocate_handle(self)
            self.session.write(
                Attach(
                    self.name,
                    self.handle,
                    self.is_receiver,
                    SETTLED if pre_settled else UNSETTLED,
                    source=source,
                    target=target,
                    initial_delivery_count=None if self.is_receiver else self.count & MASK,
                    max_message_size=max_message,
                    offered_capabilities=offered,
                    desired_capabilities=desired,
                    properties=properties,
                )
            )
            self._on_either_attach()

    def refuse(self, condition: Condition) -> None:
        """Answer the peer's attach with a no: attached to nothing, and detached for good (2.6.3)."""
        self.attach(None, None)
        self.close(condition)

    def close(self, condition: Condition | None = None) -> None:
        """Detach it for good: the peer forgets what it stood for."""
        self._detach(closed=True, condition=condition)

    def detach(self, condition: Condition | None = None) -> None:
        """Detach it so that the peer keeps what it stands for (a durable subscription)."""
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
        """The peer broke the rules: the link is detached, without waiting for the peer to agree."""
        if not self.failed:
            self.failed, self.condition = True, condition
            self.close_or_detach(condition)
            self.session.engine.add_event(EventType.CLOSED, self)

    def flow(self, **state: Any) -> None:
        """Tell the peer the state of this link."""
        self.session.flow(handle=self.handle, delivery_count=self.count & MASK, **state)

    # -- what comes -------------------------------------------------------------------------------------------------

    def on_attach(self, attach: Attach) -> None:
        """The peer has attached the link, or answered our attach."""
        self.advance_remote(FrameRole.OPENS)
        self.remote = attach
        self._on_either_attach()
        self.session.engine.add_event(EventType.OPENED, self)

    def _on_either_attach(self) -> None:
        """One side has attached the link, maybe the second."""

    def on_flow(self, flow: Flow) -> None:
        """The peer has told its state of this link, such as credit."""
        raise NotImplementedError

    def on_detach(self, detach: Detach) -> None:
        """The peer has detached the link, or answered our detach."""
        self.advance_remote(FrameRole.CLOSES)
        self.closed = detach.closed
        if not self.failed:
            self.condition = detach.error
            self.session.engine.add_event(EventType.CLOSED, self)
        self.attach(None, None)  # where the peer gave it up before we answered, it still waits for both answers
        self._detach(closed=detach.closed, condition=None)
        self._free_if_closed()

    def on_session_end(self) -> None:
        """The link's session has ended, and the link with it."""
        self.local_state = self.remote_state = CLOSED
        self.discard_in_flight()

    def discard_in_flight(self) -> None:
        """The link is over: drop what is under way on it, for the peer will say nothing more about that."""

    def _free_if_closed(self) -> None:
        if self.fully_closed:
            self.session.free_handle(self)

    # -- states to look at ------------------------------------------------------------------------------------------

    @property
    def remote_terminus(self) -> Terminus | None:
        """The peer's end of it: the source of what is received, the target of what is sent."""
        if self.remote is None:
            return None
        return self.remote.source if self.is_receiver else self.remote.target

    @property
    def refused(self) -> bool:
        """The peer attached without the terminus that was asked for: it is about to say why."""
        return self.remote is not None and self.remote_terminus is None

    @property
    def remote_address(self) -> str:
        """The address that the peer gave its terminus, of a dynamic one its name."""
        terminus = self.remote_terminus
        return terminus.address or "" if isinstance(terminus, Source | Target) else ""
