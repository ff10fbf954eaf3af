"""A table applies to what it names, and `jmsclient config` and the log show each value that does not apply. OP-4."""

import json
from contextlib import closing
from unittest.mock import Mock

import pytest

from jmsclient import ConfigurationError, Queue, ReadAheadAllowed, Topic, TriggerOptions, Worker, connect
from jmsclient.cli import config as config_command
from jmsclient.cli.error_queues import ErrorQueues
from jmsclient.cli.main import main
from jmsclient.destination import parse_destination
from jmsclient.history import open_history
from jmsclient.jms.settings.destinations import DestinationSettings
from jmsclient.operations.console.service import create_service
from jmsclient.worker.trigger_tables import TriggerTables
from jmsclient.worker.worker import config_of
from tests.support.waiting import wait_until

PRICES = Queue("prices", read_ahead_allowed=True)


@pytest.fixture
def shown(monkeypatch, capsys):
    """Return a function that runs `jmsclient config`, and returns the trigger's rows by setting, and the warnings."""

    def shown(worker, *flags):
        monkeypatch.setattr(config_command, "load_worker", lambda *_: worker)
        assert main(["config", "app:worker", "--format", "json", *flags]) == 0
        output, warnings = capsys.readouterr()
        return {row["setting"]: row for row in map(json.loads, output.splitlines()) if row["trigger"]}, warnings

    return shown


def worker_on(destination, handler=lambda: None, **settings):
    worker = Worker()
    worker.trigger(destination, **settings)(handler)
    return worker


@pytest.mark.parametrize("source", ["file", "variable"])
@pytest.mark.parametrize(
    ("table", "code", "applies"),
    [
        ("queue://QM1/ORDERS", "queue://QM1/ORDERS", True),
        ("queue://QM1/ORDERS", "queue://QM1/ORDERS?readAheadAllowed=YES&CCSID=500", True),
        ("queue://QM1/ORDERS", "queue://QM2/ORDERS", False),
        ("queue://QM1/ORDERS", "ORDERS", False),
        ("queue://ORDERS", "ORDERS", True),
        ("queue://ORDERS", "queue://QM1/ORDERS", True),
        ("queue://ORDERS", "topic://ORDERS", False),
        ("queue://ORDERS", "ORDERS?jndi=true", False),
        ("queue:///ORDERS?readAheadAllowed=YES", "ORDERS?readAheadAllowed=YES", True),
        ("queue:///ORDERS?readAheadAllowed=YES", "ORDERS", False),
        ("topic://prices/tea", "topic://prices/tea", True),
        ("topic://prices/tea", "topic://stocks/tea", False),
        ("topic://tea", "topic://prices/tea", False),
        ("topic://tea", "topic://tea", True),
        ("queue*", "queue1", True),
        ("queue*", "payments", False),
        ("*queue*", "payments", False),
        ("t*", "topic:///news", False),
        ("*/*", "payments", False),
        ("*", "topic:///news", True),
        ("queue:///pay*", "payments", True),
        ("topic://*", "topic:///news", True),
        ("queue://QM1/*", "queue://QM1/ORDERS", False),
        ("queue://pay*", "payments", False),
    ],
)
def test_destination_table_applies_to_what_it_names(configure, source, table, code, applies):
    if source == "file":
        configure(f'destinations."{table}".prefetch = 7')
    else:
        name = table.translate(str.maketrans(":/?=", "____")).upper()
        configure(**{f"DESTINATIONS__{name}__PREFETCH": "7"})
    assert (DestinationSettings.read().prefetch(parse_destination(code)) == 7) == applies


@pytest.mark.parametrize(
    ("uri", "name", "route"),
    [
        ("queue://QM1/ORDERS", "TEST.ORDERS", "queue://QM1/TEST.ORDERS"),
        ("queue://QM1/ORDERS", "queue://QM2/TEST.ORDERS", "queue://QM2/TEST.ORDERS"),
        ("topic://prices/tea", "test/tea", "topic:///test/tea"),
    ],
)
def test_table_for_a_uri_renames_it(configure, uri, name, route):
    configure(f'destinations."{uri}".name = "{name}"')
    assert DestinationSettings.read().resolve(parse_destination(uri)).route == route


@pytest.mark.parametrize(
    ("table", "name", "applies"),
    [("queue://QM1/ORDERS", None, True), ("queue://QM1/ORDERS", "booking", False), ("queue*", None, True)],
)
def test_trigger_table_takes_the_uri_of_a_trigger_without_a_name(configure, table, name, applies):
    configure(f'triggers."{table}".timeout = 7')
    [definition] = definitions = config_of(worker_on("queue://QM1/ORDERS", name=name)).definitions.values()
    assert ("timeout" in TriggerTables().of(definition), not TriggerTables().unmatched(definitions)) == (applies, applies)


@pytest.mark.parametrize(
    ("ordered", "concurrent", "handlers"),
    [("ledger", "*", 1), ("led*", "*", 1), ("ledger", "ledger", 4), ("*", "ledger", 4)],
)
def test_precedence_decides_between_ordered_and_concurrency(configure, shown, ordered, concurrent, handlers):
    configure(f'triggers."{ordered}".ordered = true\ntriggers."{concurrent}".concurrency = 4')
    rows, _ = shown(worker := worker_on("ledger"))
    assert rows["concurrency"]["value"] == config_of(worker).declared()["queue:///ledger"]["concurrency"] == handlers


@pytest.mark.parametrize(
    ("tables", "settings", "size"),
    [
        ("destinations.prices.prefetch = 0", {}, 0),
        ("destinations.prices.prefetch = 0\ntriggers.prices.read_ahead_messages = 20", {}, 20),
        ("destinations.prices.prefetch = 0", {"prefetch": 1}, 1000),
        ("destinations.prices.prefetch = 0\ntriggers.prices.prefetch = 1", {}, 1000),
        ("destinations.prices.read_ahead_messages = 30\ntriggers.prices.read_ahead_messages = 20", {}, 20),
        ("destinations.prices.read_ahead_messages = 30", {"options": TriggerOptions(read_ahead_messages=25)}, 25),
        ("triggers.prices.read_ahead_messages = 20", {"options": TriggerOptions(read_ahead_messages=0)}, 0),
    ],
)
@pytest.mark.slow_except(2)
def test_size_of_read_ahead_follows_the_precedence(configure, shown, tables, settings, size):
    configure(tables)
    rows, _ = shown(worker := worker_on(PRICES, **settings))
    assert ("read ahead" in rows) == (size == 0)
    assert bool(config_command.overridden_by_code(worker)) == bool(settings)
    if "read_ahead_messages" in tables:
        assert rows["read_ahead_messages"]["value"] == size
    with worker:
        trigger = worker.triggers["prices"]
        assert trigger.read_ahead.status.name == ("YES" if size else "INHIBITED")
        assert trigger.declaration.buffers[PRICES].read_ahead_messages == size


def test_read_ahead_messages_is_the_constant_size_of_the_buffer(configure):
    configure()
    worker = worker_on(PRICES, lambda: wait_until(lambda: worker.stopping), options=TriggerOptions(read_ahead_messages=25))
    with connect() as connection:
        connection.create_session().create_producer("prices", persistent=False).send_many(["450"] * 100)
        with worker:
            wait_until(lambda: len(connection.administration.messages("prices")) == 75)
            worker.request_stop()


@pytest.mark.parametrize("size", [-1, True, "25"])
def test_invalid_read_ahead_messages_is_refused(size):
    with pytest.raises(ConfigurationError, match="read_ahead_messages"):
        TriggerOptions(read_ahead_messages=size)


def test_table_for_a_plain_name_keeps_the_codes_queue_manager(configure):
    configure('destinations.ORDERS.name = "queue://QM2/TEST.ORDERS"')
    assert DestinationSettings.read().resolve(parse_destination("queue://QM1/ORDERS")).route == "queue://QM1/TEST.ORDERS"


@pytest.mark.parametrize(("name", "searched"), [("FAILED", "FAILED"), (None, "DLQ or SHOP.DLQ")])
def test_commands_search_no_unrelated_error_queue(configure, name, searched):
    configure('destinations.DLQ.name = "SHOP.DLQ"\ntriggers.orders.error_destination = false')
    with connect() as connection:
        assert str(ErrorQueues(connection, name, None, "default")) == searched


def test_chain_of_names_through_a_uri_is_refused(configure):
    configure('destinations.orders.name = "queue://QM1/ORDERS"\ndestinations."queue://QM1/ORDERS".name = "TEST.ORDERS"')
    with pytest.raises(ConfigurationError, match="renamed again"):
        DestinationSettings.read().resolve(Queue("orders"))


def test_read_ahead_allowed_takes_a_bool():
    flags = [Topic("prices", read_ahead_allowed=flag).read_ahead_allowed for flag in (True, False)]
    assert flags == [ReadAheadAllowed.YES, ReadAheadAllowed.NO]


@pytest.mark.parametrize(("queue", "prefetch", "is_logged"), [(PRICES, 5, True), (PRICES, None, False), ("prices", 5, False)])
def test_log_says_that_read_ahead_ignores_prefetch(configure, caplog, queue, prefetch, is_logged):
    configure()
    with caplog.at_level("INFO", "jmsclient"), worker_on(queue, prefetch=prefetch):
        assert ("does not limit read ahead" in caplog.text) == is_logged


@pytest.mark.parametrize(
    ("flag", "settings", "warns"), [("all", {}, True), ("own", {}, False), ("all", {"history": "memory:"}, False)]
)
def test_history_flag_warns_if_it_replaces_a_tables_history(configure, shown, flag, settings, warns):
    configure('triggers.payments.history = "sqlite:own.db"')
    rows, warnings = shown(worker_on("payments", **settings), "--history", f"sqlite:{flag}.db")
    assert rows["history"]["value"] == settings.get("history", f"sqlite:{flag}.db")
    assert all(word in warnings for word in ("--history", "payments", "own.db", f"{flag}.db")) == warns


@pytest.mark.parametrize(
    ("own", "is_noted"),
    [
        ('history = "redis://:secret@localhost"', True),
        ('history = "sqlite:all.db"', False),
        ("history = false", False),
        ("x=1", True),
    ],
)
def test_in_doubt_list_names_an_unsearched_history(configure, capsys, own, is_noted):
    configure(f'history = "sqlite:all.db"\ntriggers.payments.{own}')
    open_history("sqlite:all.db").close()
    assert main(["in-doubt", "list", "--format", "json"]) == 0
    output, notes = capsys.readouterr()
    assert (output, "triggers.payments" in notes, "secret" in notes) == ("", is_noted, False)


@pytest.mark.parametrize(("own", "text"), [("false", "(false);"), ('"redis://:secret@localhost"', "(redis://:***@localhost)")])
def test_history_warning_hides_only_secrets(configure, shown, own, text):
    configure(f"triggers.payments.history = {own}")
    _, warnings = shown(worker_on("payments"), "--history", "sqlite:all.db")
    assert text in warnings


def test_renamed_error_destination_is_not_reported_as_ignored(configure):
    configure('destinations.DLQ.name = "SHOP.DLQ"\ntriggers.orders.error_destination = "DLQ"')
    assert not config_command.overridden_by_code(worker_on("orders"))
    assert config_command.overridden_by_code(worker_on("orders", error_destination="failed"))


@pytest.mark.parametrize(("forbidden", "code"), [("DLQ", 0), ("SHOP.DLQ", 1)])
@pytest.mark.parametrize("selection", [[], ["--queue", "DLQ"]])
def test_forbidden_default_queue_is_only_a_note_if_renamed(configure, monkeypatch, capsys, forbidden, code, selection):
    def peek(connection, queue, *_):
        if queue.name == forbidden:
            raise ConfigurationError("not authorized")
        return []

    configure('destinations.DLQ.name = "SHOP.DLQ"', URL="embedded:?store=shop.db")
    connect().close()
    monkeypatch.setattr("jmsclient.cli.dead_letters.visit_messages", peek)
    assert main(["dead-letters", "list", *selection]) == code
    assert f"{forbidden} was not searched" in capsys.readouterr().err


def test_renamed_default_dead_letter_queue_warns_and_both_queues_are_searched(configure, shown, capsys, caplog):
    configure('destinations.DLQ.name = "SHOP.DLQ"', URL="embedded:?store=shop.db")
    worker = worker_on("orders", lambda: 1 / 0)
    worker.trigger("refunds", error_destination="DLQ")(lambda: 1 / 0)
    _, warnings = shown(worker)
    with connect() as connection:
        ids = [connection.send(queue, "17") for queue in ("orders", "refunds")]
        with worker, closing(create_service(worker)) as console:
            wait_until(lambda: all(trigger.counters["dead_lettered"] for trigger in worker.triggers.values()))
            wait_until(lambda: all(id_ in json.dumps(console.messages.find("17", 0)) for id_ in ids))
    for text in (warnings, caplog.text):
        [warning] = [line for line in text.splitlines() if "does not move" in line]
        assert "'orders': destinations.DLQ.name" in warning
    for selection in ([], ["--queue", "DLQ"]):
        assert main(["dead-letters", "list", "--format", "json", *selection]) == 0
        listed = [(row["queue"], row["id"]) for row in map(json.loads, capsys.readouterr().out.splitlines())]
        assert sorted(listed) == list(zip(("queue:///DLQ", "queue:///SHOP.DLQ"), ids, strict=True))
    assert main(["dead-letters", "retry", *ids]) == 0


@pytest.mark.parametrize("command", [["retry"], ["drop"], ["drop", "--yes"]])
def test_emptying_a_renamed_dead_letter_queue_leaves_the_brokers_own(configure, monkeypatch, capsys, command):
    configure('destinations.DLQ.name = "SHOP.DLQ"', URL="embedded:?store=shop.db")
    monkeypatch.setattr("click.confirm", lambda *_, **__: True)
    worker = worker_on("orders", lambda: 1 / 0)
    worker.trigger("refunds", error_destination="DLQ")(lambda: 1 / 0)
    with connect() as connection, worker:
        order, refund = (connection.send(queue, "17") for queue in ("orders", "refunds"))
        wait_until(lambda: all(trigger.counters["dead_lettered"] for trigger in worker.triggers.values()))
    assert main(["dead-letters", *command, "--all", "--queue", "DLQ"]) == 0
    output, notes = capsys.readouterr()
    assert (order in output, refund in output, "DLQ is left unchanged" in notes) == (False, True, True)


def test_run_warns_that_the_history_flag_replaces_a_tables_history(configure, monkeypatch, caplog):
    configure('triggers.payments.history = "sqlite:own.db"')
    monkeypatch.setattr("jmsclient.cli.run.CommandLogging", Mock())
    monkeypatch.setattr("jmsclient.cli.run.load_worker", lambda *_: worker_on("payments"))
    monkeypatch.setattr("jmsclient.cli.run.run_with_signals", lambda _: 0)
    assert main(["run", "app:worker", "--history", "sqlite:all.db"]) == 0
    assert "replaces triggers.payments.history" in caplog.text
