"""A command with an empty result reports the limits of its search. Commands accept the application's short trigger names."""

import shlex

import pytest

from jmsclient import Worker, connect
from jmsclient.cli.main import main
from jmsclient.history import open_history
from jmsclient.history.names import match_trigger
from jmsclient.message import MessageKind, PlainContent
from jmsclient.message.dead_letter import TRIGGER
from jmsclient.message.envelope import encode
from jmsclient.options import WorkerOptions
from jmsclient.trigger.sending.dead_letters import ORIGINAL_DESTINATION

URL = "embedded:?store=store.db"


@pytest.fixture
def cli(tmp_path, monkeypatch, capsys):
    monkeypatch.chdir(tmp_path)
    monkeypatch.setenv("JMSCLIENT_HISTORY", "sqlite:history.db")
    (tmp_path / "empty.jsonl").touch()
    with open_history("sqlite:history.db", namespace="shop") as history:
        history.complete("queue:///orders", "order-1", token="a")
        envelope = encode(PlainContent(kind=MessageKind.TEXT, body="tea"))
        history.park("queue:///orders", "order-2", token="b", envelope=envelope, reason="abandoned")
    return lambda line: (main(line.split()), *capsys.readouterr())


@pytest.mark.parametrize(
    ("line", "code", "hint"),
    [
        ("in-doubt list", 0, "'shop'"),
        ("in-doubt list --decided --format json", 0, "'shop'"),
        ("in-doubt show order-2", 1, "'shop'"),
        ("in-doubt decide order-2 --new", 1, "'shop'"),
        ("history show order-1 --trigger orders", 1, "'shop'"),
        ("history forget order-1 --trigger orders", 1, "'shop'"),
        ("history stats", 0, "'shop'"),
        ("trace order-1", 1, "'shop'"),
        ("in-doubt list --namespace shop --trigger odrers", 0, "'orders'"),
        ("history show order-1 --namespace shop --trigger odrers", 1, "'orders'"),
        ("history check empty.jsonl", 0, "nothing was checked"),
    ],
)
def test_empty_result_reports_the_limits_of_the_search(cli, line, code, hint):
    returned, out, err = cli(line)
    assert returned == code
    assert hint in err
    assert "it is New" not in out + err


@pytest.mark.parametrize(
    ("line", "expected"),
    [
        ("in-doubt list --trigger orders", "order-2"),
        ("in-doubt show order-2 --trigger orders", "tea"),
        ("in-doubt decide order-2 --new --trigger orders", "order-2: new"),
        ("history show order-1 --trigger orders", "completed"),
        ("history forget order-1 --trigger orders", "forgotten"),
        ("trace order-1", "completed"),
    ],
)
def test_commands_use_the_namespace_setting_and_short_trigger_names(cli, monkeypatch, line, expected):
    monkeypatch.setenv("JMSCLIENT_NAMESPACE", "shop")
    code, out, err = cli(line)
    assert (code, err) == (0, "")
    assert expected in out


@pytest.mark.parametrize(
    ("line", "hint"),
    [
        ("browse odrers", "odrers was not found"),
        ("destinations stuck odrers", "odrers"),
        ("dead-letters list", "name it with --queue"),
        ("dead-letters list --history sqlite:history.db --namespace shop", "check that 'shop' is its namespace"),
        ("dead-letters list --queue fialed", "fialed was not found"),
        ("dead-letters list --queue failed --limit 1", "stopped at message 1"),
        ("dead-letters retry --queue failed --all --assume-ours --namespace shop", "has entries only in press"),
    ],
)
@pytest.mark.slow_except(2)
def test_broker_commands_report_an_incomplete_search(cli, line, hint):
    with open_history("sqlite:history.db", namespace="press") as history:
        history.complete("news", "1", token="a")
    with connect(URL) as connection:
        properties = {TRIGGER: "news", ORIGINAL_DESTINATION: "topic://news"}
        connection.create_session().create_producer("failed").send("tea", properties=properties)
    assert hint in cli(f"{line} --url {URL}")[2]
    assert "tea" in cli(f"browse failed --url {URL}")[1]


@pytest.mark.parametrize(("name", "namespace"), [(None, "shop"), ("press", "press")])
def test_worker_uses_the_namespace_setting_and_short_trigger_names(cli, monkeypatch, name, namespace):
    worker = Worker(URL, name=name, options=WorkerOptions(control="control.sock"))
    monkeypatch.setenv("JMSCLIENT_NAMESPACE", "shop")

    @worker.trigger("orders")
    def handle(body: str): ...

    with worker:
        assert worker.triggers["queue:///orders"].declaration.history.namespace == namespace
        assert cli("triggers suspend orders --control control.sock")[1].startswith("orders is")


@pytest.mark.parametrize(
    ("name", "expected"),
    [("a", "a"), ("b", "queue:///b"), ("and:a,b", "and:queue:///a,queue:///b"), ("c", "c"), ("no://such", "no://such"), ("", "")],
)
def test_exact_trigger_name_takes_precedence(name, expected):
    assert match_trigger(name, {"a", "queue:///a", "queue:///b", "and:queue:///a,queue:///b"}) == expected


@pytest.mark.slow
def test_suggested_command_repeats_the_flags_and_runs(jmsclient):
    url = "embedded:?store=shop.db"
    assert jmsclient("send", "orders", "tea", "--url", url).returncode == 0
    suggestion = jmsclient("browse", "ordres", "--url", url).stderr.partition("see: jmsclient ")[2]
    assert "orders" in jmsclient(*shlex.split(suggestion)).stdout
