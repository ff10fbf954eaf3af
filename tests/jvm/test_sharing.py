"""What the outcome of a shared send leaves of its session. Without Java."""

from random import Random

import pytest

from jmsclient import Queue
from jmsclient.errors import TransactionRolledBackError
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
