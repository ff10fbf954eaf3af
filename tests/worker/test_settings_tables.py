"""Settings per destination and per trigger, from the settings file and the environment."""

import json
import sys
from pathlib import Path
from types import SimpleNamespace

import pytest

from jmsclient import (
    ConfigurationError,
    Delivery,
    Message,
    Queue,
    Retry,
    Session,
    Status,
    TransientError,
    TriggerOptions,
    Worker,
    connect,
)
from jmsclient.cli.main import main
from jmsclient.testing import Jms
from jmsclient.worker.trigger_tables import TriggerTables

pytestmark = pytest.mark.usefixtures("configure")


def worker_on(destination, **settings):
    worker = Worker()

    @worker.trigger(destination, **settings)
    def handle(body: str): ...

    return worker


PATTERNS = 'triggers."prices.*".prefetch = 3\ntriggers."*".prefetch = 2\n'
EXACT = 'triggers."prices.eu".prefetch = 4\n' + PATTERNS
VARIABLE = {"TRIGGERS__PRICES_EU__PREFETCH": "5"}


@pytest.mark.parametrize(
    ("text", "variables", "code", "key", "expected"),
    [
        ('destinations."prices.*".prefetch = 7', {}, {}, "prefetch", 7),
        (PATTERNS + 'destinations."prices.eu".prefetch = 7', {}, {}, "prefetch", 3),
        (EXACT, {}, {}, "prefetch", 4),
        (EXACT, VARIABLE, {}, "prefetch", 5),
        (EXACT, VARIABLE, {"prefetch": 6}, "prefetch", 6),
        (EXACT, VARIABLE, {"name": "other"}, "prefetch", 2),
        ('triggers."*".concurrency = 2', {"CONCURRENCY": "9"}, {}, "concurrency", 2),
        ('triggers."*".ordered = true', {"CONCURRENCY": "9"}, {}, "concurrency", 1),
        ('triggers."*".history = false', {"HISTORY": "memory:"}, {}, "history", None),
        ('triggers."*".subscription = false', {}, {}, "subscription", None),
        ('triggers."*".subscription = "billing"', {"TRIGGERS__PRICES_EU__SUBSCRIPTION": "false"}, {}, "subscription", None),
        ('triggers."*".retry = {times = 2, first = 5}', {"TRIGGERS__PRICES_EU__RETRY": "4"}, {}, "retry", Retry(4, first=5)),
        ('triggers."*".options.strict = true', {}, {}, "options", TriggerOptions(strict=True)),
        ('triggers."*".non_persistent = "BYPASS"', {}, {}, "non_persistent", "bypass"),
        ("", {"TRIGGERS__PRICES_EU__ON_ERROR": "Acknowledge"}, {}, "on_error", "acknowledge"),
        ('triggers."*".options.abandoned = "Retry"', {}, {}, "options", TriggerOptions(abandoned="retry")),
        ('triggers."*".order_by = "Customer"', {}, {}, "order_by", "Customer"),
        ('triggers."*".order_by = true', {}, {}, "order_by", True),
        ('triggers."*".error_destination = "bad"\ndestinations.bad.name = "BAD.1"', {}, {}, "error_destination", Queue("BAD.1")),
        ("", {"DESTINATIONS__PRICES_EU__READ_AHEAD_ALLOWED": "yes"}, {}, "destination", Queue("prices.eu", read_ahead_allowed=1)),
    ],
)
@pytest.mark.slow_except(5)
def test_most_specific_setting_takes_precedence(configure, text, variables, code, key, expected):
    configure(text, **variables)
    with worker_on("prices.eu", **code) as worker:
        (trigger,) = worker.triggers.values()
        assert getattr(trigger.declaration, key) == expected


@pytest.mark.parametrize(
    ("text", "error"),
    [
        ("destinations.q.readAheadAlowed = true", "did you mean readAheadAllowed"),
        ("triggers.other.timout = 1", "did you mean timeout"),
        ("trigger.q.timeout = 1", "did you mean triggers"),
        ("triggers.timeout = 1", "in a table"),
        ("destinations.prices.eu.prefetch = 1", "quote a name"),
        ("destinations.q.buffer_bytes = 0", "destinations.q.buffer_bytes in jmsclient.toml"),
        ("triggers.q.batch = 0", "set by triggers.q.batch in jmsclient.toml"),
        ("triggers.q.batch = true", "expected a whole number"),
        ("triggers.q.subscription = true", "expected the name of a subscription"),
        ("triggers.q.timeout = nan", "expected a number"),
        ("triggers.q.selector = []", "is a list"),
        ("triggers.q.on_error = 'drop'", "expected dead_letter or"),
        ("triggers.q.retry.first = 2", "also set retry.times"),
        ("destinations.'*'.name = 'x'", "a pattern cannot"),
        ("destinations.q.name = 'topic:///x'", "names a topic"),
        ("destinations.q.name = 'b'\ndestinations.b.name = 'c'", "renamed again"),
    ],
)
def test_invalid_tables_fail_at_the_start(configure, text, error):
    configure(text)
    with pytest.raises(ConfigurationError, match=error):
        worker_on("q").start()


@pytest.mark.parametrize("setting", ["ordered", "transacted", "outbox"])
def test_physical_names_apply_to_sends_and_keep_the_trigger_name(configure, setting):
    with connect() as unconfigured:
        configure(f"triggers.a.{setting} = true\n[destinations]\na.name = 'A.1'\nb.name = 'B.1'\nc.name = 'C.1'")
        worker = Worker(history="memory:")

        @worker.trigger("a")
        def forward(message: Message, delivery: Delivery):
            delivery.send("b", [message.destination.name, message.reply_to.name], reply_to="c")

        with worker, connect() as connection:
            connection.send("a", "1", reply_to="c")
            connection.create_session().create_producer("a").send_many([Message("2", reply_to="c")])
            for client, name in ((unconfigured, "B.1"), (connection, "b")):
                with client.create_session() as session:
                    message = session.create_consumer(name).receive(30)
                    assert (message.body, message.reply_to.name) == (["A.1", "C.1"], "C.1")
            assert list(worker.triggers) == ["queue:///a"]


def test_transacted_handlers_session_uses_physical_names(configure):
    configure("triggers.a.transacted = true\ndestinations.b.name = 'B.1'")
    worker = Worker()

    @worker.trigger("a")
    def forward(body: str, session: Session):
        session.create_producer("b").send(body)

    with worker, connect() as connection:
        connection.send("a", "1")
        assert connection.create_session().create_consumer("B.1").receive(30).body == "1"


@pytest.mark.parametrize(("destination", "window"), [("q", 17), ("topic:///q", 17), ("q?readAheadAllowed=NO", 5)])
def test_consumers_and_triggers_get_the_buffer_settings(configure, destination, window):
    configure("[destinations.q]\nname = 'Q.1'\nreadAheadAllowed = true\nread_ahead_messages = 17\nprefetch = 5")
    with connect() as connection, worker_on(destination, name="t") as worker:
        assert connection.create_session().create_consumer(destination)._core.intake.buffer.window == window
        assert worker.triggers["t"]._lanes[0]._intake.buffer.window == window


def test_fixture_applies_tables_but_ignores_physical_names_history_and_environment(configure):
    configure(
        "destinations.q.name = 'Q.1'\n[triggers.q]\nhistory = 'sqlite:real.db'\nid_from = 'body.id'\nretry = 1\nbatch = 5",
        TRIGGERS__Q__RETRY="0",
    )
    worker, attempts = Worker(), []

    @worker.trigger("q")
    def handle(deliveries: list[Delivery]):
        attempts.extend(delivery.attempt for delivery in deliveries)
        if attempts == [1]:
            raise TransientError("busy")

    with Jms() as jms:
        jms.run(worker)
        for _ in range(2):
            jms.send("q", {"id": 1})
            assert jms.dead_letters == []
    assert attempts == [1, 2]
    assert not Path("real.db").exists()


def test_config_shows_origins_and_overridden_values(configure, capsys):
    configure("triggers.ordrs.lease = 1\n[triggers.orders]\ntimeout = 5\nlease = 9\nhistory = 'redis://:SECRET@cache'")
    Path("with_tables.py").write_text(
        "from jmsclient import Worker\nworker = Worker(history=None)\n@worker.trigger('orders', timeout=2)\ndef f(body: str): ..."
    )
    main(["config", "with_tables:worker", "--format", "json"])
    output = capsys.readouterr()
    rows = {row["setting"]: row for row in map(json.loads, output.out.splitlines()) if row["trigger"]}
    assert (rows["lease"]["value"], rows["lease"]["from"]) == (9, "triggers.orders.lease in jmsclient.toml")
    assert rows["timeout"]["value"] == 2
    assert rows["timeout"]["overrides"] == [{"value": 5, "from": "triggers.orders.timeout in jmsclient.toml"}]
    assert rows["history"]["overrides"][0]["from"] == "triggers.orders.history in jmsclient.toml"
    assert "did you mean orders?" in output.err
    main(["config"])
    assert "SECRET" not in output.out + capsys.readouterr().out


def test_message_commands_use_the_physical_name(configure, capsys):
    configure("destinations.q.name = 'Q.1'", URL="embedded:?store=shop.db")
    main(["send", "q", "hello"])
    for command in (["browse", "Q.1"], ["browse", "q"], ["receive", "q", "--count", "1"]):
        assert main(command) == 0
        assert "hello" in capsys.readouterr().out


def test_dead_letter_commands_use_the_physical_name(configure, capsys):
    configure("[destinations]\nq.name = 'Q.1'\nbad.name = 'BAD.1'\nother.name = 'OTHER.1'", URL="embedded:?store=shop.db")
    worker = Worker()

    @worker.trigger("q", error_destination="bad")
    def handle(body: str):
        worker.request_stop()
        raise KeyError(body)

    main(["send", "q", "hello"])
    with worker:
        assert worker.wait(30)
    for origin in ("q", "Q.1"):
        assert main(["dead-letters", "list", "--queue", "bad", "--from", origin]) == 0
        assert "KeyError" in capsys.readouterr().out
    assert main(["dead-letters", "retry", "--queue", "bad", "--from", "q", "--to", "other", "--yes"]) == 0
    assert main(["browse", "OTHER.1"]) == 0
    assert "hello" in capsys.readouterr().out


PRICES_APP = "from jmsclient import Worker\nworker = Worker()\n@worker.trigger('prices')\ndef f(body: str): ..."


@pytest.mark.parametrize(
    ("trigger", "reason"),
    [
        ("lease = 9", 'add non_persistent="read_ahead"'),
        ("transacted = true", "transacted"),
        ("non_persistent = 'read_ahead'", None),
    ],
)
def test_config_shows_why_the_read_ahead_flag_has_no_effect(configure, capsys, trigger, reason):
    configure(f"history = 'memory:'\ndestinations.prices.readAheadAllowed = true\ntriggers.prices.{trigger}")
    Path("prices_app.py").write_text(PRICES_APP)
    main(["config", "prices_app:worker", "--format", "json"])
    rows = [row for row in map(json.loads, capsys.readouterr().out.splitlines()) if row["setting"] == "read ahead"]
    assert [(row["value"], reason in row["from"]) for row in rows] == ([("INHIBITED", True)] if reason else [])
    main(["config"])
    assert ("has no effect" in capsys.readouterr().err) == bool(reason)


def test_config_shows_that_a_read_ahead_trigger_lacks_the_flag(configure, capsys):
    configure("history = 'memory:'\ntriggers.prices.non_persistent = 'read_ahead'")
    Path("prices_app.py").write_text(PRICES_APP)
    main(["config", "prices_app:worker", "--format", "json"])
    [row] = [row for row in map(json.loads, capsys.readouterr().out.splitlines()) if row["setting"] == "read ahead"]
    assert "add ?readAheadAllowed=YES" in row["from"]


@pytest.mark.parametrize("key", ["triggers.a.read_ahead", "triggers.a.readAheadAllowed", "destinations.a.read_ahead"])
def test_unknown_read_ahead_setting_names_the_flag(configure, key):
    configure(f"{key} = true")
    with pytest.raises(ConfigurationError, match="readAheadAllowed=YES"):
        TriggerTables()


def was_booked(request):
    return Status.NEW


def test_resolver_is_imported_by_name(configure, monkeypatch):
    monkeypatch.setitem(sys.modules, "resolvers", SimpleNamespace(was_booked=was_booked))
    configure("history = 'memory:'\ntriggers.q.resolver = 'resolvers:was_booked'")
    with worker_on("q") as worker:
        assert worker.triggers["queue:///q"].declaration.resolver is was_booked


@pytest.mark.parametrize(
    ("name", "error"), [("f", "MODULE:FUNCTION"), ("os:nothing", "cannot be imported"), ("os:sep", "not a function")]
)
def test_bad_resolver_name_is_refused(configure, name, error):
    configure(f"triggers.q.resolver = '{name}'")
    with pytest.raises(ConfigurationError, match=f"triggers.q.resolver in jmsclient.toml: .*{error}"):
        worker_on("q").start()


ADOPTION = "client_id = 'billing-1'\n[triggers.'topic:///prices']\nsubscription = 'billing'\nadopt = 'unshared'\nselector = 'a = 1'"


def test_client_id_setting_adopts_a_subscription(configure):
    configure(ADOPTION)
    with connect() as connection, worker_on("topic:///prices"):
        assert [(each.name, each.client_id) for each in connection.administration.subscriptions()] == [("billing", "billing-1")]


def test_client_id_setting_applies_in_a_test(configure):
    configure(ADOPTION)
    with Jms() as jms:
        jms.run(worker_on("topic:///prices"))
        jms.send("topic:///prices", "450", properties={"a": 1})
        assert jms.dead_letters == []


def test_config_warns_before_a_java_client_adopts_a_subscription(configure, capsys):
    configure(ADOPTION, URL="artemis://127.0.0.1")
    Path("adopting_app.py").write_text(PRICES_APP.replace("'prices'", "'topic:///prices'"))
    main(["config", "adopting_app:worker"])
    assert "the selector 'a = 1'" in capsys.readouterr().err
