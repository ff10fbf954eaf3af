"""Checks the frames that a client writes against the rules of AMQP 1.0.

The monitor is passive. It sees only the bytes in both directions, in the order in which the client read and wrote them, and it
shares nothing with the engine except the decoder of primitive values. Frames may cross, so the client may use the largest window
and credit that the broker has ever granted. If the broker's bytes cannot be followed, the monitor stops.
"""

from __future__ import annotations

import struct
from collections import defaultdict
from dataclasses import dataclass, field
from typing import Any, NamedTuple

import pytest

from jmsclient.errors import MessageFormatError
from jmsclient_amqp.engine.connection import Engine
from jmsclient_amqp.primitives import Described, read
from tests.support.amqp.peer import AMQP, ATTACH, BEGIN, CLOSE, DETACH, DISPOSITION, END, FLOW, OPEN, TRANSFER, Frame

SERIALS = 1 << 32
MIN_MAX_FRAME = 512
UNSETTLED_MODE, SETTLED_MODE = 0, 1
COORDINATOR, DISCHARGE, DECLARED, TRANSACTIONAL = 0x30, 0x32, 0x33, 0x34
NAMES = dict(enumerate(("open", "begin", "attach", "flow", "transfer", "disposition", "detach", "end", "close"), OPEN))


class Violation(NamedTuple):
    """A broken rule. `rule` is its short name, such as "link credit"."""

    rule: str
    detail: str


def distance(serial: int, origin: int) -> int:
    """Return how far a 32-bit serial number is ahead of `origin`. The result is negative if it is behind."""
    return (serial - origin + SERIALS // 2) % SERIALS - SERIALS // 2


def fields_of(value: Any, descriptor: int) -> list[Any] | None:
    """Return the fields of a described list, or None if the value has another type."""
    return value.value if isinstance(value, Described) and value.descriptor == descriptor else None


class FrameSplitter:
    """Splits the bytes of one direction into frames."""

    def __init__(self) -> None:
        self._rest = b""
        self._has_header = False

    def split(self, data: bytes) -> list[tuple[int, Frame]]:
        """Return the size and the content of each frame that `data` completes, except heartbeats. Raises MessageFormatError."""
        data = self._rest + data
        at = 0
        if not self._has_header and len(data) >= len(AMQP):
            if not data.startswith(AMQP):
                raise MessageFormatError("no protocol header")
            self._has_header = True
            at = len(AMQP)
        frames = []
        while len(data) - at >= 8:
            size, offset, kind, channel = struct.unpack_from(">IBBH", data, at)
            if kind or not 8 <= offset * 4 <= size:
                raise MessageFormatError("an invalid frame header")
            if at + size > len(data):
                break
            if body := data[at + offset * 4 : at + size]:
                value, end = read(body)
                if not isinstance(value, Described) or value.descriptor not in NAMES or not isinstance(value.value, list):
                    raise MessageFormatError("no performative")
                frames.append((size, Frame(channel, value.descriptor, value.value, body[end:])))
            at += size
        self._rest = data[at:]
        return frames


@dataclass(eq=False)
class WatchedLink:
    """A link that the client has attached. `count` is the sender's delivery-count, and `limit` the highest that it may reach."""

    attach: Frame
    count: int
    limit: int
    broker_attach: Frame | None = None
    client_detached: bool = False
    broker_detached: bool = False
    partial: Frame | None = None
    """The first frame of the delivery in progress."""
    size: int = 0
    tags: set[bytes] = field(default_factory=set)
    """The tags of the client's unsettled deliveries."""
    past_counts: set[int] = field(default_factory=set)
    """On a receiving link, the delivery-counts that the client has had reason to report."""

    @property
    def receives(self) -> bool:
        return bool(self.attach[2])

    @property
    def is_free(self) -> bool:
        return self.client_detached and self.broker_detached


@dataclass(eq=False)
class WatchedSession:
    """A session that the client has begun. `next_id` is the client's next transfer id, and `limit` the end of its window."""

    begin: Frame
    next_id: int
    limit: int
    broker_begin: Frame | None = None
    client_ended: bool = False
    broker_ended: bool = False
    received_frames: int = 0
    next_delivery: int | None = None
    links: dict[int, WatchedLink] = field(default_factory=dict)
    broker_links: dict[int, WatchedLink] = field(default_factory=dict)
    sent: dict[int, tuple[WatchedLink, bytes]] = field(default_factory=dict)
    """The link and tag of each delivery that the client has sent and not settled, by delivery id."""
    received: set[int] = field(default_factory=set)
    """The ids of the deliveries that the client may still settle."""


class FrameMonitor:
    """Follows one connection, and collects the client's `violations`."""

    def __init__(self) -> None:
        self.violations: list[Violation] = []
        self._from_client = FrameSplitter()
        self._from_broker = FrameSplitter()
        self._is_following = True
        self._open: Frame | None = None
        self._broker_open: Frame | None = None
        self._client_closed = False
        self._broker_closed = False
        self._sessions: dict[int, WatchedSession] = {}
        self._broker_sessions: dict[int, WatchedSession] = {}
        self._transactions: set[bytes] = set()
        self._frame: Frame | None = None

    def _require(self, condition: object, rule: str) -> bool:
        if not condition:
            frame = self._frame
            detail = "" if frame is None else f"{NAMES[frame.code]} on channel {frame.channel}: {frame.fields}"
            self.violations.append(Violation(rule, detail))
        return bool(condition)

    def check_answers(self) -> None:
        """Check that the client has answered each close, end and detach. Call this when the client has nothing left to write."""
        self._frame = None
        if not self._is_following or self._client_closed:
            return
        self._require(not self._broker_closed, "answer to close")
        for session in self._sessions.values():
            if not session.client_ended and self._require(not session.broker_ended, "answer to end"):
                is_window_full = session.limit == session.next_id  # a detach then waits behind the transfers
                for link in session.links.values():
                    self._require(link.client_detached or not link.broker_detached or is_window_full, "answer to detach")

    # -- the client's frames ----------------------------------------------------------------------------------------

    def client_wrote(self, data: bytes) -> None:
        """Check bytes that the client has written."""
        if not self._is_following:
            return
        for size, frame in self._from_client.split(data):
            self._frame = frame
            largest = MIN_MAX_FRAME if self._broker_open is None else max(MIN_MAX_FRAME, self._broker_open[2] or SERIALS)
            self._require(size <= largest, "frame size")
            if not self._require(not self._client_closed, "after close"):
                continue
            if frame.code == OPEN:
                self._require(self._open is None, "one open")
                self._open = frame
            elif self._require(self._open is not None, "before open"):
                self._check_frame(frame)

    def _check_frame(self, frame: Frame) -> None:
        session = self._sessions.get(frame.channel)
        if frame.code == CLOSE:
            self._client_closed = True
        elif frame.code == BEGIN:
            self._require(session is None or (session.client_ended and session.broker_ended), "channel reuse")
            channel_max = None if self._broker_open is None else self._broker_open[3]
            self._require(channel_max is None or frame.channel <= channel_max, "channel-max")
            self._sessions[frame.channel] = WatchedSession(frame, next_id=frame[1], limit=frame[1])
        elif session is None or session.client_ended:
            self._require(False, "before begin" if session is None else "after end")
        elif frame.code == END:
            session.client_ended = True
        elif frame.code == ATTACH:
            self._check_attach(session, frame)
        elif frame.code == FLOW:
            self._check_flow(session, frame)
        elif frame.code == TRANSFER:
            self._check_transfer(session, frame)
        elif frame.code == DISPOSITION:
            self._check_disposition(session, frame)
        elif link := self._attached_link(session, frame[0]):
            link.client_detached = True

    def _attached_link(self, session: WatchedSession, handle: int) -> WatchedLink | None:
        link = session.links.get(handle)
        if link is None or link.client_detached:
            self._require(False, "before attach" if link is None else "after detach")
            return None
        return link

    def _check_attach(self, session: WatchedSession, frame: Frame) -> None:
        handle = frame[1]
        self._require(handle not in session.links or session.links[handle].is_free, "handle reuse")
        handle_max = None if session.broker_begin is None else session.broker_begin[4]
        self._require(handle_max is None or handle <= handle_max, "handle-max")
        namesakes = [
            link
            for other in self._sessions.values()
            if not other.client_ended
            for link in other.links.values()
            if not link.client_detached and link.attach[0] == frame[0] and link.receives == bool(frame[2])
        ]
        self._require(not namesakes, "link name")
        session.links[handle] = WatchedLink(frame, count=frame[9] or 0, limit=frame[9] or 0)

    def _check_flow(self, session: WatchedSession, frame: Frame) -> None:
        self._require(frame[2] == session.next_id, "next-outgoing-id")
        if frame[0] is not None:
            begin = session.broker_begin
            self._require(begin is not None and 0 <= distance(frame[0], begin[1]) <= session.received_frames, "next-incoming-id")
        if frame[4] is None or not (link := self._attached_link(session, frame[4])):
            return
        if link.receives:
            self._require(frame[5] is None or frame[5] in link.past_counts, "delivery-count")
        elif frame[8]:  # a drain uses up the credit
            self._require(0 <= distance(frame[5], link.count) <= max(0, distance(link.limit, link.count)), "delivery-count")
            link.count = frame[5]
        else:
            self._require(frame[5] == link.count, "delivery-count")

    def _check_transfer(self, session: WatchedSession, frame: Frame) -> None:
        self._require(distance(session.limit, session.next_id) > 0, "session window")
        session.next_id = (session.next_id + 1) % SERIALS
        link = self._attached_link(session, frame[0])
        if link is None or not self._require(not link.receives, "role"):
            return
        if link.partial is None:
            self._check_new_delivery(session, link, frame)
        else:
            self._require(frame[1] in (None, link.partial[1]), "delivery id")
            self._require(frame[2] in (None, link.partial[2]), "delivery tag")
        link.size += len(frame.payload)
        largest = link.broker_attach and link.broker_attach[10]
        self._require(not largest or link.size <= largest, "message size")
        link.partial = (link.partial or frame) if frame[5] and not frame[9] else None

    def _check_new_delivery(self, session: WatchedSession, link: WatchedLink, frame: Frame) -> None:
        number, tag, is_settled = frame[1], frame[2], bool(frame[4])
        self._require(distance(link.limit, link.count) > 0, "link credit")
        self._require(number is not None and session.next_delivery in (None, number), "delivery id")
        self._require(tag is not None and tag not in link.tags, "delivery tag")
        self._require(link.attach[3] != (UNSETTLED_MODE if is_settled else SETTLED_MODE), "settle mode")
        self._check_transaction(frame[7])
        if fields_of(link.attach[6], COORDINATOR) is not None and (discharge := fields_of(read(frame.payload)[0].value, DISCHARGE)):
            self._require(discharge[0] in self._transactions, "transaction")
            self._transactions.discard(discharge[0])
        link.count = (link.count + 1) % SERIALS
        link.size = 0
        session.next_delivery = None if number is None else (number + 1) % SERIALS
        if not is_settled:
            link.tags.add(tag)
            session.sent[number] = link, tag

    def _check_disposition(self, session: WatchedSession, frame: Frame) -> None:
        self._check_transaction(frame[4])
        last = frame[1] if frame[2] is None else frame[2]
        numbers = {(frame[1] + index) % SERIALS for index in range(distance(last, frame[1]) + 1)}
        self._require(numbers and numbers <= (session.received if frame[0] else session.sent.keys()), "disposition")
        if not frame[3]:
            return
        if frame[0]:
            session.received -= numbers
        else:
            for link, tag in [session.sent.pop(number) for number in numbers if number in session.sent]:
                link.tags.discard(tag)

    def _check_transaction(self, state: Any) -> None:
        if work := fields_of(state, TRANSACTIONAL):
            self._require(work[0] in self._transactions, "transaction")

    # -- the broker's frames ----------------------------------------------------------------------------------------

    def client_read(self, data: bytes) -> None:
        """Note bytes that the client has read."""
        if not self._is_following:
            return
        try:
            for _, frame in self._from_broker.split(data):
                self._note_frame(frame)
        except (MessageFormatError, TypeError):  # a test's broker may send anything
            self._is_following = False

    def _note_frame(self, frame: Frame) -> None:
        if frame.code == OPEN:
            self._broker_open = self._broker_open or frame
        elif frame.code == CLOSE:
            self._broker_closed = True
        elif frame.code == BEGIN and (session := self._sessions.get(frame[0])):
            self._broker_sessions[frame.channel] = session
            session.broker_begin = frame
            session.limit = (session.begin[1] + min(frame[2], SERIALS // 2 - 1)) % SERIALS
        elif not (session := self._broker_sessions.get(frame.channel)):
            return
        elif frame.code == END:
            self._broker_sessions.pop(frame.channel).broker_ended = True
        elif frame.code == ATTACH:
            self._note_attach(session, frame)
        elif frame.code == FLOW:
            self._note_flow(session, frame)
        elif frame.code == TRANSFER:
            self._note_transfer(session, frame)
        elif frame.code == DISPOSITION:
            self._note_disposition(session, frame)
        elif frame.code == DETACH and (link := session.broker_links.pop(frame[0], None)):
            link.broker_detached = True

    def _note_attach(self, session: WatchedSession, frame: Frame) -> None:
        for link in session.links.values():
            if link.broker_attach is None and link.attach[0] == frame[0] and link.receives != bool(frame[2]):
                link.broker_attach = frame
                session.broker_links[frame[1]] = link
                if link.receives:
                    link.count = frame[9] or 0
                    link.past_counts.add(link.count)
                return

    def _note_flow(self, session: WatchedSession, frame: Frame) -> None:
        first = session.begin[1] if frame[0] is None else frame[0]
        session.limit = _raised(session.limit, used=session.next_id, first=first, amount=frame[1])
        link = session.broker_links.get(frame[4])
        if link is None:
            return
        if link.receives and frame[5] is not None:
            link.count = frame[5]
            link.past_counts.add(link.count)
        elif not link.receives and frame[6] is not None:
            first = link.attach[9] if frame[5] is None else frame[5]
            link.limit = _raised(link.limit, used=link.count, first=first, amount=frame[6])

    def _note_transfer(self, session: WatchedSession, frame: Frame) -> None:
        session.received_frames += 1
        link = session.broker_links.get(frame[0])
        if link is None or not link.receives:
            return
        first = link.partial or frame
        if frame[4]:
            session.received.discard(first[1])
        elif link.partial is None:
            session.received.add(frame[1])
        link.partial = first if frame[5] and not frame[9] else None
        if link.partial is None:
            link.count = (link.count + 1) % SERIALS
            link.past_counts.add(link.count)

    def _note_disposition(self, session: WatchedSession, frame: Frame) -> None:
        """Note a new transaction, and free tags. The client's own disposition may cross this one, so the ids stay known."""
        if declared := fields_of(frame[4], DECLARED):
            self._transactions.add(declared[0])
        if frame[0] and frame[3]:
            count = distance(frame[1] if frame[2] is None else frame[2], frame[1]) + 1
            for index in range(min(count, len(session.sent))):
                if delivery := session.sent.get((frame[1] + index) % SERIALS):
                    link, tag = delivery
                    link.tags.discard(tag)


def _raised(limit: int, *, used: int, first: int, amount: int) -> int:
    """Return `limit`, or the end of a grant of `amount` from `first` if that is further ahead of `used`."""
    room = max(distance(limit, used), min(distance(first, used) + amount, SERIALS // 2 - 1))
    return (used + room) % SERIALS


class Wiretap:
    """Copies the bytes that each client engine reads and writes. The check comes afterwards, so that it changes no timing."""

    def __init__(self, monkeypatch: pytest.MonkeyPatch) -> None:
        self.allowed: set[str] = set()
        """The rules that the test breaks on purpose."""
        self._recordings: defaultdict[object, list[tuple[bool, bytes]]] = defaultdict(list)
        feed, sent = Engine.feed, Engine.sent

        def record_feed(engine: Engine, count: int) -> None:
            self._record(engine, is_written=False, data=engine.incoming[:count])
            feed(engine, count)

        def record_sent(engine: Engine, count: int) -> None:
            self._record(engine, is_written=True, data=(engine.pending() or b"")[:count])
            sent(engine, count)

        monkeypatch.setattr(Engine, "feed", record_feed)
        monkeypatch.setattr(Engine, "sent", record_sent)

    def _record(self, engine: Engine, *, is_written: bool, data: bytes | memoryview) -> None:
        if not engine.is_server:  # tests use a server engine as a broker that may break the rules
            self._recordings[engine].append((is_written, bytes(data)))

    def violations(self) -> list[Violation]:
        """Check the recorded connections, and return the violations that are not `allowed`."""
        found: list[Violation] = []
        for recording in list(self._recordings.values()):
            monitor = FrameMonitor()
            for is_written, data in list(recording):
                (monitor.client_wrote if is_written else monitor.client_read)(data)
            found += monitor.violations
        return [violation for violation in found if violation.rule not in self.allowed]
