"""`jmsclient config` shows where each value comes from."""

import pytest

from jmsclient.history import open_history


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
    assert config.stderr.splitlines()[0].endswith(run.stderr.splitlines()[-1].removeprefix("jmsclient: "))
    assert "history" in config.stdout


def test_check_needs_a_url(jmsclient):
    jmsclient.write("app.py", APP.format(settings="", parameters=""))
    result = jmsclient("config", "app:worker")
    assert (result.returncode, "set JMSCLIENT_URL" in result.stderr) == (2, True)


def test_check_creates_no_history_file(jmsclient, tmp_path):
    jmsclient.write("app.py", APP.format(settings="in_doubt='park'", parameters=""))
    result = jmsclient("config", "app:worker", "--url", "embedded:", "--history", f"sqlite:{tmp_path}/new.db")
    assert (result.returncode, result.stderr, list(tmp_path.glob("new.db*"))) == (0, "", [])


FAULTY = """
from jmsclient import Router, TriggerOptions, Worker

worker = Worker("embedded:", history="sqlite:history.db", grace=-1)

@worker.trigger("orders", suspend_after=0, order_by=True, transacted=True, concurency=2, resolver=lambda order: None)
def book(order: str, second: str): ...

@worker.trigger("topic:///prices", suspend_after=0, batch="many", retry=-1, selector="a ==")
def quote(prices: list[str]): ...

@worker.trigger("orders")
def book_again(order: str): ...

@worker.trigger("nonsense:///x")
def lost(order: str): ...

router = Router()

@router.trigger("refunds", on_error="ignore", options=TriggerOptions(abandoned="no", monitor_tries=0))
def refund(order: str): ...

worker.include(router)
"""
TABLES = """
[triggers.refunds]
timout = 1
lease = "long"
max_deliveries = 0
resolver = "missing:function"
"""


def test_one_run_lists_every_independent_refusal_once(jmsclient):
    jmsclient.write("app.py", FAULTY)
    jmsclient.write("jmsclient.toml", TABLES)
    result = jmsclient("config", "app:worker")
    expected = [
        "trigger 'orders': trigger() has no setting concurency=",
        "trigger 'orders': handler",
        "triggers 'orders', 'topic:///prices': suspend_after=0",
        "trigger 'orders': order_by=True conflicts with transacted=True",
        "trigger 'orders': resolver=",
        "trigger 'topic:///prices': retry=-1",
        "trigger 'topic:///prices': batch='many'",
        "trigger 'topic:///prices': selector",
        "trigger 'topic:///prices' has a durable history",
        "trigger 'orders' is declared twice",
        "nonsense:///x",
        "grace=-1",
        "abandoned='no'",
        "monitor_tries=0",
        "trigger 'refunds': on_error='ignore'",
        "there is no setting 'timout'",
        "triggers.refunds.lease in jmsclient.toml: expected",
        "trigger 'refunds': max_deliveries=0",
        "missing:function cannot be imported",
    ]
    lines = result.stderr.splitlines()
    assert [text for text in expected if sum(text in line for line in lines) != 1] == [], result.stderr
    assert (result.returncode, len(lines)) == (2, len(expected)), result.stderr


def test_refusals_before_a_failed_import_are_listed_too(jmsclient):
    jmsclient.write("app.py", APP.format(settings="retry=-1", parameters="") + "import missing_module")
    result = jmsclient("config", "app:worker")
    assert (result.returncode, "retry=-1" in result.stderr, "missing_module" in result.stderr) == (2, True, True)


RENAMED = """
from jmsclient import Worker

worker = Worker("embedded:", history="sqlite:history.db")
for queue in ("orders", "refunds"):
    worker.trigger(queue, name=f"book-{queue}", batch=0)(lambda: None)
"""


def test_renames_and_a_misspelt_table_are_listed_beside_other_refusals(jmsclient):
    with open_history(f"sqlite:{jmsclient.folder}/history.db") as history:
        for queue in ("orders", "refunds"):
            history.complete(f"queue:///{queue}", "17", token="a")
    jmsclient.write("app.py", RENAMED)
    jmsclient.write("jmsclient.toml", "triggers.book-order.lease = 5")
    errors = jmsclient("config", "app:worker").stderr
    assert [errors.count(text) for text in ("accept-rename", "did you mean book-orders?", "batch=0")] == [2, 1, 1]


def test_module_cannot_start_a_refused_worker_while_it_is_imported(jmsclient):
    start = "\nwith worker:\n    print('has started')"
    jmsclient.write("app.py", APP.format(settings="suspend_after=0", parameters="") + start)
    result = jmsclient("config", "app:worker", JMSCLIENT_URL="embedded:shop")
    assert (result.returncode, "suspend_after=0" in result.stderr, "has started" in result.stdout) == (2, True, False)


@pytest.mark.slow
def test_misspelt_table_is_refused_before_the_processes_of_workers_start(jmsclient):
    jmsclient.write("app.py", APP.format(settings="", parameters=""))
    jmsclient.write("jmsclient.toml", "triggers.order.lease = 5")
    result = jmsclient("run", "app:worker", "--workers", "2", "--url", "embedded:?store=broker.db")
    assert (result.returncode, "did you mean orders?" in result.stderr) == (2, True)


UNIONS = """
from pydantic import BaseModel
from jmsclient import Worker

class Charge(BaseModel):
    id: int

class Refund(Charge):
    reason: str

def either(body: Charge | Refund): ...

worker = Worker("embedded:", history="memory:")
worker.trigger("payments")(either)
worker.trigger("doubts", resolver=either)(lambda: None)
"""


@pytest.mark.slow
def test_ambiguous_unions_of_a_handler_and_a_resolver_are_each_refused_once(jmsclient):
    jmsclient.write("app.py", UNIONS)
    result = jmsclient("config", "app:worker")
    subjects = [line.partition(": a app.Refund could be read as")[0] for line in result.stderr.splitlines()]
    assert (result.returncode, subjects) == (2, ["jmsclient: trigger 'payments'", "jmsclient: trigger 'doubts'"])
    jmsclient.write("resolver_only.py", UNIONS.replace('worker.trigger("payments")(either)', ""))
    assert jmsclient("config", "resolver_only:worker").returncode == 2
