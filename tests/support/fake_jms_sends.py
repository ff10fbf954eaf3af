"""The sending side of the provider in `fake_jms.py`. Its calls block, so the real executors run, on a `Timeline`."""

import math
import threading
from contextlib import nullcontext
from functools import partial
from itertools import count
from types import SimpleNamespace

import jpype

from jmsclient import Queue
from jmsclient.errors import JmsClientError
from jmsclient.message import MessageKind, PlainContent
from jmsclient.transport.capabilities import DUPLICATE_ID
from jmsclient.transport.sender import DuplicateIdError
from jmsclient_jvm import congestion, executor
from jmsclient_jvm.codec.writer import SentHeaders
from jmsclient_jvm.congestion import Congestion
from jmsclient_jvm.errors import AddressFullError, RoomAvailableError
from jmsclient_jvm.refusals import SendRefusals
from jmsclient_jvm.sending import attempt, committing, direct, duplicates, producer
from jmsclient_jvm.session import JvmSession
from tests.support.fake_jms import FakeContext
from tests.support.timeline import TimelineQueue

OUT = Queue("out")
_numbers = count()


def line(text, duplicate_id=None, message_id=None):
    properties = {} if duplicate_id is None else {DUPLICATE_ID: duplicate_id}
    return PlainContent(kind=MessageKind.TEXT, body=text, properties=properties, message_id=message_id or f"ID:{next(_numbers)}")


class JavaError(Exception):
    """Stands in for a Java exception. Its argument is its translation."""


class FakeBroker:
    """Artemis or ActiveMQ Classic. The queue `OUT` has room for `room` messages, including uncommitted ones.

    Each entry of `commit_faults` applies to one commit: None, an error, "refused", "slow", or the connection is lost "before" or
    "after" it.
    """

    def __init__(self, monkeypatch, timeline, product="artemis", *, room=math.inf, refuses=False, latency=0.001):
        self.timeline, self.is_artemis, self.room, self.refuses, self.latency = (
            timeline,
            product == "artemis",
            room,
            refuses,
            latency,
        )
        self.arrived, self.known_ids, self.sessions, self.commit_faults = [], set(), [], []
        self.commits = self.discarded = self.round_trips = 0
        self.node, self._context = f"node {next(_numbers)}", None
        for module in (attempt, committing, congestion, direct, executor, producer):
            monkeypatch.setattr(module, "time", timeline)
        monkeypatch.setattr(executor, "JavaThread", lambda _, target, __: timeline.thread(target))
        monkeypatch.setattr(executor, "SimpleQueue", partial(TimelineQueue, timeline))
        monkeypatch.setattr(jpype, "JException", JavaError)
        monkeypatch.setattr(jpype, "JClass", lambda _: FakeJavaThread)
        monkeypatch.setattr(duplicates, "_unconfirmed", {})
        monkeypatch.setattr(producer, "to_java", lambda _, __, destination: destination)
        monkeypatch.setattr(producer, "java_name", str)
        monkeypatch.setattr(producer, "is_temporary", lambda *_: False)
        monkeypatch.setattr(producer, "MessageWriter", FakeWriter)

    @property
    def context(self):
        """The current connection, which is replaced once it is lost."""
        if self._context is None or self._context.failure is not None:
            self._context = SendingContext(self)
        return self._context

    def session(self, *, transacted=False):
        return JvmSession(self.context, set(), None, transacted=transacted)

    def cut(self):
        """End the current connection. Its client notices that only in a call."""
        self.context.connection.close()

    def consume(self, messages):
        self.room += messages

    @property
    def is_full(self):
        return len(self.arrived) + sum(len(session.uncommitted) for session in self.sessions) >= self.room


class FakeJavaThread:
    """The interrupt flag is kept in the session whose send the thread is blocked in."""

    def __init__(self):
        self.session = None

    @classmethod
    def currentThread(cls):
        return vars(threading.current_thread()).setdefault("java", cls())

    def interrupt(self):
        self.session.is_interrupted = True

    @classmethod
    def interrupted(cls):
        if session := cls.currentThread().session:
            session.is_interrupted = False


class FakeWriter:
    def __init__(self, _):
        pass

    def can_send(self, _):
        return True

    def prepare(self, session, producer, messages):
        def send():
            for content in messages:
                producer.send(content, 2, 4, 0)
            return [SentHeaders(f"ID:sent {content.body()}", 1, 0, 4) for content in messages]

        return send


class FakeConnection:
    def __init__(self, broker):
        self.broker, self.is_open = broker, True

    def round_trip(self):
        self.broker.round_trips += 1
        self.broker.timeline.pause(self.broker.latency)
        if not self.is_open:
            raise JavaError(JmsClientError("the connection has failed"))

    def close(self):
        self.is_open = False
        for session in [session for session in self.broker.sessions if session.connection is self]:
            session.close()


class SendingSession:
    def __init__(self, connection):
        connection.round_trip()
        self.connection, self.broker, self.uncommitted, self.elsewhere = connection, connection.broker, [], []
        self.is_interrupted = False
        self.broker.sessions.append(self)

    def createProducer(self, target):
        return SimpleNamespace(send=partial(self._send, target), close=lambda: None)

    def _send(self, target, content, *_):
        broker, FakeJavaThread.currentThread().session = self.broker, self
        if not broker.is_artemis:
            self.connection.round_trip()
        if target == OUT and broker.is_full:
            if broker.refuses:
                raise JavaError(AddressFullError("the queue is full"))
            broker.timeline.pause(until=lambda: not broker.is_full or self.is_interrupted or self not in broker.sessions)
            if self.is_interrupted:
                raise JavaError(JmsClientError("interrupted"))
            if not broker.is_artemis:
                self.connection.round_trip()
                raise JavaError(RoomAvailableError("completed while waiting for space"))
        if self in broker.sessions:  # Artemis's client ends a send normally if the connection has failed
            (self.uncommitted if target == OUT else self.elsewhere).append(content)

    def commit(self):
        broker = self.broker
        fault = broker.commit_faults.pop(0) if broker.commit_faults else None
        if isinstance(fault, JmsClientError):
            raise JavaError(fault)
        if fault == "slow":
            broker.timeline.pause(20)
        if fault == "before":
            self.connection.close()
        self.connection.round_trip()
        ids = {content.properties().get(DUPLICATE_ID) for content in self.uncommitted} - {None}
        if fault == "refused" or (broker.is_artemis and ids & broker.known_ids):
            self._discard()
            raise JavaError(AddressFullError("the queue is full") if fault == "refused" else DuplicateIdError("a known id"))
        broker.known_ids |= ids
        broker.commits += 1
        broker.arrived += [content.body() for content in self.uncommitted]
        self.uncommitted = []
        if fault == "after":
            self.connection.close()
            self.connection.round_trip()

    def rollback(self):
        self.connection.round_trip()
        self._discard()

    def _discard(self):
        self.broker.discarded += len(self.uncommitted)
        self.uncommitted = []

    def close(self):
        self._discard()
        if self in self.broker.sessions:
            self.broker.sessions.remove(self)


class SendingContext(FakeContext):
    def __init__(self, broker):
        super().__init__(broker, 100)
        self.clock, self.connection, self.naming, self.factory = broker.timeline, FakeConnection(broker), None, None
        self.refusals, self.congestion = SendRefusals(self.clock), Congestion()
        self.pipelines_sends = self.profile.interrupts_sends = broker.is_artemis
        self.send_callback = None if broker.is_artemis else "AsyncCallback"
        self.duplicate_cache = broker.node if broker.is_artemis else None

    def create_session(self, mode, connection=None):
        return SendingSession(connection or self.connection)

    def java_thread(self):
        return nullcontext()

    def translate(self, error, default=JmsClientError):
        assert isinstance(error, JavaError | JmsClientError), repr(error)
        return error.args[0] if isinstance(error, JavaError) else error

    def _on_lost(self, _):
        self.connection.close()
