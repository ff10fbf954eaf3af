"""One connection: bytes in, events out; frames told, bytes to send.

The engine knows no socket, thread or clock, and serves either side. Whoever drives it writes what the socket has to `incoming`,
calls `feed`, asks for `events`, and sends what `pending` has. A peer that breaks the rules is told so, and ends what it broke: a
link, a session, or the connection by an EngineError. One thread at a time may use an engine. Source: AMQP 1.0 sections 2.2 to 2.4.
"""

from __future__ import annotations

from typing import Final

from jmsclient.errors import MessageFormatError
from jmsclient_amqp.engine.errors import (
    DECODE_ERROR,
    FRAMING_ERROR,
    NOT_ALLOWED,
    RESOURCE_LIMIT_EXCEEDED,
    Condition,
    EngineError,
)
from jmsclient_amqp.engine.events import EngineEvent, EventType
from jmsclient_amqp.engine.frames import FRAME_HEADER, HEADER, MIN_MAX_FRAME_SIZE, FastPath, frame
from jmsclient_amqp.engine.heartbeats import Heartbeats
from jmsclient_amqp.engine.performatives import (
    Begin,
    Close,
    End,
    Open,
    Performative,
    Symbols,
    Value,
    decode_performative,
    encode_composite,
)
from jmsclient_amqp.engine.receiving import ReceivingLink
from jmsclient_amqp.engine.serial import next_free_number
from jmsclient_amqp.engine.session import Session
from jmsclient_amqp.engine.states import FRESH, OPEN, AmqpEndpoint, FrameRole, Verdict

READ_BUFFER_SIZE: Final = 1 << 18
INCOMING_WINDOW: Final = 2048
"""How many frames a peer may send of a session before it hears from us: times the largest frame, what is on its way at most when
credit is taken back (RA-9). Enough that with the usual windows of messages it is always renewed before it is used up."""
_LAYERS: Final = {2: "TLS", 3: "SASL"}


class Engine(AmqpEndpoint):
    """See the module. `idle_timeout` seconds without a byte of the peer's end the connection (0: never); `max_message` is the
    largest message that is put together, in bytes; `serves` lets the peer begin sessions and attach links of its own; `first_id` is
    where transfers and deliveries are counted from."""

    def __init__(
        self,
        *,
        container: str,
        hostname: str | None = None,
        idle_timeout: float = 0.0,
        max_frame: int = 65536,
        max_message: int = 1 << 27,
        channel_max: int = 0xFFFF,
        handle_max: int = 0xFFFF,
        offered: Symbols = (),
        desired: Symbols = (),
        properties: Value = None,
        is_server: bool = False,
        first_id: int = 0,
    ) -> None:
        self.max_frame = max(max_frame, MIN_MAX_FRAME_SIZE)
        self.max_message = max_message
        self.handle_max = handle_max
        self.is_server = is_server
        self.first_id = first_id
        self.local_open = Open(
            container,
            hostname,
            self.max_frame,
            channel_max,
            round(idle_timeout * 500) or None,  # half of it: the peer is to be heard twice in that time (2.4.5)
            offered_capabilities=offered,
            desired_capabilities=desired,
            properties=properties,
        )
        """What we say of ourselves."""
        self.remote: Open | None = None
        """What the peer says of itself."""
        self.condition: Condition | None = None
        """Why the peer closed, where it said so."""
        self.output: list[bytes] = []
        """Frames of sessions that are to be sent, in order. They wait until the peer has opened: only then its limits are known."""
        self.fast_paths: dict[bytes, FastPath] = {}
        """Who takes runs of frames that begin so: links and sessions that had such a frame."""
        self._events: dict[EngineEvent, None] = {}
        self.pending_flows: dict[ReceivingLink, None] = {}
        """Links whose credit has changed. The peer is told once for all that changed, and after everything else: so a broker has
        the outcomes before it sends more, and one that counts badly has no two demands to add up."""
        self._connection_frames: list[
            bytes
        ] = []  # goes out before that: the header, open, and close with all that was to be sent before it
        self._sending: memoryview | None = None
        self._buffer = memoryview(bytearray(READ_BUFFER_SIZE))
        self._buffered = 0  # up to here it holds what is not processed
        self._header_received = self._header_sent = False
        self._sessions: dict[int, Session] = {}  # by our channel
        self._remote_sessions: dict[int, Session] = {}  # by the peer's
        self._ended_channels: set[int] = set()  # channels of the peer's whose session it has ended
        self._last_channel = -1
        self._epoch = 0
        self._heartbeats = Heartbeats(idle_timeout)

    # -- what we say ------------------------------------------------------------------------------------------------

    def open(self) -> None:
        """Say hello, or answer the peer's."""
        if self.advance_local(FrameRole.OPENS):
            self._send_header()
            body = encode_composite(self.local_open)
            if len(body) + 8 > MIN_MAX_FRAME_SIZE:  # a peer need not take more yet, and nobody needs these
                body = encode_composite(self.local_open._replace(properties=None))
            self._connection_frames.append(frame(0, body))

    def _send_header(self) -> None:
        if not self._header_sent:
            self._header_sent = True
            self._connection_frames.append(HEADER)

    def close(self, condition: Condition | None = None) -> None:
        """Say goodbye; what was to be sent before goes out before, and nothing after."""
        if self.advance_local(FrameRole.CLOSES):
            self._flush_flows()
            if self.remote_state is not FRESH:
                self._connection_frames += self.output
            self._connection_frames.append(frame(0, encode_composite(Close(condition))))
        self.output.clear()

    def session(self, *, window: int = INCOMING_WINDOW) -> Session:
        """Begin one. `window`: frames that the peer may send before it hears from us. Raises EngineError where the peer allows
        no more."""
        self._flush_flows()
        session = Session(self, window)
        session.begin()
        return session

    @property
    def offered(self) -> frozenset[str]:
        """The capabilities that the peer offers."""
        offered = () if self.remote is None else self.remote.offered_capabilities
        return frozenset(capability for capability in offered if isinstance(capability, str))

    @property
    def max_sessions(self) -> int:
        """How many the peer lets a connection have."""
        return 1 + min(self.local_open.channel_max, 0xFFFF if self.remote is None else self.remote.channel_max)

    @property
    def session_count(self) -> int:
        """How many sessions of ours there are, also such as the peer has yet to end."""
        return len(self._sessions)

    @property
    def remote_max_frame(self) -> int:
        """Bytes of a frame that the peer takes."""
        return MIN_MAX_FRAME_SIZE if self.remote is None else max(MIN_MAX_FRAME_SIZE, self.remote.max_frame_size)

    # -- for sessions -----------------------------------------------------------------------------------------------

    def allocate_channel(self, session: Session) -> int:
        """A free channel, not the one that was freed last: some peers still think of that one's session."""
        limit = self.max_sessions
        if len(self._sessions) >= limit:
            raise EngineError(Condition(RESOURCE_LIMIT_EXCEEDED, f"the peer allows {limit} sessions per connection"))
        channel = self._last_channel = next_free_number(self._last_channel, self._sessions, limit)
        self._sessions[channel] = session
        return channel

    def free_channel(self, session: Session) -> None:
        """Both sides have ended a session: its channel is free."""
        if self._sessions.get(session.channel) is session:
            del self._sessions[session.channel]

    def next_epoch(self) -> int:
        """The number from which on a new session counts deliveries, so that no two deliveries of a connection have the same."""
        self._epoch += 1
        return self._epoch << 40

    def add_event(self, event_type: EventType, endpoint: AmqpEndpoint) -> None:
        """Have `events` say so."""
        self._events[EngineEvent(event_type, endpoint)] = None

    # -- what comes -------------------------------------------------------------------------------------------------

    def events(self) -> list[EngineEvent]:
        """What has happened since the last call, in order."""
        if not self._events:
            return []
        events, self._events = self._events, {}
        return list(events)

    @property
    def incoming(self) -> memoryview:
        """Where the socket's next bytes go before `feed`."""
        return self._buffer[self._buffered :]

    def receive(self, data: bytes) -> None:
        """Process these bytes, however many. As `feed`, for whoever has them already."""
        offset = 0
        while offset < len(data):
            buffer = self.incoming
            count = min(len(buffer), len(data) - offset)
            buffer[:count] = data[offset : offset + count]
            self.feed(count)
            offset += count

    def feed(self, count: int) -> None:
        """Process the first `count` bytes of `incoming`. Raises EngineError where the connection is over; the peer is told why by
        what `pending` has then."""
        self._heartbeats.data_received = True
        offset, end, view, fast_paths = 0, self._buffered + count, self._buffer, self.fast_paths
        self._buffered = 0
        try:
            if not self._header_received:
                offset = self._read_header(end)
            while end - offset >= 8:
                fast_path = fast_paths.get(bytes(view[offset + 4 : offset + 16]))
                next_offset = offset if fast_path is None else fast_path(view, offset, end)
                if next_offset == offset:
                    next_offset = self._read_frame(view, offset, end)
                    if next_offset == offset:
                        break
                offset = next_offset
        except MessageFormatError as error:
            raise self.fail(DECODE_ERROR, str(error)) from error
        self._keep_partial_frame(offset, end)

    def _keep_partial_frame(self, offset: int, end: int) -> None:
        """The beginning of a frame goes to the front, and has room for the rest of it."""
        rest, old = end - offset, self._buffer
        if (
            rest >= 4
            and self._header_received
            and len(old) < (size := int.from_bytes(old[offset : offset + 4], "big")) <= self.max_frame
        ):
            self._buffer = memoryview(bytearray(size + READ_BUFFER_SIZE))
        if rest and (offset or self._buffer is not old):
            self._buffer[:rest] = old[offset:end].tobytes()
        self._buffered = rest

    def _read_header(self, end: int) -> int:
        """The eight bytes before all frames; where the frames begin."""
        header = bytes(self._buffer[: min(end, 8)])
        if not HEADER.startswith(header):
            layer = _LAYERS.get(header[4]) if len(header) > 4 and header.startswith(b"AMQP") else None
            problem = f"asks for {layer}" if layer else f"begins with {header!r}"
            raise self.fail(FRAMING_ERROR, f"the peer {problem} instead of sending the AMQP 1.0 header")
        if end < 8:
            return 0
        self._header_received = True
        self._send_header()
        return 8

    def _read_frame(self, view: memoryview, offset: int, end: int) -> int:
        """Process one frame of any kind; where it ends, or where it begins if it is not all there."""
        size: int
        size, data_offset, kind, channel = FRAME_HEADER.unpack_from(view, offset)
        body_start = data_offset * 4
        if not 8 <= body_start <= size <= self.max_frame or kind:
            raise self.fail(FRAMING_ERROR, f"a frame of {size} bytes and type {kind} whose body begins at {body_start}")
        if offset + size > end:
            return offset
        if body_start < size:  # else it is a heartbeat
            body = view[offset + body_start : offset + size]
            performative, payload_offset = decode_performative(body)
            self._dispatch(channel, performative, body, payload_offset)
        return int(offset + size)

    def _dispatch(self, channel: int, performative: Performative, body: memoryview, payload_offset: int) -> None:
        kind = performative.__class__
        verdict = self.advance_remote(FrameRole.OPENS if kind is Open else FrameRole.CLOSES if kind is Close else FrameRole.WITHIN)
        if verdict is Verdict.DISCARD:
            return
        if verdict is Verdict.ILLEGAL:
            raise self.fail(
                NOT_ALLOWED, f"{kind.__name__.lower()} while the connection is {self.remote_state.name.lower()} on that side"
            )
        if isinstance(performative, Open):
            self.remote = performative
            self._heartbeats.interval = (performative.idle_time_out or 0) / 2000
            self.add_event(EventType.OPENED, self)
        elif isinstance(performative, Close):
            self.condition = performative.error
            self.open()
            self.close()
            self.add_event(EventType.CLOSED, self)
        elif isinstance(performative, Begin):
            self._on_begin(channel, performative)
        else:
            session = self._remote_sessions.get(channel)
            if session is None:
                if channel in self._ended_channels:
                    return  # some peers have more to say of a session that they have ended
                raise self.fail(FRAMING_ERROR, f"{kind.__name__.lower()} on channel {channel}, which has no session")
            session.on_frame(performative, body, payload_offset)
            if isinstance(performative, End):
                del self._remote_sessions[channel]
                self._ended_channels.add(channel)

    def _on_begin(self, channel: int, begin: Begin) -> None:
        if channel in self._remote_sessions or channel > self.local_open.channel_max:
            raise self.fail(FRAMING_ERROR, f"begin on channel {channel}, which is in use or beyond channel-max")
        if begin.remote_channel is not None:
            session = self._sessions.get(begin.remote_channel)
            if session is None or session.remote_state is not FRESH:
                raise self.fail(NOT_ALLOWED, f"begin refers to channel {begin.remote_channel}, which has no pending begin")
        elif self.is_server:
            session = Session(self, INCOMING_WINDOW)
        else:
            raise self.fail(NOT_ALLOWED, "unexpected begin: only the client may begin sessions")
        self._ended_channels.discard(channel)
        self._remote_sessions[channel] = session
        session.on_begin(channel, begin)

    def fail(self, name: str, description: str) -> EngineError:
        """Tell the peer what it did wrong; the error for whoever drives the engine."""
        condition = Condition(name, description)
        if self.local_state is OPEN:
            self.close(condition)
        return EngineError(condition)

    # -- what goes --------------------------------------------------------------------------------------------------

    def _flush_flows(self) -> None:
        links, self.pending_flows = self.pending_flows, {}
        for link in links:
            link.send_credit()

    def pending(self) -> memoryview | None:
        """Bytes to send; call `sent` with how many were."""
        if self._sending is None:
            if self.pending_flows:
                self._flush_flows()
            chunks = self._connection_frames
            if self.output and self.local_state is OPEN and self.remote_state is not FRESH:
                chunks, self.output = [*chunks, *self.output] if chunks else self.output, []
            if not chunks:
                return None
            self._connection_frames = []
            self._sending = memoryview(chunks[0] if len(chunks) == 1 else b"".join(chunks))
        return self._sending

    def sent(self, count: int) -> None:
        """The first `count` bytes of `pending` are on their way."""
        assert self._sending is not None
        self._heartbeats.data_sent = True
        rest = self._sending[count:]
        self._sending = rest if len(rest) else None

    def tick(self, now: float) -> float | None:
        """Heartbeats: have one sent if it is due, and fail where the peer's is overdue. `now` is in seconds of any clock that only
        rises; when to call again. Raises EngineError."""
        timed_out, heartbeat_due, due = self._heartbeats.check(now)
        if timed_out:
            raise self.fail(RESOURCE_LIMIT_EXCEEDED, "local-idle-timeout expired")
        if heartbeat_due and not self.output:
            self.send_heartbeat()
        return due

    def send_heartbeat(self) -> None:
        """Send an empty frame: a sign of life."""
        if self.local_state is OPEN:
            self.output.append(frame(0, b""))
