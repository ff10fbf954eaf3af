"""The outbox behaviour beyond the published contract checks, on every kind of history."""

from uuid import uuid4

from jmsclient.history import open_history
from jmsclient.history.commands import CommandBatch, Complete, Outgoing
from jmsclient.testing.history_conformance.outbox_checks import QUEUE, complete, drain


def test_other_namespaces_are_listed_while_they_have_messages(shared_url):
    names = [f"{uuid4().hex} {{é}}:%" for _ in range(2)]
    with open_history(shared_url, namespace=names[0]) as ours, open_history(shared_url, namespace=names[1]) as theirs:
        complete(ours, "a", "")
        complete(theirs, "a", "")
        assert set(ours.outbox.other_namespaces()) & set(names) == {names[1]}
        drain(theirs.outbox)
        assert names[1] not in ours.outbox.other_namespaces()


def test_outgoing_messages_of_batched_completions_keep_their_order(history, monkeypatch):
    monkeypatch.setattr("jmsclient.history.sql.outbox.EXACT_COUNT", 10)
    bodies = [b" 1 \n\0\xff%d" % n for n in range(200)]
    messages = [Outgoing(QUEUE.destination, "", body) for body in bodies]
    like = Complete(trigger=QUEUE.trigger, id="", token="")
    group = CommandBatch(like, list("abc"), list("xyz"), outgoing=[messages[:1], [], messages[1:]])
    history.begin([group.part(0, 1), group.part(1, 3)]).replies()
    assert history.outbox.backlog(QUEUE.trigger)[0].waiting == 200
    assert drain(history.outbox) == bodies
    assert all(reply.done for reply in history.exchange(list(group.commands())))  # each entry has its own token
