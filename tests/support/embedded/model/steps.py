"""The complete state machines: one for an in-memory broker, and one with a store that adds restarts.

Each step acts on the broker and then on the model, and machine.py compares them. A step that lacks a suitable session, receiver or
message either creates it or does nothing.
"""

from __future__ import annotations

import shutil

from hypothesis import strategies as st
from hypothesis.stateful import invariant, rule

from jmsclient.transport.contract import Outcome, Verb
from tests.support.embedded.client import hand
from tests.support.embedded.model.cast import Cast
from tests.support.embedded.model.machine import nothing
from tests.support.embedded.model.managing import ManagingSteps
from tests.support.embedded.model.sending import NUMBER
from tests.support.embedded.shutdown import close_broker
from tests.support.waiting import TIMEOUT


class Steps(ManagingSteps):
    """The state machine with all steps for an in-memory broker."""

    @invariant()
    def all_is_as_the_model_says(self) -> None:
        if self.model.topics:
            self.books()


class StoredSteps(Steps):
    """The state machine for a broker with a store, which adds clean restarts and crashes."""

    stored = True

    @rule()
    def close_and_open(self) -> None:
        """Close all connections and reopen the store."""
        for transport in self.cast.transports:
            transport.close(None)
        self.model_sessions_end()
        self.begin_anew()

    @rule(number=NUMBER, seen=st.booleans(), released=st.booleans())
    def crash(self, number: int, seen: bool, released: bool) -> None:
        """Simulate SIGKILL by reopening a copy of the store's files. Messages may be handed over and released first (IF-11)."""
        reader = self.holding(number)
        if reader is not None and seen:
            held = reader.held()
            arrivals = [one.arrival for one in held if one.arrival is not None]
            hand(reader.real, arrivals)
            if released:
                reader.real.settle(arrivals, Outcome(verb=Verb.RELEASE, delay=60.0))
                self.then(lambda: self.model.settle(held, Verb.RELEASE, 60.0))
        self.then(nothing)
        assert self.folder is not None
        assert self.path is not None
        copied = self.path.with_name(f"crash-{next(self.ids)}.db")
        for file in self.path.parent.glob(f"{self.path.name}*"):
            if not file.name.endswith((".lock", ".sock", "-shm")):
                shutil.copy(file, copied.with_name(file.name.replace(self.path.name, copied.name)))
        for transport in self.cast.transports:
            transport.close(None)
        for one in self.cast.blocked:
            one.result.exception(TIMEOUT)
        self.path = copied
        for room in set(self.model.rooms.values()):
            room.waiters.clear()
        self.begin_anew()

    def model_sessions_end(self) -> None:
        for connection in (0, 1):
            for actor in [one for one in self.cast.actors if one.model.connection == connection]:
                self.model.close_session(actor.model)
                self.model.settle_down()
        self.finish_blocked()

    def begin_anew(self) -> None:
        close_broker(self.broker)
        self.cast = Cast()
        self.connect()
        self.model.restart()
        self.then(nothing)
