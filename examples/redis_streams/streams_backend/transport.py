"""Connects to `redis-streams://HOST:PORT`, and sends. Each queue is a stream whose key is the queue's address."""

import re
import time
from collections.abc import Sequence
from uuid import uuid4

from redis import AuthenticationError, Redis, RedisError, ResponseError
from redis.backoff import NoBackoff
from redis.retry import Retry

from jmsclient import (
    Capabilities,
    ConfigurationError,
    ConnectionLostError,
    Destination,
    RequestTimeoutError,
    SendError,
    Topic,
    UnsupportedFeatureError,
)
from jmsclient.message import PlainContent
from jmsclient.message.envelope import encode
from jmsclient.transport.contract import (
    Backend,
    Endpoint,
    Peer,
    Receipt,
    Receiver,
    ReceiverSpec,
    Sender,
    Sink,
    Transport,
    TransportListener,
    TransportSession,
)

from .connection import RedisConnection
from .receiver import StreamsReceiver

SOCKET_TIMEOUT = 5.0


class StreamsBackend(Backend):
    schemes = ("redis-streams",)

    def connect(self, endpoint: Endpoint, listener: TransportListener, *, deadline: float | None) -> Transport:
        address = re.fullmatch(r"//([\w.-]+)(?::(\d+))?/?", endpoint.address)
        if address is None or endpoint.parameters:
            raise ConfigurationError(f"{endpoint}: expected redis-streams://HOST:PORT, with no database or parameters")
        server, name = (address[1], int(address[2] or 6379)), f"streams-{uuid4().hex}"
        client = Redis(
            *server,
            username=endpoint.username,
            password=endpoint.password,
            client_name=name,
            socket_connect_timeout=SOCKET_TIMEOUT if deadline is None else max(deadline - time.monotonic(), 0.001),
            socket_timeout=SOCKET_TIMEOUT,
            retry=Retry(NoBackoff(), 0),  # a repeated command could send a message twice
        )
        try:
            client.ping()  # fails while Redis loads its data
            peer = Peer(product="Redis", version=client.info("server")["redis_version"], server=server)
            return StreamsTransport(RedisConnection(client, name, listener), peer)
        except RedisError as error:
            client.close()
            kind = ConfigurationError if isinstance(error, AuthenticationError) else ConnectionLostError
            raise kind(f"{endpoint}: {error}") from error


class StreamsTransport(Transport):
    capabilities = Capabilities(
        take_on_arrival=True,
        delivery_count="exact",
        count_after_loss="raised",
        release_without_count=True,
        close_returns_unsettled="at_close",
        reject="requeue",
        drain="yes",
    )

    def __init__(self, connection: RedisConnection, peer: Peer) -> None:
        self.connection, self.peer = connection, peer
        self._sessions: list[StreamsSession] = []

    def open_session(self, *, transacted: bool, deadline: float | None) -> TransportSession:
        self.connection.check()
        if transacted:
            raise UnsupportedFeatureError("redis-streams has no transactions")
        self._sessions.append(session := StreamsSession(self.connection))
        return session

    def close(self, deadline: float | None) -> None:
        try:
            for session in self._sessions:
                session.close(deadline)
        finally:
            self.connection.is_open = False


class StreamsSession(TransportSession):
    def __init__(self, connection: RedisConnection) -> None:
        self._connection = connection
        self._receivers: list[Receiver] = []

    def open_receiver(self, spec: ReceiverSpec, sink: Sink, deadline: float | None) -> Receiver:
        if spec.kind != "queue" or spec.selector or spec.pre_settled:
            raise UnsupportedFeatureError("redis-streams has no topics, browsers, selectors or at most once delivery")
        self._receivers.append(receiver := StreamsReceiver(self._connection, spec.destination.address, sink))
        self._connection.call(receiver.open, deadline)
        return receiver

    def open_sender(self, destination: Destination, deadline: float | None) -> Sender:
        self._connection.check()
        if isinstance(destination, Topic):
            raise UnsupportedFeatureError("redis-streams has no topics")
        return StreamsSender(self._connection, destination.address)

    def flush(self, deadline: float | None) -> None:
        self._connection.call(lambda: None, deadline)  # runs after the queued settlements

    def close(self, deadline: float | None) -> None:
        while self._receivers:
            self._receivers.pop().close(deadline)


class StreamsSender(Sender):
    def __init__(self, connection: RedisConnection, stream: str) -> None:
        self._connection, self._stream = connection, stream

    def send(
        self, messages: Sequence[PlainContent], *, room_deadline: float | None, confirm_timeout: float | None
    ) -> list[Receipt]:
        self._connection.check()  # nothing is written yet, so the core may repeat the send
        ids = [message.message_id or "" for message in messages]
        transaction = self._connection.client.pipeline()
        for message in messages:
            transaction.xadd(self._stream, {"envelope": encode(message)})

        def write() -> None:
            try:
                transaction.execute()
            except ResponseError as error:
                raise SendError(f"{self._stream}: Redis is full or read-only, or the key is not a stream", unsent=ids) from error

        try:
            self._connection.call(write, None if confirm_timeout is None else time.monotonic() + confirm_timeout)
        except (ConnectionLostError, RequestTimeoutError) as error:
            raise SendError(f"{self._stream}: {error}", in_doubt=ids) from error
        return [Receipt(message_id) for message_id in ids]
