"""A durable store of a third party must list its decided messages, or no decision would ever run (TR-34)."""

import pytest

from jmsclient.history import DocumentHistory

REQUIRED = dict.fromkeys(DocumentHistory.__abstractmethods__, lambda *_: None)


def test_durable_store_without_decided_cannot_be_created():
    with pytest.raises(TypeError, match=r"abstract method '?decided"):
        type("Store", (DocumentHistory,), REQUIRED | {"durable": True})()


def test_store_that_becomes_durable_later_refuses_to_list_decisions():
    store = type("Store", (DocumentHistory,), REQUIRED)()
    assert store.decided() == []
    store.durable = True
    with pytest.raises(NotImplementedError, match="must implement decided"):
        store.decided()
