"""`jmsclient config` shows where each value comes from."""

import pytest


@pytest.mark.parametrize(("namespace", "text"), [("payments", "; also set by"), ("billing", "; overrides")])
def test_only_a_different_value_is_shown_as_overridden(jmsclient, namespace, text):
    jmsclient.write("app.py", "import jmsclient\nworker = jmsclient.Worker('embedded:', name='payments')")
    assert f"{text} JMSCLIENT_NAMESPACE" in jmsclient("config", "app:worker", JMSCLIENT_NAMESPACE=namespace).stdout


APP = """
import jmsclient
from jmsclient.history import HistoryTransaction
worker = jmsclient.Worker(history="sqlite:history.db")
@worker.trigger("orders", {settings})
def book(order: str, {parameters}): ...
"""


@pytest.mark.slow
@pytest.mark.parametrize(
    ("settings", "parameters", "flags"),
    [
        ("suspend_after=0", "", ""),
        ("order_by=True, transacted=True", "", ""),
        ("in_doubt='park'", "", "--history memory:"),
        ("outbox=True", "", ""),
        ("", "transaction: HistoryTransaction", ""),
        ("", "", "--history unknown:"),
        ("", "", "--history sqlite:missing/history.db"),
        ("", "", "--url unknown:"),
        ("", "", "--workers 2"),
        ("", "", "--http 99999"),
    ],
)
def test_config_refuses_what_run_refuses(jmsclient, settings, parameters, flags):
    jmsclient.write("app.py", APP.format(settings=settings, parameters=parameters))
    config, run = (jmsclient(command, "app:worker", *flags.split()) for command in ("config", "run"))
    assert config.returncode == run.returncode != 0
    assert config.stderr.splitlines()[-1] == run.stderr.splitlines()[-1]
    assert "history" in config.stdout


def test_check_needs_a_url(jmsclient):
    jmsclient.write("app.py", APP.format(settings="", parameters=""))
    result = jmsclient("config", "app:worker")
    assert (result.returncode, "set JMSCLIENT_URL" in result.stderr) == (2, True)


def test_check_creates_no_history_file(jmsclient, tmp_path):
    jmsclient.write("app.py", APP.format(settings="in_doubt='park'", parameters=""))
    result = jmsclient("config", "app:worker", "--url", "embedded:", "--history", f"sqlite:{tmp_path}/new.db")
    assert (result.returncode, result.stderr, list(tmp_path.glob("new.db*"))) == (0, "", [])
