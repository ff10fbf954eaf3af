"""When the wait for message groups ends."""

from types import SimpleNamespace

import pytest

from jmsclient_jvm.receivers.group_wait import GROUP_TIMEOUT, GroupWait

RUNNING, FINISHED = object(), object()


@pytest.mark.parametrize("progress", [0, 1])
@pytest.mark.parametrize(
    ("has_batches", "running", "overdue", "may_stall"),
    [
        (False, [], None, False),
        (True, [], None, True),
        (True, [RUNNING], None, False),
        (False, [RUNNING], RUNNING, True),
        (False, [RUNNING], FINISHED, False),
    ],
)
def test_only_a_partial_batch_or_an_overdue_message_ends_a_stalled_wait(has_batches, running, overdue, may_stall, progress):
    buffer = SimpleNamespace(queue=[object()], checked_out={id(each): each for each in running}, finished=0)
    wait = GroupWait(buffer, 0, GROUP_TIMEOUT, has_batches=has_batches, overdue=overdue)
    assert not wait.is_over(0.4)
    buffer.finished += progress
    assert wait.is_over(0.6) == (may_stall and not progress)
