"""A renamed trigger is refused while its old name has entries, until `jmsclient history accept-rename` accepts the rename."""

import os
import shlex
from pathlib import Path

import pytest

from jmsclient import ConfigurationError, Worker, connect
from jmsclient.cli.main import main
from jmsclient.history import Complete, open_history
from jmsclient.history.commands import Outgoing
from jmsclient.worker.worker import config_of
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


def worker_with(*names, source="orders", **settings):
    worker = Worker(name="shop", history=HISTORY)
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


@pytest.mark.parametrize(("old", "new"), [(None, "book"), ("book", None), ("book", "enter")])
def test_rename_is_refused_until_the_printed_command_accepts_it(history, old, new):
    handle_order(old)
    for _ in range(2):  # a refused start leaves no record that would let the next one pass
        with pytest.raises(ConfigurationError, match=f"Keep name={old or 'queue:///orders'!r}") as refusal:
            start(new)
    start(old)
    command = shlex.split(str(refusal.value).split("`")[1])
    assert main(command[command.index("history") :]) == 0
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
