"""`PipelinedSend`: how the batches of `send_many` overlap and how their errors are merged, without a broker (IF-30)."""

from __future__ import annotations

from collections.abc import Sequence

import pytest

from jmsclient.errors import ConnectionLostError, IllegalStateError, JmsClientError, ResourceAllocationError, SendError
from jmsclient.jms.sending.outgoing import MessageIds
from jmsclient.jms.sending.pipelined_send import PipelinedSend
from jmsclient.jms.sending.send_progress import SendProgress
from jmsclient.message import MessageKind, PlainContent
from jmsclient.transport.contract import Begun, Receipt


class FakeBatch(Begun):
    """A batch in flight that succeeds or fails with a preset error."""

    def __init__(self, ids: Sequence[str], error: JmsClientError | None, size: int) -> None:
        self.ids = ids
        self.size = size
        self.error = error
        self.known = False
        self.stopped = False

    @property
    def failed(self) -> bool:
        return self.known and self.error is not None

    def finish(self, *, room_deadline: float | None, confirm_timeout: float | None) -> list[Receipt]:
        if self.error is not None:
            raise self.error
        return [Receipt(message_id) for message_id in self.ids]

    def stop(self) -> None:
        self.stopped = True


class FakeSender:
    """Sends batches of two messages (`a1 a2`, `b1 b2`, …). `errors` maps the letter of a batch to its error."""

    def __init__(self, **errors: JmsClientError) -> None:
        self.errors = errors
        self.batches: dict[str, FakeBatch] = {}
        self.sent: list[str] = []
        self.max_in_flight = 1000
        self.progress = SendProgress(None, MessageIds(), transacted=False)
        self.pipeline = PipelinedSend(send=self._send, begin=self._begin, finish=self._finish, confirm=self.progress.confirm)

    def send(self, letter: str) -> list[str]:
        contents = [
            PlainContent(kind=MessageKind.TEXT, body="x", message_id=f"{letter}{number}", destination="q") for number in (1, 2)
        ]
        self.progress.pending.append(contents)
        with self.progress:
            self.pipeline.send(contents)
        return self.progress.confirmed.copy()

    def finish(self) -> list[str]:
        self.pipeline.finish()
        return self.progress.confirmed

    def _begin(self, part: Sequence[PlainContent], in_flight: int) -> Begun | None:
        ids = [str(content.message_id) for content in part]
        letter = ids[0][0]
        error = self.errors.get(letter)
        if isinstance(error, IllegalStateError):
            raise error
        if in_flight + 10 > self.max_in_flight:
            return None
        batch = self.batches[letter] = FakeBatch(ids, error, 10)
        return batch

    def _finish(self, part: Begun) -> Sequence[Receipt]:
        return part.finish(room_deadline=None, confirm_timeout=None)

    def _send(self, part: Sequence[PlainContent]) -> Sequence[Receipt]:
        self.sent += [str(content.message_id) for content in part]
        return [Receipt(str(content.message_id)) for content in part]


def outcomes(error: SendError) -> tuple[tuple[str, ...], tuple[str, ...], tuple[str, ...]]:
    return error.confirmed, error.in_doubt, error.unsent


def test_each_send_confirms_the_previous_batch() -> None:
    sender = FakeSender()
    assert [sender.send(letter) for letter in "abc"] == [[], ["a1", "a2"], ["a1", "a2", "b1", "b2"]]
    assert sender.finish()[4:] == ["c1", "c2"]
    assert len(sender.finish()) == 6


def test_batch_over_in_flight_limit_is_sent_synchronously() -> None:
    sender = FakeSender()
    sender.max_in_flight = 15
    assert [sender.send(letter) for letter in "ab"] == [[], ["a1", "a2", "b1", "b2"]]
    assert sender.sent == ["b1", "b2"]


def test_batch_after_failed_batch_is_stopped_and_reported() -> None:
    cause = ConnectionLostError("gone")
    failed = SendError("refused", confirmed=["a1"], unsent=["a2"])
    failed.__cause__ = cause
    sender = FakeSender(a=failed)
    sender.send("a")
    with pytest.raises(SendError, match="refused") as caught:
        sender.send("b")
    assert outcomes(caught.value) == (("a1", "b1", "b2"), (), ("a2",))
    assert caught.value.__cause__ is cause
    assert sender.batches["b"].stopped
    assert sender.finish() == [], "nothing is under way any more"


def test_errors_of_two_failed_batches_are_merged() -> None:
    sender = FakeSender(a=SendError("late", in_doubt=["a1", "a2"]), b=SendError("later", confirmed=["b1"], unsent=["b2"]))
    sender.send("a")
    with pytest.raises(SendError, match="late") as caught:
        sender.send("b")
    assert outcomes(caught.value) == (("b1",), ("a1", "a2"), ("b2",))


def test_original_error_is_raised_if_nothing_was_sent() -> None:
    sender = FakeSender(a=ResourceAllocationError("no room"), b=ResourceAllocationError("none either"))
    sender.send("a")
    with pytest.raises(ResourceAllocationError, match="no room"):
        sender.send("b")


def test_error_lists_later_batch_that_was_confirmed() -> None:
    sender = FakeSender(a=ResourceAllocationError("no room"))
    sender.send("a")
    with pytest.raises(SendError, match="no room") as caught:
        sender.send("b")
    assert outcomes(caught.value) == (("b1", "b2"), (), ("a1", "a2"))


def test_no_batch_starts_after_a_known_failure() -> None:
    sender = FakeSender(a=SendError("refused", unsent=["a1", "a2"]))
    sender.send("a")
    sender.batches["a"].known = True
    with pytest.raises(SendError) as caught:
        sender.send("b")
    assert outcomes(caught.value) == ((), (), ("a1", "a2", "b1", "b2"))
    assert "b" not in sender.batches


def test_batch_in_transit_can_be_finished_after_the_next_could_not_start() -> None:
    sender = FakeSender(b=IllegalStateError("closed"))
    sender.send("a")
    with pytest.raises(IllegalStateError):
        sender.send("b")
    assert sender.finish() == ["a1", "a2"]


def test_error_covers_earlier_batches_and_leaves_the_backends_error_unchanged() -> None:
    sender = FakeSender(b=(shared := ConnectionLostError("gone")), c=shared)
    sender.send("a")
    sender.send("b")
    with pytest.raises(ConnectionLostError) as caught:
        sender.send("c")
    assert outcomes(caught.value) == (("a1", "a2"), (), ("b1", "b2", "c1", "c2"))
    assert outcomes(shared) == ((), (), ())


def test_stop_cancels_the_in_flight_batch() -> None:
    sender = FakeSender()
    sender.send("a")
    sender.pipeline.stop()
    assert sender.batches["a"].stopped
    assert sender.finish() == []
