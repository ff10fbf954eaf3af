"""The state machine of one AMQP connection: turns received bytes into events, and method calls into bytes to send.

The engine uses no socket, thread or clock, and works as client or server. The caller reads from the socket into `incoming`, calls
`feed`, handles `events`, and writes the result of `pending` to the socket. If the peer violates the protocol, the engine closes the
affected link, session or connection with an error condition. For the connection, it also raises EngineError.

The engine is not thread-safe. See AMQP 1.0 sections 2.2 to 2.4.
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
    Transfer,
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
"""A session's incoming window, in transfer frames.

Multiplied by the maximum frame size, it bounds the data in flight when credit is withdrawn (RA-9). It is large enough that, with
typical prefetch sizes, it is renewed before the peer uses it up.
"""
_SECURITY_LAYERS: Final = {2: "TLS", 3: "SASL"}


class Engine(AmqpEndpoint):
    """One side of an AMQP connection, without I/O.

    Args:
        idle_timeout: The seconds without data from the peer after which the connection fails. 0 disables the timeout.
        max_message: The size in bytes of the largest message to reassemble.
        is_server: Whether the peer may begin sessions and attach links.
        first_id: The initial transfer id, delivery id and delivery count.
    """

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
            round(idle_timeout * 500) or None,  # Advertise half the timeout, in milliseconds, as AMQP 1.0 section 2.4.5 recommends.
            offered_capabilities=offered,
            desired_capabilities=desired,
            properties=properties,
        )
        """The open performative that this side sends."""
        self.remote: Open | None = None
        """The peer's open performative, once it has arrived."""
        self.condition: Condition | None = None
        """The error condition in the peer's close frame, if any."""
        self.output: list[bytes] = []
        """The session frames to send, in order. They are held until the peer's open frame announces its limits."""
        self.fast_paths: dict[bytes, FastPath] = {}
        """The handlers that process runs of similar frames without decoding them, keyed by bytes 4 to 15 of the frame."""
        self._events: dict[EngineEvent, None] = {}
        self.pending_flows: dict[ReceivingLink, None] = {}
        """The links whose credit has changed. Each link sends one flow frame for all its changes, after the other queued frames.

        The broker therefore receives pending dispositions before it uses the new credit. A single flow frame also prevents a broker
        that miscounts credit from adding two grants together.
        """
        # The frames that are sent before `output`: the protocol header, the open frame, and the close frame with the frames that
        # precede it.
        self._connection_frames: list[bytes] = []
        self._sending: memoryview | None = None
        self._buffer = memoryview(bytearray(READ_BUFFER_SIZE))
        self._buffered = 0  # the number of unprocessed bytes at the start of the buffer
        self._header_received = self._header_sent = False
        self._sessions: dict[int, Session] = {}  # keyed by local channel
        self._remote_sessions: dict[int, Session] = {}  # keyed by remote channel
        self._ended_channels: set[int] = set()  # remote channels whose session the peer has ended
        self._last_channel = -1
        self._delivery_base_count = 0
        self._heartbeats = Heartbeats(idle_timeout)

    # -- operations that this side starts ---------------------------------------------------------------------------

    def open(self) -> None:
        """Send the protocol header and the open frame, unless they were already sent."""
        if self.advance_local(FrameRole.OPENS):
            self._send_header()
            body = encode_composite(self.local_open)
            if len(body) + 8 > MIN_MAX_FRAME_SIZE:  # The peer need not accept a larger frame yet, so drop the optional properties.
                body = encode_composite(self.local_open._replace(properties=None))
            self._connection_frames.append(frame(0, body))

    def _send_header(self) -> None:
        if not self._header_sent:
            self._header_sent = True
            self._connection_frames.append(HEADER)

    def close(self, condition: Condition | None = None) -> None:
        """Send the close frame after the frames that are already queued. Nothing is sent after it."""
        if self.advance_local(FrameRole.CLOSES):
            self._flush_flows()
            if self.remote_state is not FRESH:
                self._connection_frames += self.output
            self._connection_frames.append(frame(0, encode_composite(Close(condition))))
        self.output.clear()

    def session(self, *, window: int = INCOMING_WINDOW) -> Session:
        """Begin a session with an incoming window of `window` frames. Raises EngineError if all channels are in use."""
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
        """The number of sessions that the channel-max of both sides allows."""
        return 1 + min(self.local_open.channel_max, 0xFFFF if self.remote is None else self.remote.channel_max)

    @property
    def session_count(self) -> int:
        """The number of local channels in use, including those of sessions that the peer has not ended yet."""
        return len(self._sessions)

    @property
    def remote_max_frame(self) -> int:
        """The size in bytes of the largest frame that the peer accepts."""
        return MIN_MAX_FRAME_SIZE if self.remote is None else max(MIN_MAX_FRAME_SIZE, self.remote.max_frame_size)

    # -- methods that sessions call ---------------------------------------------------------------------------------

    def allocate_channel(self, session: Session) -> int:
        """Assign a free channel to `session`. Channels rotate, because some peers mishandle a channel that is reused at once."""
        limit = self.max_sessions
        if len(self._sessions) >= limit:
            raise EngineError(Condition(RESOURCE_LIMIT_EXCEEDED, f"the peer allows {limit} sessions per connection"))
        channel = self._last_channel = next_free_number(self._last_channel, self._sessions, limit)
        self._sessions[channel] = session
        return channel

    def free_channel(self, session: Session) -> None:
        """Free the channel of a session that both sides have ended."""
        if self._sessions.get(session.channel) is session:
            del self._sessions[session.channel]

    def next_delivery_base(self) -> int:
        """Return the base for a new session's delivery numbers, which makes them unique across the connection."""
        self._delivery_base_count += 1
        return self._delivery_base_count << 40

    def add_event(self, event_type: EventType, endpoint: AmqpEndpoint) -> None:
        """Queue an event for the next call of `events`, unless the same event is already queued."""
        self._events[EngineEvent(event_type, endpoint)] = None

    # -- input ------------------------------------------------------------------------------------------------------

    @property
    def has_events(self) -> bool:
        """Whether `events` would return any."""
        return bool(self._events)

    def events(self) -> list[EngineEvent]:
        """Return the events since the last call, in order."""
        if not self._events:
            return []
        events, self._events = self._events, {}
        return list(events)

    @property
    def incoming(self) -> memoryview:
        """The free part of the read buffer. Write received bytes here, then call `feed`."""
        return self._buffer[self._buffered :]

    def receive(self, data: bytes) -> None:
        """Copy `data`, which may have any length, into the read buffer and process it with `feed`."""
        offset = 0
        while offset < len(data):
            buffer = self.incoming
            count = min(len(buffer), len(data) - offset)
            buffer[:count] = data[offset : offset + count]
            self.feed(count)
            offset += count

    def feed(self, count: int) -> None:
        """Process the first `count` bytes of `incoming`.

        Raises EngineError if the peer violated the protocol. `pending` then returns a close frame with the reason.
        """
        self._heartbeats.data_received = True
        offset = 0
        end = self._buffered + count
        view = self._buffer
        fast_paths = self.fast_paths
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
        """Move an incomplete frame to the start of the buffer, and enlarge the buffer if the whole frame would not fit."""
        rest = end - offset
        old = self._buffer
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
        """Check the protocol header. Return the offset of the first frame, or 0 if the header is incomplete."""
        header = bytes(self._buffer[: min(end, 8)])
        if not HEADER.startswith(header):
            layer = _SECURITY_LAYERS.get(header[4]) if len(header) > 4 and header.startswith(b"AMQP") else None
            problem = f"asks for {layer}" if layer else f"begins with {header!r}"
            raise self.fail(FRAMING_ERROR, f"the peer {problem} instead of sending the AMQP 1.0 header")
        if end < 8:
            return 0
        self._header_received = True
        self._send_header()
        return 8

    def _read_frame(self, view: memoryview, offset: int, end: int) -> int:
        """Decode and process one frame. Return the offset after it, or `offset` if the frame is incomplete."""
        size: int
        size, data_offset, kind, channel = FRAME_HEADER.unpack_from(view, offset)
        body_start = data_offset * 4
        # Brokers exceed the limit when they repeat or quote a long name, so any frame but a transfer may fill the read buffer.
        if not 8 <= body_start <= size <= max(self.max_frame, READ_BUFFER_SIZE) or kind:
            raise self.fail(FRAMING_ERROR, f"a frame of {size} bytes and type {kind} whose body begins at {body_start}")
        if offset + size > end:
            return offset
        if body_start < size:  # a frame without a body is a heartbeat
            body = view[offset + body_start : offset + size]
            performative, payload_offset = decode_performative(body)
            if size > self.max_frame and isinstance(performative, Transfer):
                raise self.fail(FRAMING_ERROR, f"a transfer frame of {size} bytes")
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
                    return  # some peers send more frames for a session that they have ended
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
        """Close the connection with an error condition, and return the EngineError for the caller to raise."""
        condition = Condition(name, description)
        if self.local_state is OPEN:
            self.close(condition)
        return EngineError(condition)

    # -- output -----------------------------------------------------------------------------------------------------

    def _flush_flows(self) -> None:
        links, self.pending_flows = self.pending_flows, {}
        for link in links:
            link.send_credit()

    def pending(self) -> memoryview | None:
        """Return the bytes to send, or None if there are none. After writing, call `sent` with the number of bytes written."""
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
        """Record that the first `count` bytes from `pending` were written to the socket."""
        assert self._sending is not None
        self._heartbeats.data_sent = True
        rest = self._sending[count:]
        self._sending = rest if len(rest) else None

    def tick(self, now: float) -> float | None:
        """Send a heartbeat if one is due, and return the time of the next call, or None if no call is needed.

        `now` is in seconds on any monotonic clock. Raises EngineError if the idle timeout has expired.
        """
        timed_out, heartbeat_due, due = self._heartbeats.check(now)
        if timed_out:
            raise self.fail(RESOURCE_LIMIT_EXCEEDED, "local-idle-timeout expired")
        if heartbeat_due and not self.output:
            self.send_heartbeat()
        return due

    def send_heartbeat(self) -> None:
        """Send an empty frame, which resets the peer's idle timeout."""
        if self.local_state is OPEN:
            self.output.append(frame(0, b""))
