"""`scan_pending` lists the stored messages that the other listings leave out."""

from jmsclient.history import Claim, Join


def test_open_joins_and_running_messages_are_pending(history):
    ids = [f"set-{number}" for number in range(105)]
    member = {"trigger": "t", "source": "activation", "token": "t", "place": "a", "member": "m", "envelope": b"tea"}
    history.exchange([*(Join(id=id_, needed=2, **member) for id_ in ids), Join(id="complete", needed=1, **member)])
    for id_ in ("parked", "decided", "running"):
        history.park("t", id_, token=id_, envelope=b"tea", reason="abandoned")
    for id_ in ("decided", "running"):
        history.decide("t", id_, "new", "ada")
    history.exchange([Claim(trigger="t", id="running", token="run", decided=True), Claim(trigger="t", id="plain", token="p")])
    assert sorted(message.id for message in history.scan_pending()) == sorted([*ids, "running"])
    assert list(history.scan_pending("other")) == []
