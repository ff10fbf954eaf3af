"""On bad input, a command prints one line with the bad value and a remedy, exits with code 2, and writes no file."""

from __future__ import annotations

from typing import TYPE_CHECKING

import pytest

from jmsclient.cli.main import main

if TYPE_CHECKING:
    from tests.support.cli import CommandLine

STORE = "embedded:?store=shop.db"
WORKER = """
from jmsclient import Worker
worker = Worker({url!r}, history={history!r})
plain = {{}}

@worker.trigger({destination!r})
def book(body: str) -> None:
    pass
"""


def assert_usage_error(result: object, *expected: str) -> None:
    code, out, err = result.returncode, result.stdout, result.stderr  # type: ignore[attr-defined]
    assert code == 2, out + err
    assert out == ""
    assert err.startswith("jmsclient: ")
    assert err.count("\n") == 1, err
    for text in expected:
        assert text in err


@pytest.mark.parametrize(
    ("arguments", "expected"),
    [
        pytest.param(["nothing"], ["'nothing'", "--help"], id="no such command"),
        pytest.param(["send", "orders", "x", "--cuont", "3"], ["--cuont", "--count"], id="unknown flag"),
        pytest.param(["send", "orders", "x"], ["--url", "JMSCLIENT_URL"], id="no url"),
        pytest.param(["send", "orders", "x", "--url", "embedded:"], ["'embedded:'", "store"], id="embedded without a store"),
        pytest.param(["send", "orders", "x", "--url", "embedded:shop"], ["'embedded:shop'", "store"], id="named, without a store"),
        pytest.param(["send", "orders", "x", "--url", "nats://h:1"], ["'nats'", "embedded"], id="unknown scheme"),
        pytest.param(["send", "orders", "x", "--url", "jvm:u:secret@h"], ["jvm"], id="backend that is not there"),
        pytest.param(["send", "orders", "x", "--url", "shop.db"], ["embedded:"], id="no scheme"),
        pytest.param(
            ["send", "queue:orders", "x", "--url", STORE], ["'queue:orders'", "queue:///NAME"], id="malformed destination"
        ),
        pytest.param(
            ["send", "queue:///orders?readahead=YES", "x", "--url", STORE],
            ["'readahead'", "readAheadAllowed"],
            id="unknown property",
        ),
        pytest.param(
            ["send", "queue:///orders?readAheadAllowed=MAYBE", "x", "--url", STORE],
            ["MAYBE", "AS_DEST"],
            id="bad property value in URI",
            marks=pytest.mark.rule("RA-2"),
        ),
        pytest.param(
            ["send", "orders", "x", "--url", STORE, "--time-to-live", "-1"],
            ["'-1'", "seconds"],
            id="negative time",
            marks=pytest.mark.rule("IF-1"),
        ),
        pytest.param(
            ["send", "orders", "x", "--url", STORE, "--time-to-live", "nan"],
            ["'nan'", "seconds"],
            id="NaN time",
            marks=pytest.mark.rule("IF-1"),
        ),
        pytest.param(
            ["send", "orders", "x", "--url", STORE, "--delivery-delay", "soon"],
            ["'soon'", "seconds"],
            id="non-numeric time",
            marks=pytest.mark.rule("IF-1"),
        ),
        pytest.param(["send", "orders", "x", "--url", STORE, "--property", "uuid"], ["'uuid'", "NAME=VALUE"], id="property"),
        pytest.param(["send", "orders", "x", "--url", STORE, "--property", "n:int=x"], ["'n:int=x'", "int"], id="property value"),
        pytest.param(
            ["send", "orders", "x", "--url", STORE, "--property", "JMSType=1"], ["'JMSType'", "reserved"], id="property name"
        ),
        pytest.param(["send", "orders", "x", "--url", STORE, "--priority", "10"], ["10", "0<=x<=9"], id="priority"),
        pytest.param(["send", "orders", "[1]", "--url", STORE, "--kind", "map"], ["list", "object"], id="map that is none"),
        pytest.param(["send", "orders", "{", "--url", STORE, "--kind", "map"], ["JSON"], id="no JSON"),
        pytest.param(["in-doubt", "list"], ["--history"], id="no history"),
        pytest.param(["in-doubt", "list", "--history", "mongo://x"], ["mongo"], id="history of an unknown kind"),
        pytest.param(["in-doubt", "list", "--history", "memory:"], ["memory:"], id="history in memory"),
        pytest.param(["in-doubt", "list", "--history", "sqlite:gone.db"], ["gone.db"], id="history that is not there"),
        pytest.param(["run", "app"], ["'app'", "MODULE:WORKER"], id="no worker named"),
        pytest.param(["run", "gone:worker"], ["'gone'", "--app-dir"], id="missing module"),
        pytest.param(["run", "app:gone"], ["'gone'", "its workers: worker"], id="missing attribute"),
        pytest.param(["run", "app:plain"], ["dict", "jmsclient.Worker"], id="no Worker"),
        pytest.param(["run", "app:worker", "--concurrency", "0"], ["0", "--concurrency"], id="concurrency"),
        pytest.param(["run", "app:worker", "--log-level", "loud"], ["loud", "warning"], id="log level"),
        pytest.param(["run", "app:worker", "--app-dir", "gone"], ["'gone'", "folder"], id="app dir"),
        pytest.param(["run", "app:worker", "--url", "embedded:?stroe=shop.db"], ["stroe"], id="unknown url parameter"),
        pytest.param(
            ["run", "app:worker", "--url", "embedded:?store=/proc/shop.db"], ["/proc/shop.db"], id="store that is read-only"
        ),
        pytest.param(["run", "app:worker", "--url", "embedded:?store=app.py"], ["app.py", "SQLite"], id="store that is not SQLite"),
        pytest.param(["run", "syntax:worker"], ["syntax.py", "line 1"], id="module with a syntax error"),
        pytest.param(["run", "broken:worker"], ["ZeroDivisionError", "broken.py", "line 2"], id="module that fails"),
        pytest.param(["run", "nested:worker"], ["no_such_dependency"], id="module with a missing dependency"),
        pytest.param(["run", "malformed:worker"], ["queue:orders"], id="worker with a malformed destination"),
        pytest.param(["run", "unknown_history:worker"], ["mongo"], id="worker with a history of an unknown kind"),
        pytest.param(["run", "empty:worker"], ["trigger"], id="worker without a trigger"),
    ],
)
@pytest.mark.slow_except(8)
def test_bad_input_prints_one_line_and_exits_with_2(jmsclient: CommandLine, arguments: list[str], expected: list[str]) -> None:
    jmsclient.write("app.py", WORKER.format(url="embedded:", history=None, destination="orders"))
    jmsclient.write("malformed.py", WORKER.format(url="embedded:", history=None, destination="queue:orders"))
    jmsclient.write("unknown_history.py", WORKER.format(url=STORE, history="mongo://x", destination="orders"))
    jmsclient.write("empty.py", "from jmsclient import Worker\nworker = Worker('embedded:')\n")
    jmsclient.write("syntax.py", "worker = = 1\n")
    jmsclient.write("broken.py", "\nworker = 1 / 0\n")
    jmsclient.write("nested.py", "import no_such_dependency\n")
    before = jmsclient.files()
    app = (jmsclient.folder / "app.py").read_bytes()
    result = jmsclient(*arguments)
    assert_usage_error(result, *expected)
    assert "secret" not in result.stderr
    assert jmsclient.files() == before
    assert (jmsclient.folder / "app.py").read_bytes() == app


@pytest.mark.slow
def test_second_worker_on_the_same_store_is_refused(jmsclient: CommandLine) -> None:
    jmsclient.write("app.py", WORKER.format(url=STORE, history=None, destination="orders"))
    first = jmsclient.start("run", "app:worker")
    first.wait_for("runs orders")
    assert_usage_error(jmsclient("run", "app:worker"), "shop.db", "process")
    assert first.process.poll() is None


def test_missing_command_prints_the_command_list(jmsclient: CommandLine) -> None:
    result = jmsclient()
    assert result.returncode == 2
    assert "in-doubt" in result.stderr


def test_version_option_prints_the_version(jmsclient: CommandLine) -> None:
    result = jmsclient("--version")
    assert result.returncode == 0
    assert result.stdout.startswith("jmsclient, version ")


@pytest.mark.parametrize("group", [[], ["history"], ["dead-letters"]], ids=str)
def test_group_without_a_command_prints_its_help_as_a_usage_error(jmsclient: CommandLine, group: list[str]) -> None:
    result = jmsclient(*group)
    assert (result.returncode, result.stdout) == (2, "")
    assert result.stderr == jmsclient(*group, "--help").stdout


@pytest.mark.parametrize(
    "command", ["destinations move", "destinations pause", "history purge", "history forget", "triggers disable"]
)
def test_commands_that_do_not_ask_accept_yes(command: str) -> None:
    assert main([*command.split(), "--yes", "--help"]) == 0
