"""A renamed trigger is refused while its old name has entries, until `jmsclient history accept-rename` accepts the rename."""

import os
import shlex
import sqlite3
from pathlib import Path

import fakeredis
import pytest

from jmsclient import ConfigurationError, Worker, connect
from jmsclient.cli.main import main
from jmsclient.history import Complete, RedisHistory, SqlHistory, open_history
from jmsclient.history.commands import Outgoing
from jmsclient.worker.trigger_renames import accept_rename
from jmsclient.worker.worker import config_of
from tests.support.environment import needs_lua
from tests.support.waiting import wait_until

pytestmark = pytest.mark.rule("TR-33")
HISTORY = "sqlite:history.db"
ACCEPT = ["history", "accept-rename", "--history", HISTORY, "--namespace", "shop", "--trigger"]


@pytest.fixture
def history(configure):
    with open_history(HISTORY, namespace="shop") as history:
        yield history


def ignore() -> None:
    pass


def worker_with(*names, source="orders", namespace="shop", store=HISTORY, **settings):
    worker = Worker(name=namespace, history=store)
    for name in names:
        worker.trigger(source, **({"name": name} if name else {}), **settings)(ignore)
    return worker


def start(*names, **settings):
    with worker_with(*names, **settings):
        pass


def handle_order(name, source="orders", **settings):
    with connect(os.environ["JMSCLIENT_URL"]) as connection, worker_with(name, source=source, **settings) as worker:
        connection.send(source, "17")
        [trigger] = worker.triggers.values()
        wait_until(lambda: trigger.counters["completed"])


def run_advice(refusal):
    command = shlex.split(str(refusal).split("`")[1])
    return main(command[command.index("history") :])


@pytest.mark.parametrize(("old", "new"), [(None, "book"), ("book", None), ("book", "enter")])
def test_rename_is_refused_until_the_printed_command_accepts_it(history, old, new):
    handle_order(old)
    for _ in range(2):  # a refused start leaves no record that would let the next one pass
        with pytest.raises(ConfigurationError, match=f"Keep name={old or 'queue:///orders'!r}") as refusal:
            start(new)
    start(old)
    assert run_advice(refusal.value) == 0
    handle_order(new)
    with pytest.raises(ConfigurationError, match="Keep name="):  # the return is a rename too
        start(old)


@pytest.mark.parametrize("subscription", ["billing", None])
def test_renamed_trigger_of_a_topic_is_refused(history, subscription):
    handle_order("book", source="topic:///orders", subscription=subscription)
    with pytest.raises(ConfigurationError, match="Keep name='book'"):
        start("enter", source="topic:///orders", subscription=subscription)


def test_first_name_is_refused_after_a_release_without_records(history):
    history.complete("queue:///orders", "17", token="a")
    with pytest.raises(ConfigurationError, match="Keep name='queue:///orders'"):
        start("book")
    history.complete("book", "18", token="b")  # that release has already run the new name
    start("book")


def test_two_names_that_a_release_without_records_has_run_both_keep_starting(history):
    """Workers on separate brokers may have a trigger each for a queue of the same name."""
    for site in ("north", "south"):
        history.complete(site, "17", token="a")
    for site in ("north", "south", "north", "south"):
        start(site)
    with pytest.raises(ConfigurationError, match="give this worker its own name"):
        start("west")


@pytest.mark.parametrize(
    ("names", "settings"), [(["book", "enter"], {}), (["enter"], {"selector": "a = 1"}), (["enter"], {"source": "payments"})]
)
def test_other_trigger_is_no_rename(history, names, settings):
    handle_order("book")
    start(*names, **settings)


def test_trigger_of_another_process_of_the_worker_is_no_rename(history):
    handle_order("book")
    worker = worker_with("book", "enter")
    config_of(worker).run_only({"enter": "enabled"}, lambda request: None)
    with worker:
        assert list(worker.triggers) == ["enter"]


def test_old_name_without_entries_is_not_kept(history):
    start("book")
    handle_order("enter")
    with pytest.raises(ConfigurationError, match="Keep name='enter'"):
        start("book")


def test_accepting_is_refused_while_messages_are_parked(history, capsys):
    history.park("book", "17", token="a", envelope=b"x", reason="abandoned")
    assert main([*ACCEPT, "book"]) != 0
    history.decide("book", "17", "new", "operator")
    assert main([*ACCEPT, "book"]) != 0
    assert capsys.readouterr().err.count("still has parked messages") == 2


def test_unsent_messages_outlast_the_entries_and_prevent_the_rename(history, capsys):
    start("book")
    history.exchange([Complete(trigger="book", id="17", token="a", history_ttl=0.001, outgoing=[Outgoing("queue:///a", "", b"x")])])
    wait_until(lambda: not history.triggers_with_entries(["book"]))
    with pytest.raises(ConfigurationError, match="Keep name='book'"):
        start("enter")
    assert main([*ACCEPT, "book"]) != 0
    assert "still has unsent messages" in capsys.readouterr().err


def test_accepting_refuses_an_unknown_name(history, capsys):
    assert main([*ACCEPT, "typo"]) != 0
    assert "does not know trigger 'typo'" in capsys.readouterr().err


def test_accepting_finds_a_default_name_that_has_a_record_and_no_entries(history):
    start(None)
    assert main([*ACCEPT, "orders"]) == 0


@needs_lua
@pytest.mark.parametrize("old", [{"namespace": "shop"}, {"namespace": "default"}])
def test_old_name_with_a_record_is_refused_if_the_search_for_its_entries_did_not_finish(configure, monkeypatch, old):
    server = fakeredis.FakeServer()

    def start_in(name, namespace, **settings):
        with RedisHistory(fakeredis.FakeRedis(server=server), namespace=namespace, may_forget=True) as store:
            start(name, namespace=namespace, store=store, **settings)

    start_in("book", **old)
    with monkeypatch.context() as large_store:
        large_store.setattr("jmsclient.history.redis.store.ENTRY_SEARCH_SECONDS", 0.0)
        with pytest.raises(ConfigurationError, match="accept-rename --trigger book"):
            start_in("enter", "shop")
        start_in("pay", "shop", source="payments")  # its default name has no record
    start_in("enter", "shop")


@pytest.mark.parametrize(
    ("old", "new", "settings"),
    [(None, None, {}), ("book", "enter", {}), (None, None, {"source": "topic:///orders", "subscription": "billing"})],
)
def test_first_name_of_a_worker_is_refused_until_the_printed_command_accepts_it(history, old, new, settings):
    handle_order(old, namespace=None, **settings)
    for _ in range(2):
        with pytest.raises(ConfigurationError, match="in the namespace 'default'") as refusal:
            start(new, **settings)
    assert run_advice(refusal.value) == 0
    start(new, **settings)
    start(old, namespace=None, **settings)  # it may be another service
    start(new, **settings)


def test_first_name_of_a_worker_is_refused_in_a_database_after_a_release_without_records(configure):
    def database(namespace):
        return SqlHistory(lambda: sqlite3.connect("shop.db", check_same_thread=False), namespace=namespace)

    with database("default") as unnamed, database("shop") as named:
        unnamed.complete("queue:///orders", "17", token="a")
        with pytest.raises(ConfigurationError, match="in the namespace 'default'"):
            start(None, store=named)
        accept_rename(unnamed, "queue:///orders")
        start(None, store=named)


@pytest.mark.parametrize(
    ("old", "new"),
    [
        ({}, {"source": "payments"}),
        ({"selector": "a IS NULL"}, {"selector": "a = 1"}),
        ({"source": "topic:///orders", "subscription": None}, {"source": "topic:///orders", "subscription": None}),
        ({"source": "topic:///orders", "subscription": "billing"}, {"source": "topic:///orders", "subscription": "audit"}),
    ],
)
def test_named_worker_starts_beside_an_unnamed_one_that_gets_other_messages(history, old, new):
    handle_order("book", namespace=None, **old)
    start("book", **new)


def test_named_worker_starts_beside_an_unnamed_one_on_another_broker(history, monkeypatch):
    for region, namespace in (("north", None), ("south", "shop")):
        monkeypatch.setenv("JMSCLIENT_URL", f"embedded:{region}")
        handle_order(None, namespace=namespace)


@pytest.mark.parametrize("namespace", ["shop", "default"])
@pytest.mark.parametrize("left", ["parked", "unsent"])
def test_accepting_a_first_name_is_refused_while_the_old_namespace_has_messages(history, capsys, namespace, left):
    start("book", namespace=None)
    with open_history(HISTORY) as unnamed:
        if left == "parked":
            unnamed.park("book", "17", token="a", envelope=b"x", reason="abandoned")
        else:
            outgoing = [Outgoing("queue:///a", "", b"x")]
            unnamed.exchange([Complete(trigger="book", id="17", token="a", history_ttl=0.001, outgoing=outgoing)])
            wait_until(lambda: not unnamed.triggers_with_entries(["book"]))
    assert main([*ACCEPT, "book", "--namespace", namespace]) != 0
    assert f"still has {left} messages" in capsys.readouterr().err
    with pytest.raises(ConfigurationError, match="in the namespace 'default'"):
        start("book")


def test_queue_of_the_same_name_on_another_broker_is_no_rename(history, monkeypatch):
    for region in ("north", "south", "north"):
        monkeypatch.setenv("JMSCLIENT_URL", f"embedded:{region}")
        handle_order(region)
    with pytest.raises(ConfigurationError, match="Keep name='north'"):
        start("west")


def test_rename_is_refused_on_each_broker_that_the_old_name_has_used(history, monkeypatch):
    for region in ("north", "south"):
        monkeypatch.setenv("JMSCLIENT_URL", f"embedded:{region}")
        handle_order("book")
    for url in ("embedded:north", "embedded:south", "embedded:"):  # the last has no known address
        monkeypatch.setenv("JMSCLIENT_URL", url)
        with pytest.raises(ConfigurationError, match="Keep name='book'"):
            start("enter")


def test_config_reports_the_rename_in_a_sqlite_history(history, capsys, monkeypatch):
    monkeypatch.setenv("JMSCLIENT_URL", "embedded:north")
    handle_order("book")
    Path("renamed_shop.py").write_text(
        f"from jmsclient import Worker\nworker = Worker(name='shop', history={HISTORY!r})\n"
        "worker.trigger('orders', name='enter')(lambda: None)\n"
    )
    assert main(["config", "renamed_shop:worker"]) != 0
    assert "Keep name='book'" in capsys.readouterr().err
    monkeypatch.setenv("JMSCLIENT_URL", "embedded:south")
    assert main(["config", "renamed_shop:worker"]) == 0
