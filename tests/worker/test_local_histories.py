"""A worker refuses a history that a deploy would delete, and one in the code that hides the deployment's (TR-52)."""

import sqlite3
from functools import partial
from pathlib import Path

import pytest

from jmsclient import ConfigurationError, Worker
from jmsclient.cli.main import main
from jmsclient.history import SqlHistory, open_history
from jmsclient.history.sql.sqlite import SqliteHistory
from jmsclient.outbox import Outbox
from jmsclient.settings import SettingsSource
from jmsclient.system import mounts
from jmsclient.testing import ScriptedBackend
from jmsclient.worker.local_histories import TEST_FOLDER_VARIABLE
from jmsclient.worker.worker import config_of

pytestmark = pytest.mark.rule("TR-52")


@pytest.fixture(autouse=True)
def _container(tmp_path, monkeypatch):
    """Work in a folder that is a container's own file system, with a volume at `my data` and a tmpfs inside that."""
    volume = tmp_path.resolve() / "my data"
    (volume / "cache").mkdir(parents=True)
    point = str(volume).replace(" ", r"\040")
    table = f"/dev/sda {point} ext4 rw 0 0\noverlay / overlay rw 0 0\ntmpfs {point}/cache tmpfs rw 0 0\n"
    (tmp_path / "mounts").write_text(table, encoding="utf-8")
    monkeypatch.setattr(mounts, "MOUNT_TABLE", tmp_path / "mounts")
    monkeypatch.delenv(TEST_FOLDER_VARIABLE)
    monkeypatch.chdir(tmp_path)


@pytest.fixture
def backend():
    """A stand-in for a broker on a server."""
    with ScriptedBackend() as backend:
        backend.has_server = True
        yield backend


def worker_on(url, history=..., **settings):
    worker = Worker(url, history=history)
    worker.trigger("orders", **settings)(lambda: None)
    return worker


def starts(worker):
    with worker:
        return worker.triggers["orders"].state == "enabled"


@pytest.mark.parametrize(
    ("url", "file_system"),
    [
        ("sqlite:history.db", "overlay"),
        ("sqlite:history.db?may_forget=no", "overlay"),
        ("sqlite:my data.db", "overlay"),
        ("sqlite:my data/cache/history.db", "tmpfs"),
    ],
)
def test_file_that_ends_with_its_container_is_refused(backend, url, file_system):
    with pytest.raises(ConfigurationError, match=rf"is on {file_system}, .*\?may_forget=yes"):
        starts(worker_on(backend.url, url))


@pytest.mark.parametrize("url", ["sqlite:my data/history.db", "sqlite:history.db?may_forget=yes", "memory:"])
def test_volume_and_accepted_risk_start(backend, url):
    assert starts(worker_on(backend.url, url))
    assert not list(Path().glob("*may_forget*"))


def test_link_counts_where_it_leads(backend):
    Path("my data/history.db").symlink_to(Path("history.db").absolute())
    with pytest.raises(ConfigurationError, match="is on overlay"):
        starts(worker_on(backend.url, "sqlite:my data/history.db"))


@pytest.mark.parametrize("create", [partial(SqliteHistory, "a.db"), partial(SqlHistory, partial(sqlite3.connect, "b.db"))])
def test_history_object_of_a_trigger_needs_may_forget(backend, create):
    def worker_with(history):
        worker = Worker(backend.url)
        worker.trigger("orders", history=history)(lambda: None)
        return worker

    with create() as history, pytest.raises(ConfigurationError, match="may_forget=True"):
        starts(worker_with(history))
    with create(may_forget=True) as history:
        assert starts(worker_with(history))
    with pytest.raises(ConfigurationError, match="expected True or False"):
        create(may_forget="no")


def test_embedded_broker_and_test_doubles_need_no_option(jms):
    with ScriptedBackend() as double:
        assert starts(worker_on(double.url, "sqlite:history.db"))
    assert starts(worker_on("embedded:local?private=yes", "sqlite:history.db"))
    jms.run(worker_on("amqp://broker.invalid", "sqlite:history.db"))
    assert jms.dead_letters == []


@pytest.mark.parametrize("option", ["", "?may_forget=yes"])
def test_commands_and_outbox_open_the_same_file(option):
    url = f"sqlite:history.db{option}"
    with open_history("sqlite:history.db") as history:
        history.claim("queue:///orders", "17")
    assert main(["in-doubt", "list", "--history", url]) == main(["outbox", "stats", "--database", url]) == 0
    with Outbox(f"sqlite:shop.db{option}") as outbox:
        outbox.create_tables()
    assert Path("shop.db").exists()


@pytest.mark.parametrize("option", ["may_forget=perhaps", "may_forget", "may-forget=yes", "may_forget=yes&compact=yes"])
def test_misspelt_option_creates_no_file(option):
    with pytest.raises(ConfigurationError, match="may_forget"):
        open_history(f"sqlite:history.db?{option}")
    assert not list(Path().glob("history*"))


@pytest.mark.parametrize("in_code", ["sqlite:history.db", "SQLite:history.db?may_forget=yes", "memory:"])
@pytest.mark.parametrize("variable", ["JMSCLIENT_HISTORY", "JMSCLIENT_HISTORY_FILE"])
def test_history_in_the_code_may_not_hide_the_variable(monkeypatch, in_code, variable):
    Path("url").write_text(url := "redis://:hush@redis.invalid", encoding="utf-8")
    monkeypatch.setenv(variable, "url" if variable.endswith("FILE") else url)
    with pytest.raises(ConfigurationError, match=f"would hide the history that {variable}") as refusal:
        starts(worker_on("embedded:local?private=yes", in_code))
    assert ("First settle the file's parked messages" in str(refusal.value)) == (in_code != "memory:")
    assert "hush" not in str(refusal.value)
    assert not Path("history.db").exists()


def test_history_that_is_chosen_on_purpose_starts_beside_the_variable(monkeypatch):
    url = "embedded:local?private=yes"
    monkeypatch.setenv("JMSCLIENT_HISTORY", f"sqlite:{Path('shared.db').absolute()}?may_forget=yes")
    with_flag, with_own = worker_on(url, "sqlite:history.db"), Worker(url)
    config_of(with_flag).flags = SettingsSource({"history": "sqlite:other.db"}, str)
    with_own.trigger("orders", history="sqlite:own.db")(lambda: None)
    with open_history("sqlite:object.db") as history:
        workers = [with_flag, with_own, *(worker_on(url, each) for each in ("sqlite:shared.db", None, history))]
        assert all(map(starts, workers))


def test_history_in_the_code_may_override_the_settings_file():
    Path("jmsclient.toml").write_text('history = "sqlite:other.db"', encoding="utf-8")
    assert starts(worker_on("embedded:local?private=yes", "sqlite:history.db"))


def test_isolated_worker_ignores_the_variable(jms, monkeypatch):
    monkeypatch.setenv("JMSCLIENT_HISTORY", "redis://redis.invalid")
    worker = worker_on("amqp://broker.invalid", "sqlite:history.db")
    jms.run(worker)
    assert worker.triggers["orders"].state == "enabled"
