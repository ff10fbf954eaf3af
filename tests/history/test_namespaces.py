"""A shared history lists the namespaces and triggers that have entries."""

from uuid import uuid4

from jmsclient.history import open_history


def test_namespaces_are_listed_with_their_triggers(shared_url):
    prefix = uuid4().hex
    expected = {f"{prefix}-shop": {"queue:///orders", "billing", "a\\b 100%"}, f"{prefix}:café": {"or:queue:///a,topic://b"}}
    for namespace, triggers in expected.items():
        with open_history(shared_url, namespace=namespace) as history:
            for trigger in triggers:
                history.claim(trigger, "{1}:")
                history.claim(trigger, "2")
    with open_history(shared_url, namespace=f"{prefix}-unused") as history:
        assert {name: triggers for name, triggers in history.namespaces().items() if name.startswith(prefix)} == expected
