"""Runs the AMQP transport against a scripted broker in one thread, so that a seed decides the order of all events.

While a call waits, the connection takes random steps: it runs the client's commands, delivers some frames in either direction, or
runs the test's next action. An action may be another call, which then runs as if on another thread. Time stands still.
"""

from __future__ import annotations

import socket
from collections import deque
from collections.abc import Callable
from random import Random
from types import SimpleNamespace
from typing import Any, cast

from jmsclient.clock import Clock, Wakeup
from jmsclient.testing.conformance import RecordingListener
from jmsclient.transport.registry import parse_url
from jmsclient_amqp.codec.sections import scan
from jmsclient_amqp.connection.io_loop import IoLoop
from jmsclient_amqp.connection.settings import parse_endpoint
from jmsclient_amqp.primitives import NULL, described, encode_list, read, symbol, text, uint
from jmsclient_amqp.products.measurements import read_measurements
from jmsclient_amqp.transport import AmqpTransport
from tests.support.amqp.engine_pair import take_output
from tests.support.amqp.frame_monitor import FrameMonitor, FrameSplitter
from tests.support.amqp.peer import (
    AMQP,
    ATTACH,
    BEGIN,
    END,
    FLOW,
    TRANSFER,
    Conversation,
    Frame,
    Link,
    Peer,
    answer,
    attach,
    record_credit,
    ushort,
)

MAX_STEPS = 20_000
MAX_CONCURRENT_CALLS = 6


def condition(name: str) -> bytes:
    return described(0x1D, encode_list([symbol(name), text("scripted")]))


def message_id(transfer: Frame) -> str:
    return str(read(transfer.payload, scan(transfer.payload).properties)[0][0])


class DeletingBroker:
    """A broker whose queues can be deleted. It detaches their senders, and refuses new ones.

    Args:
        is_strict: Whether a transfer on a detached link ends the session, as on RabbitMQ. Otherwise the transfer is ignored.
        credit: The credit of each sender, which is renewed after each message.
        window: The incoming window of each session, which is renewed after each frame.
    """

    def __init__(self, *, is_strict: bool, credit: int, window: int, channel_max: int = 255) -> None:
        self.output: deque[bytes] = deque([AMQP])
        self.sent_count = 1
        """The number of pieces that were ever added to `output`."""
        self.stored: list[str] = []
        self.deleted: set[str] = set()
        self.late: list[str] = []
        """The messages that the client wrote on a session after it had read a detach that one of its messages had crossed."""
        self.ends_at_attach: bytes | None = None
        """An error with which to end each session on which a link is attached."""
        self.deleted_at_next_message: str | None = None
        self.detaches_before_end = False
        """Whether a transfer that ends a session first detaches the session's other links, as on Broker-J."""
        self._is_strict = is_strict
        self._credit = credit
        self._window = window
        self._addresses: dict[tuple[int, int], str] = {}
        self._transfer_counts: dict[int, int] = {}
        self._detached_at: dict[tuple[int, int], int] = {}  # the `sent_count` after each detach
        self._doomed_at: dict[int, int] = {}  # the same number for the detach that a message crossed, by channel
        settings = SimpleNamespace(
            product="scripted", version="1", offers=(), idle_timeout=None, max_frame=65536, channel_max=channel_max, credit=0
        )
        self.conversation = Conversation(cast(Peer, settings), cast(Any, self))

    def sendall(self, data: bytes) -> None:
        """Queue a frame for the client, in place of the conversation's socket."""
        self.output.append(data)
        self.sent_count += 1

    def senders(self) -> list[Link]:
        return [link for link in self.conversation.links.values() if not link.is_receiver]

    def delete(self, queue: str) -> None:
        self.deleted.add(queue)
        for link in self.senders():
            if self._addresses[link.channel, link.handle] == queue:
                self.conversation.detach(link, condition("amqp:resource-deleted"))
                self._detached_at[link.channel, link.handle] = self.sent_count

    def receive(self, frame: Frame, read_count: int) -> None:
        """Handle a frame that the client wrote after it had read `read_count` pieces of `output`."""
        conversation, channel = self.conversation, frame.channel
        conversation.frames.append(frame)
        if frame.code == BEGIN:
            conversation.ended_channels.discard(channel)
            self._doomed_at.pop(channel, None)
            self._transfer_counts[channel] = 0
            conversation.send(channel, BEGIN, ushort(channel), uint(0), uint(self._window), uint(2048))
        elif channel in conversation.ended_channels:
            if frame.code == TRANSFER and read_count >= self._doomed_at.get(channel, read_count + 1):
                self.late.append(message_id(frame))
        elif frame.code == END:
            conversation.end(channel, NULL)
        elif frame.code == ATTACH and not frame[2]:
            self._attach_sender(frame)
        elif frame.code == TRANSFER:
            self._store(frame)
        elif frame.code == FLOW and not frame[8]:
            record_credit(conversation, frame)
        else:
            answer(conversation, frame)

    def _attach_sender(self, frame: Frame) -> None:
        queue = frame[6].value[0].rpartition("/")[2]
        if self.ends_at_attach is not None:
            self.conversation.end(frame.channel, self.ends_at_attach)
        elif queue in self.deleted:
            self.conversation.detach(attach(self.conversation, frame, target=NULL), condition("amqp:not-found"))
        else:
            self._addresses[frame.channel, frame[1]] = queue
            self._grant(frame.channel, attach(self.conversation, frame))

    def _store(self, frame: Frame) -> None:
        channel = frame.channel
        self._transfer_counts[channel] += 1
        if self.deleted_at_next_message is not None:
            self.delete(self.deleted_at_next_message)
        link = self.conversation.links.get((channel, frame[0]))
        if link is not None:
            link.sent += 1
            self.stored.append(message_id(frame))
            self._grant(channel)
            answer(self.conversation, frame)
            self._grant(channel, link)
        elif self._is_strict:
            self._doomed_at[channel] = self._detached_at[channel, frame[0]]
            for other in [link for link in self.senders() if link.channel == channel and self.detaches_before_end]:
                self.conversation.detach(other, NULL)
            self.conversation.end(channel, condition("amqp:session:unattached-handle"))
        else:
            self._grant(channel)

    def _grant(self, channel: int, link: Link | None = None) -> None:
        """Renew the session's window, and the credit of `link`."""
        credit = () if link is None else (uint(link.handle), uint(link.sent), uint(self._credit))
        self.conversation.send(
            channel, FLOW, uint(self._transfer_counts[channel]), uint(self._window), uint(0), uint(2048), *credit
        )


class SteppedLoop(IoLoop):
    """An I/O loop without a thread. `SteppedConnection` moves its bytes."""

    def run_commands(self) -> None:
        self._run_once()

    @property
    def has_commands(self) -> bool:
        return bool(self._commands)

    def _write(self) -> None:
        pass

    def _wait_and_read(self, timeout: float) -> None:
        pass


class SteppingWakeup(Wakeup):
    """A wakeup whose `wait` steps the connection. A wait that nothing can end is an error, whatever its timeout."""

    def __init__(self, connection: SteppedConnection) -> None:
        self._connection = connection
        self._is_set = False

    def wake(self) -> None:
        self._is_set = True

    def wait(self, timeout: float | None = None) -> bool:
        while not self._is_set:
            assert self._connection.step(), "a call waits although nothing more can happen"
            if timeout == 0:
                return False
        self._is_set = False
        return True


class SteppedConnection(Clock):
    """An open `transport` to a `DeletingBroker`. It is also the transport's clock."""

    def __init__(self, broker: DeletingBroker, provider: str, random: Random) -> None:
        self.broker = broker
        self.actions: deque[Callable[[], object]] = deque()
        """The test's actions, which start in this order at random moments."""
        self.written: set[str] = set()
        """The ids of the messages that the client has written."""
        self.monitor = FrameMonitor()
        self.listener = RecordingListener()
        self._random = random
        self._weights = [random.choice((1, 3, 9)) for _ in range(4)]  # so that each direction is the slow one in some runs
        self._splitter = FrameSplitter()
        self._to_broker: deque[tuple[Frame, int]] = deque()
        self._read_count = 0
        self._steps = 0
        self._running_actions = 0
        endpoint = parse_url(f"amqp://scripted?provider={provider}", clock=self)
        settings = parse_endpoint(endpoint)
        self.transport = AmqpTransport(settings, endpoint, self.listener, read_measurements(settings.capabilities))
        self._engine = self.transport.context.engine
        self._loop = SteppedLoop(socket.socket(), self._engine, self, self.transport, "stepped")
        self._loop.disown()  # closes the sockets, which are never used
        self.transport.context.bind_loop(self._loop)
        self.transport.open(None)

    def monotonic(self) -> float:
        return 0.0

    def wall(self) -> float:
        return 0.0

    def wakeup(self) -> Wakeup:
        return SteppingWakeup(self)

    def run(self) -> None:
        """Step until all actions have run and no frame is in transit."""
        while self.step():
            pass

    def step(self) -> bool:
        """Take one random step, and return False if none is possible."""
        self._steps += 1
        assert self._steps < MAX_STEPS, "the client and the broker are in a loop"
        may_act = self.actions and self._running_actions < MAX_CONCURRENT_CALLS
        is_possible = (self._loop.has_commands, self._to_broker, self.broker.output, may_act)
        weights = [weight * bool(possible) for weight, possible in zip(self._weights, is_possible, strict=True)]
        if not any(weights):
            return False
        (step,) = self._random.choices(
            (self._loop.run_commands, self._deliver_to_broker, self._deliver_to_client, self._act), weights
        )
        step()
        self._collect_output()
        return True

    def _act(self) -> None:
        self._running_actions += 1
        self.actions.popleft()()
        self._running_actions -= 1

    def _deliver_to_broker(self) -> None:
        for _ in range(self._random.randint(1, len(self._to_broker))):
            self.broker.receive(*self._to_broker.popleft())

    def _deliver_to_client(self) -> None:
        output = self.broker.output
        count = self._random.choice((len(output), self._random.randint(1, len(output))))
        data = b"".join(output.popleft() for _ in range(count))
        self._read_count += count
        self.monitor.client_read(data)
        self._engine.receive(data)
        self.transport.on_event()

    def _collect_output(self) -> None:
        if data := take_output(self._engine):
            self.monitor.client_wrote(data)
            for _, frame in self._splitter.split(data):
                self._to_broker.append((frame, self._read_count))
                if frame.code == TRANSFER:
                    self.written.add(message_id(frame))
