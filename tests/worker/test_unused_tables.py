"""The start's log names the destination tables that no trigger uses, and the physical queues of the triggers."""

import logging
import re

import pytest

from jmsclient import ConfigurationError, Worker


@pytest.fixture
def start(tmp_path, monkeypatch, caplog):
    """Start a worker with these tables, and return the levels of the lines about unused ones."""

    def start(*tables):
        (file := tmp_path / "jmsclient.toml").write_text("".join(f'[destinations."{name}"]\nprefetch = 5\n' for name in tables))
        monkeypatch.setenv("JMSCLIENT_CONFIG", str(file))
        worker = Worker("embedded:", history=None)
        worker.trigger("billing", error_destination="billings")(lambda: None)
        worker.trigger("shard1", name="first")(lambda: None)
        with caplog.at_level(logging.INFO, "jmsclient"), worker:
            return [record.levelname for record in caplog.records if "affects no trigger" in record.getMessage()]

    return start


@pytest.mark.parametrize("name", ["biling", "billling", "bulling", "billign", "Billing", "BILLING", "queue:///biling"])
def test_misspelt_table_gets_a_warning(start, caplog, name):
    assert start(name, "*") == ["WARNING"]
    assert "did you mean billing?" in caplog.text


@pytest.mark.parametrize(
    "tables", [["shard2"], ["shard"], ["billing2"], ["bilingg"], ["receipts"], ["biling*"], ["biling", "billing"]]
)
def test_other_unused_table_is_only_mentioned(start, tables):
    assert start(*tables) == ["INFO"]


def test_warning_says_how_to_silence_it_for_a_table_that_serves_sends(tmp_path, monkeypatch, caplog):
    (file := tmp_path / "jmsclient.toml").write_text(replies := '[destinations."PAY.REP"]\npersistence = "NON"\n')
    monkeypatch.setenv("JMSCLIENT_CONFIG", str(file))
    worker = Worker("embedded:", history=None)
    worker.trigger("PAY.REQ")(lambda: None)
    with worker:
        table, setting = re.search(r"did you mean PAY.REQ\? If not, add (.*) with (.*) to silence", caplog.text).groups()
    caplog.clear()
    file.write_text(f"{replies}{table}\n{setting}\n")
    with worker:
        assert ("did you mean" in caplog.text, worker.triggers["PAY.REQ"].declaration.destination.name) == (False, "PAY.REQ")


def test_tables_of_sources_and_error_destinations_are_not_mentioned(start):
    assert start("billings", "shard*", "DLQ") == []


def test_misspelt_variable_gets_a_warning(start, monkeypatch):
    monkeypatch.setenv("JMSCLIENT_DESTINATIONS__BILING__NAME", "PROD.BILLING")
    assert start() == ["WARNING"]


def test_start_line_names_the_physical_queues_that_differ(start, monkeypatch, caplog):
    assert (start(), "runs billing, first (from shard1)" in caplog.text) == ([], True)
    monkeypatch.setenv("JMSCLIENT_DESTINATIONS__BILLING__NAME", "PROD.BILLING")
    assert (start(), "runs billing (from PROD.BILLING), first" in caplog.text) == ([], True)


def start_with_trigger_tables(configure, *tables, **variables):
    configure("".join(f'[triggers."{name}"]\nenabled = true\n' for name in tables), **variables)
    worker = Worker("embedded:", history=None)
    worker.trigger("orders")(lambda: None)
    worker.trigger("shard1", name="first")(lambda: None)
    with worker:
        pass


@pytest.mark.rule("OP-4")
@pytest.mark.parametrize(
    ("tables", "meant"),
    [(["order"], "orders"), (["Orders", "*"], "orders"), (["queue:///odrers"], "queue:///orders"), (["frist"], "first")],
)
def test_misspelt_trigger_table_is_refused_until_the_trigger_has_its_own(configure, tables, meant):
    with pytest.raises(ConfigurationError, match=re.escape(f'add [triggers."{meant}"]')):
        start_with_trigger_tables(configure, *tables)
    start_with_trigger_tables(configure, *tables, meant)


def test_misspelt_trigger_variable_is_refused(configure):
    with pytest.raises(ConfigurationError, match="did you mean orders"):
        start_with_trigger_tables(configure, TRIGGERS__ORDER__LEASE="5")


@pytest.mark.parametrize("table", ["orders2", "invoices", "odrer*", "shard"])
def test_trigger_table_of_another_worker_is_only_logged(configure, caplog, table):
    start_with_trigger_tables(configure, table)
    assert "matches no trigger" in caplog.text
