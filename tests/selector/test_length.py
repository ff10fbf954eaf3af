"""The length limit applies to new selectors, but not to stored ones."""

from functools import partial

import pytest

import jmsclient
from jmsclient.selector.compiled import MAX_LENGTH, compile_selector

LONGEST = "a = 1".ljust(MAX_LENGTH)


def test_one_character_over_the_limit_is_refused():
    assert compile_selector(LONGEST).identifiers == {"a"}
    with pytest.raises(jmsclient.InvalidSelectorError, match="65537 characters, and the limit is 65536"):
        compile_selector(LONGEST + " ")


def test_subscription_stored_before_the_limit_keeps_its_messages(tmp_path, monkeypatch):
    url, topic = f"embedded:?store={tmp_path}/store.db", "topic://news"
    with monkeypatch.context() as patch, jmsclient.connect(url, client_id="shop") as connection:
        for module in ("jmsclient.jms.receiving.consumer_factory", "jmsclient_embedded.local.receiver"):
            patch.setattr(f"{module}.compile_selector", partial(compile_selector, max_length=None))
        session = connection.create_session()
        session.create_durable_consumer(topic, "all", selector=LONGEST + "OR b").close()
        session.create_producer(topic).send("kept", properties={"a": 1})
    with jmsclient.connect(url) as connection:
        connection.administration.create_queue("rescued")
        connection.administration.pause_consumption(topic)
        connection.administration.move(topic, "rescued")
        assert connection.create_session().create_consumer("rescued").receive(5).text == "kept"
