"""Tests the precedence and use of settings, and the output of `jmsclient config` (OP-4)."""

from __future__ import annotations

import json
import os
import sys
from collections.abc import Iterator
from pathlib import Path
from typing import Any

import pytest

from jmsclient import ConfigurationError, Worker, connect
from jmsclient.cli.main import main
from jmsclient.cli.setting_options import flags_source
from jmsclient.testing import Jms
from jmsclient.transport.registry import parse_failover_urls
from jmsclient.urls.redaction import redact
from jmsclient.worker.worker import config_of
from tests.support.docs import ROOT, blocks


@pytest.fixture(autouse=True)
def _empty_folder_and_environment(tmp_path: Path, monkeypatch: pytest.MonkeyPatch) -> Iterator[None]:
    monkeypatch.chdir(tmp_path)
    monkeypatch.setattr(sys, "path", list(sys.path))
    for name in [name for name in os.environ if name.startswith("JMSCLIENT_")]:
        monkeypatch.delenv(name)
    yield
    sys.modules.pop("configured", None)


def arrange(monkeypatch: pytest.MonkeyPatch, sources: dict[str, str]) -> None:
    """Set an environment variable for each upper-case key, and write a file for each other key."""
    for name, text in sources.items():
        if name.isupper():
            monkeypatch.setenv(f"JMSCLIENT_{name}", text)
        else:
            Path(name).write_text(text)


def with_trigger(worker: Worker, **settings: Any) -> Worker:
    @worker.trigger("orders", name="orders", **settings)
    def handle(text: str) -> None:
        pass

    return worker


PROJECT = {"pyproject.toml": "[tool.jmsclient]\nconcurrency = 2"}
FILES = {**PROJECT, "jmsclient.toml": "concurrency = 3"}
FILES_AND_VARIABLE = {**FILES, "CONCURRENCY": "4"}


@pytest.mark.rule("OP-4")
@pytest.mark.parametrize(
    ("sources", "module", "flag", "value", "origin"),
    [
        ({"pyproject.toml": "not ours, and [broken"}, {}, None, 1, "default"),
        (PROJECT, {}, None, 2, "concurrency in pyproject.toml"),
        ({**FILES, "CONCURRENCY": ""}, {}, None, 3, "concurrency in jmsclient.toml"),
        ({**FILES, "CONFIG": "other", "other": "concurrency = 7"}, {}, None, 7, "concurrency in other"),
        (FILES_AND_VARIABLE, {}, None, 4, "JMSCLIENT_CONCURRENCY"),
        (FILES_AND_VARIABLE, {"concurrency": 1}, None, 1, "trigger 'orders'"),
        (FILES_AND_VARIABLE, {"ordered": True}, None, 1, "trigger 'orders'"),
        (FILES_AND_VARIABLE, {"concurrency": 5}, 6, 6, "--concurrency"),
    ],
)
def test_precedence_is_flag_then_module_then_environment_then_file(
    monkeypatch: pytest.MonkeyPatch, sources: dict[str, str], module: dict[str, Any], flag: int | None, value: int, origin: str
) -> None:
    worker = with_trigger(Worker("embedded:settings?private=yes"), **module)
    config_of(worker).flags = flags_source({"concurrency": flag})
    arrange(monkeypatch, sources)
    with worker:
        assert worker.triggers["orders"].declaration.concurrency == value
    assert config_of(worker).settings("orders").origin("concurrency") == origin


LOCATION_SETTINGS = {
    "jmsclient.toml": 'url_file = "url"\ncontrol = "control"\njournal = "journal"',
    "url": "embedded:?store=store\n",
    "HISTORY": "sqlite:history",
}


@pytest.mark.rule("OP-4")
@pytest.mark.parametrize(("module", "history"), [({}, True), ({"history": None}, False), ({"history": "sqlite:history"}, True)])
def test_worker_connect_and_commands_use_the_same_settings(
    monkeypatch: pytest.MonkeyPatch, module: dict[str, Any], history: bool
) -> None:
    arrange(monkeypatch, LOCATION_SETTINGS)
    with with_trigger(Worker(**module)), connect() as connection:
        assert main(["triggers", "list"]) == main(["send", "other", "tea"]) == 0
        assert connection.create_session().create_consumer("other").receive(30).text == "tea"
    assert [Path(name).exists() for name in ("store", "journal", "history")] == [True, True, history]


@pytest.mark.rule("OP-4")
@pytest.mark.parametrize(
    "sources", [LOCATION_SETTINGS, {"URL_FILE": "absent", "JOURNAL": "journal", "jmsclient.toml": "history_file = 'absent'"}]
)
def test_jms_fixture_ignores_configured_urls_and_files(monkeypatch: pytest.MonkeyPatch, sources: dict[str, str]) -> None:
    arrange(monkeypatch, sources)
    before = dict(os.environ), sorted(os.listdir())
    with Jms() as jms, with_trigger(Worker()), connect() as connection, monkeypatch.context() as later:
        later.setenv("JMSCLIENT_CONTROL", "control")
        jms.run(worker := with_trigger(Worker()))
        assert worker.triggers["orders"].declaration.durable
        connection.create_session().create_producer("other").send("tea")
        assert jms.receive("other").text == "tea"
        assert sorted(os.listdir()) == before[1]
    assert dict(os.environ) == before[0]


@pytest.mark.rule("OP-4")
@pytest.mark.parametrize(("url", "password"), [("amqp://ada@h", " p@ss/#"), ("amqp://ada:own@h", "own"), ("amqp://h", None)])
def test_password_setting_applies_only_to_user_without_password(
    monkeypatch: pytest.MonkeyPatch, url: str, password: str | None
) -> None:
    arrange(monkeypatch, {"PASSWORD_FILE": "password", "password": " p@ss/#\r\n"})
    assert parse_failover_urls(url).endpoints[0].password == password


@pytest.mark.rule("OP-4")
@pytest.mark.parametrize(
    ("sources", "expected"),
    [
        ({"CONCURRENCY": "0"}, "JMSCLIENT_CONCURRENCY is '0': expected a whole number"),
        ({"jmsclient.toml": "grace = -1"}, "grace in jmsclient.toml is '-1': expected seconds"),
        ({"jmsclient.toml": "log-level = 'info'"}, "did you mean log_level?"),
        ({"jmsclient.toml": "password = ['hush']"}, "password in jmsclient.toml is a list"),
        ({"jmsclient.toml": "password = hush"}, "line 1"),
        ({"CONFIG": "absent"}, "'absent' cannot be read"),
        ({"URL": "hush", "URL_FILE": "url"}, "JMSCLIENT_URL and JMSCLIENT_URL_FILE are both set"),
        ({"HISTORY_FILE": "empty", "empty": "\n"}, "JMSCLIENT_HISTORY_FILE: the file 'empty' is empty"),
    ],
)
def test_invalid_setting_is_reported_with_its_origin(
    monkeypatch: pytest.MonkeyPatch, capsys: pytest.CaptureFixture[str], sources: dict[str, str], expected: str
) -> None:
    arrange(monkeypatch, sources)
    assert main(["config"]) == 2
    error = capsys.readouterr().err
    assert expected in error
    assert "hush" not in error


@pytest.mark.rule("OP-4")
def test_other_users_file_in_a_public_folder_is_refused(monkeypatch: pytest.MonkeyPatch, tmp_path: Path) -> None:
    arrange(monkeypatch, {"jmsclient.toml": "url = 'embedded:'"})
    tmp_path.chmod(0o1777)
    if os.geteuid() == 0:
        os.chown("jmsclient.toml", 54321, -1)
    monkeypatch.setattr(os, "geteuid", lambda: 12345)
    with pytest.raises(ConfigurationError, match="belongs to another user"):
        connect()


@pytest.mark.rule("OP-4")
@pytest.mark.parametrize(
    ("url", "shown"),
    [
        ("amqp://ada@h:5672", "amqp://ada@h:5672"),
        ("amqp://ada:h@u/s?h,@h:5672", "amqp://ada:***@h:5672"),
        ("amqp://ada:hushtoken=x@h", "amqp://ada:***"),
        ("ada:hush@h", "***"),
        ("redis://:hush@h/0?sentinel_password=hu&sh", "redis://:***@h/0?sentinel_password=***"),
        ("amqps://h?key_password=hu@sh", "amqps://h?key_password=***"),
        ("failover:(amqp://a:hush@one,amqp://a:hush@two)", "failover:(amqp://a:***@one,amqp://a:***@two)"),
    ],
)
def test_masked_url_hides_every_password(url: str, shown: str) -> None:
    assert redact(url) == shown


@pytest.mark.rule("OP-4")
def test_config_hides_secrets_and_points_out_a_typo(monkeypatch: pytest.MonkeyPatch, capsys: pytest.CaptureFixture[str]) -> None:
    arrange(monkeypatch, {"URL": "amqp://a:hush@h", "PASSWORD_FILE": "p", "p": "hush", "HTTP_TOKENS": "a:hush", "HISTROY": "hush"})
    monkeypatch.setenv("JMSCLIENT_JVM_OPTIONS", "-Xmx256m")
    assert main(["config", "--format", "json"]) == 0
    out, error = capsys.readouterr()
    row = {"setting": "password", "trigger": None, "value": "***", "from": "JMSCLIENT_PASSWORD_FILE (p)"}
    assert row in map(json.loads, out.splitlines())
    assert "did you mean JMSCLIENT_HISTORY?" in error
    assert "JVM_OPTIONS" not in error
    assert "hush" not in out + error


def test_config_output_matches_the_howto(monkeypatch: pytest.MonkeyPatch, capsys: pytest.CaptureFixture[str]) -> None:
    page = {block.language: block.text for block in reversed(blocks(ROOT / "docs" / "howto" / "settings.md"))}  # the first ones
    arrange(monkeypatch, {"configured.py": page["python"], "jmsclient.toml": page["toml"]})
    assert main(["config", "configured:worker", "--log-level", "debug"]) == 0
    printed = [line.split() for line in capsys.readouterr().out.splitlines()]
    assert [line for line in page["text"].splitlines() if line.split() not in printed] == []
