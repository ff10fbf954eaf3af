"""The complete state machines: one for an in-memory broker, and one with a store that adds restarts.

Each step acts on the broker and then on the model, and machine.py compares them. A step that lacks a suitable session, receiver or
message either creates it or does nothing.
"""

from __future__ import annotations

import shutil

from hypothesis import strategies as st
from hypothesis.stateful import invariant, rule

from jmsclient.transport.contract import Outcome, Verb
from tests.support.embedded.client import mark_handed_over
from tests.support.embedded.model.machine import no_change
from tests.support.embedded.model.managing import ManagingSteps
from tests.support.embedded.model.participants import Participants
from tests.support.embedded.model.sending import NUMBER
from tests.support.embedded.shutdown import close_broker
from tests.support.waiting import TIMEOUT


class Steps(ManagingSteps):
    """The state machine with all steps for an in-memory broker."""

    @invariant()
    def matches_model(self) -> None:
        if self.model.topics:
            self.compare_with_model()


class StoredSteps(Steps):
    """The state machine for a broker with a store, which adds clean restarts and crashes."""

    stored = True

    @rule()
    def close_and_open(self) -> None:
        """Close all connections and reopen the store."""
        for transport in self.participants.transports:
            transport.close(None)
        self.close_model_sessions()
        self.restart()

    @rule(number=NUMBER, seen=st.booleans(), released=st.booleans())
    def crash(self, number: int, seen: bool, released: bool) -> None:
        """Simulate SIGKILL by reopening a copy of the store's files. Messages may be handed over and released first (IF-11)."""
        receiver = self.receiver_with_messages(number)
        if receiver is not None and seen:
            held = receiver.held()
            arrivals = [message.arrival for message in held if message.arrival is not None]
            mark_handed_over(receiver.real, arrivals)
            if released:
                receiver.real.settle(arrivals, Outcome(verb=Verb.RELEASE, delay=60.0))
                self.apply_to_model(lambda: self.model.settle(held, Verb.RELEASE, 60.0))
        self.apply_to_model(no_change)
        assert self.folder is not None
        assert self.path is not None
        copied = self.path.with_name(f"crash-{next(self.ids)}.db")
        for file in self.path.parent.glob(f"{self.path.name}*"):
            if not file.name.endswith((".lock", ".sock", "-shm")):
                shutil.copy(file, copied.with_name(file.name.replace(self.path.name, copied.name)))
        for transport in self.participants.transports:
            transport.close(None)
        for send in self.participants.blocked:
            send.result.exception(TIMEOUT)
        self.path = copied
        for model_quota in set(self.model.quotas.values()):
            model_quota.waiters.clear()
        self.restart()

    def close_model_sessions(self) -> None:
        for connection in (0, 1):
            for session in [pair for pair in self.participants.sessions if pair.model.connection == connection]:
                self.model.close_session(session.model)
                self.model.run_until_idle()
        self.finish_blocked()

    def restart(self) -> None:
        close_broker(self.broker)
        self.participants = Participants()
        self.connect()
        self.model.restart()
        self.apply_to_model(no_change)
