"""A commit that is refused for a known `_AMQ_DUPL_ID` or an oversized send fails only its own message, and only once."""

from contextlib import suppress
from dataclasses import replace
from types import NoneType
from unittest.mock import Mock
from uuid import uuid4

import pytest

from jmsclient import Message, MessageTooLargeError, TransactionRolledBackError, Worker
from jmsclient.message import MessageKind, PlainContent
from jmsclient.testing import ScriptedBackend
from jmsclient.testing.scripted.backend import DEFAULT_CAPABILITIES
from jmsclient.transport.sender import DuplicateIdError
from jmsclient.trigger.policies import duplicates
from jmsclient.trigger.state.refused_commits import is_committing, refusal_of, watching_commit
from tests.support.waiting import wait_until

pytestmark = pytest.mark.rule("TR-37")
QUEUE = "queue:///in"


def redelivery(id_, body):
    content = PlainContent(kind=MessageKind.TEXT, body=body, message_id=id_, destination=QUEUE)
    return Mock(id=id_, arrival=Mock(content=content, delivery_count=2))


def test_refusal_concerns_only_that_message_of_that_trigger_and_only_once():
    trigger, item = uuid4().hex, redelivery("a", "tea")
    with pytest.raises(DuplicateIdError), watching_commit(trigger, item):
        raise DuplicateIdError("a known id")
    others = [("other", item), (trigger, redelivery("b", "tea")), (trigger, redelivery("a", "rum"))]
    assert not any(refusal_of(*other) for other in others)
    assert [bool(refusal_of(trigger, item, forget=True)) for _ in range(2)] == [True, False]


def test_first_delivery_does_not_wait_for_the_commit_of_its_copy():
    first = redelivery("a", "tea")
    first.arrival.delivery_count = 1
    with watching_commit("trigger", redelivery("a", "tea")):
        assert [is_committing("trigger", item) for item in (first, redelivery("a", "tea"))] == [False, True]


@pytest.mark.parametrize("delayed_release", [False, True], ids=["in the client", "at the broker"])
def test_redelivery_that_overtakes_the_refusal_waits_for_it(monkeypatch, delayed_release):
    def overtake(trigger, item):
        """Classify the redelivery during another lane's commit, which is then refused."""
        monkeypatch.undo()
        items.append((trigger, item))
        with suppress(DuplicateIdError), watching_commit(trigger, Mock(id=item.id, arrival=item.arrival)):
            result = is_committing(trigger, item)
            raise DuplicateIdError("a known id")
        return result

    ran, items = [], []
    monkeypatch.setattr(duplicates, "is_committing", overtake)
    with ScriptedBackend(replace(DEFAULT_CAPABILITIES, delayed_release=delayed_release)) as backend:
        worker = Worker(backend.url)

        @worker.trigger(QUEUE, transacted=True, concurrency=2, on_error="acknowledge")
        def book(body: str) -> None:
            ran.append(body)

        with worker:
            backend.deliver(QUEUE, Message("known"), delivery_count=2)
            wait_until(lambda: worker.triggers[QUEUE].counters["failed"] == 1)
    assert (ran, refusal_of(*items[0])) == ([], None)


@pytest.mark.parametrize(("cause", "kind"), [(MessageTooLargeError("2 MB"), MessageTooLargeError), (OSError("reset"), NoneType)])
def test_rollback_fails_the_redelivery_only_if_a_send_was_too_large(cause, kind):
    trigger, item = uuid4().hex, redelivery("a", "tea")
    with pytest.raises(TransactionRolledBackError), watching_commit(trigger, item):
        raise TransactionRolledBackError("refused") from cause
    first_delivery = Mock(id="a", parked=None, arrival=Mock(content=item.arrival.content, delivery_count=1))
    assert refusal_of(trigger, first_delivery) is None
    assert type(refusal_of(trigger, item, forget=True)) is kind


def test_redelivery_does_not_wait_for_the_commit_of_another_trigger_or_body():
    with watching_commit("trigger", redelivery("a", "tea")):
        assert not is_committing("other", redelivery("a", "tea"))
        assert not is_committing("trigger", redelivery("a", "rum"))
