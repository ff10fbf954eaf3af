"""The server side of an attached client's receiver: forwards deliveries and tracks the unsettled deliveries.

The writer thread encodes the frames, so the broker waits for neither encoding nor the socket. A message that cannot be sent closes
the receiver instead of being redelivered forever. If the client refuses a message because its buffer is full, the server releases
that message and all later messages. It does so on the reader thread, so that no command for more messages can run in between.
"""

from __future__ import annotations

from collections.abc import Callable, Iterator, Sequence
from functools import partial

from jmsclient.errors import MessageFormatError
from jmsclient.message import envelope
from jmsclient.transport.contract import RELEASE, Arrival, Receiver
from jmsclient_embedded.attach.frames import encode
from jmsclient_embedded.attach.values import error_to_json
from jmsclient_embedded.attach.wire import Outgoing

BATCH_BYTES = 1024 * 1024
"""The maximum size of the messages in one frame. A larger message is sent alone."""
_TaggedDelivery = tuple[int, Arrival, bool]  # (tag, delivery, whether it was sent settled)


class ServerReceiver:
    """A `Sink` that forwards deliveries to an attached client.

    `next_tag` numbers the client's deliveries. `fail` is called if a message cannot be sent.
    """

    def __init__(
        self,
        number: int,
        put: Callable[[Outgoing], None],
        next_tag: Callable[[], int],
        fail: Callable[[ServerReceiver], None],
    ) -> None:
        self.number = number
        self.session_number = 0
        self.receiver: Receiver
        self.closed_by_client = False
        self.unsettled: dict[int, Arrival] = {}
        """The unsettled deliveries by tag.

        The delivering thread adds entries and the reader thread removes them. No lock is needed, because each access is a single
        dict operation.
        """
        self._last_tag = 0
        self._put = put
        self._next_tag = next_tag
        self._fail = fail
        self._failed = False

    # -- Sink methods ----------------------------------------------------------------------------------------------------

    def delivered(self, batch: list[Arrival]) -> None:
        tagged = [(self._next_tag(), arrival, arrival.settled) for arrival in batch]
        self.unsettled.update([(tag, arrival) for tag, arrival, settled in tagged if not settled])
        self._last_tag = tagged[-1][0]
        for part in _split_batch(tagged):
            self._put(partial(self._encode_frames, part))

    def closed(self, error: Exception | None) -> None:
        self._put(encode(self._push_header("closed", error=None if error is None else error_to_json(error))))

    def recall(self) -> None:
        self._put(encode(self._push_header("recall")))

    # -- calls from the client -------------------------------------------------------------------------------------------

    def refuse(self, first: int, received_count: int, deadline: float | None) -> tuple[int, int]:
        """Release the deliveries tagged `first` or later and withdraw the remaining demand, like `Receiver.refuse`.

        `received_count` is the number of those deliveries that the client has received.

        Returns:
            The amount of demand that was withdrawn, and the last tag that was released. The client must ignore deliveries up to
                that tag, which may still be in transit.
        """
        refused = self._take_from(first)
        withdrawn = self.receiver.refuse(refused) or 0
        self.receiver.drain(deadline)  # wait until no thread is inside `delivered`
        late_arrivals = self._take_from(first)
        self.receiver.settle(late_arrivals, RELEASE)
        return withdrawn + len(refused) + len(late_arrivals) - received_count, self._last_tag

    def _take_from(self, first_tag: int) -> list[Arrival]:
        return self.take([tag for tag in tuple(self.unsettled) if tag >= first_tag])

    def find(self, tags: Sequence[int]) -> list[Arrival]:
        """Return the unsettled deliveries that have these tags."""
        return [arrival for tag in tags if (arrival := self.unsettled.get(tag)) is not None]

    def take(self, tags: Sequence[int]) -> list[Arrival]:
        """Remove and return the unsettled deliveries that have these tags, so that the caller can settle them."""
        return [arrival for tag in tags if (arrival := self.unsettled.pop(tag, None)) is not None]

    # -- on the writer thread --------------------------------------------------------------------------------------------

    def _push_header(self, kind: str, **fields: object) -> dict[str, object]:
        return {"push": kind, "receiver": self.number, **fields}

    def _encode_frames(self, tagged: list[_TaggedDelivery]) -> bytes:
        unsettled = self.unsettled
        # Skip the deliveries that the client has refused in the meantime.
        tagged = [delivery for delivery in tagged if delivery[2] or delivery[0] in unsettled]
        if self._failed or not tagged:
            return b""
        try:
            return b"".join(
                encode(self._push_header("delivered", messages=headers), pieces) for headers, pieces in _encode_batches(tagged)
            )
        except MessageFormatError as error:  # the messages stay unsettled and are requeued when the session ends
            self._failed = True
            self._fail(self)
            return encode(self._push_header("closed", error=error_to_json(error)))


def _split_batch(tagged: list[_TaggedDelivery]) -> list[list[_TaggedDelivery]]:
    """Split a large batch into single messages, so that the writer can skip refused messages without encoding them."""
    if sum(arrival.size for _, arrival, _ in tagged) <= BATCH_BYTES:
        return [tagged]
    return [[delivery] for delivery in tagged]


def _encode_batches(tagged: list[_TaggedDelivery]) -> Iterator[tuple[list[object], list[bytes]]]:
    headers: list[object] = []
    pieces: list[bytes] = []
    size = 0
    for tag, arrival, settled in tagged:
        piece = envelope.encode(arrival.content)
        if pieces and size + len(piece) > BATCH_BYTES:
            yield headers, pieces
            headers = []
            pieces = []
            size = 0
        headers.append(_message_header(tag, arrival, settled))
        pieces.append(piece)
        size += len(piece)
    yield headers, pieces


def _message_header(tag: int, arrival: Arrival, settled: bool) -> list[object]:
    return [
        tag,
        arrival.delivery_count,
        arrival.count_derived,
        arrival.persistent,
        arrival.size,
        arrival.expires_at,
        settled,
    ]
