"""What the outcome of a shared send leaves of its session. Without Java."""

from random import Random

import pytest

from jmsclient import Queue
from jmsclient.errors import TransactionRolledBackError
from jmsclient_jvm.sending.producer import MAX_CONFIRMED_PER_CALL, MAX_OVERLAPPED_PER_CALL
from jmsclient_jvm.sending.sharing import JvmSharedSend, TaskState
from tests.support.fake_jms_sends import OUT, FakeBroker, JavaError, line
from tests.support.timeline import Timeline


@pytest.mark.parametrize("state", [TaskState.SEND_FAILED, TaskState.COMMIT_FAILED], ids=lambda state: state.name)
def test_no_other_send_shares_the_session_of_a_failed_send_before_its_rollback(monkeypatch, state):
    """The other send's commit would include the failed send's messages, which are then sent again."""
    with Timeline(Random(1)) as timeline:
        session = FakeBroker(monkeypatch, timeline, "classic").session()
        failing, other = senders = [session.open_sender(queue, None) for queue in (OUT, Queue("other"))]
        for sender in senders:
            sender.send([line("opens the producer")], room_deadline=None, confirm_timeout=4.0)
        assert other._producer.can_share
        send = JvmSharedSend(failing, failing._producer, [])
        send.record(state, [], JavaError(TransactionRolledBackError("backed out")))
        assert not other._producer.can_share
        timeline.run_until(lambda: other._producer.can_share)


def test_calls_stay_bounded_after_fast_overlapped_sends(monkeypatch):
    """A full queue holds a call's messages at the broker, and a long shared call would look blocked."""
    with Timeline(Random(1)) as timeline:
        sender = FakeBroker(monkeypatch, timeline, "classic").session().open_sender(OUT, None)
        lines = [line(str(number)) for number in range(MAX_CONFIRMED_PER_CALL + 1)]
        sender.send(lines, room_deadline=None, confirm_timeout=4.0)
        producer = sender._producer
        producer._confirmed_per_call = producer._next_call_size(MAX_OVERLAPPED_PER_CALL, 0.001)
        assert producer._confirmed_per_call == MAX_OVERLAPPED_PER_CALL
        assert (producer.fits_one_call(lines[1:]), producer.fits_one_call(lines)) == (True, False)
