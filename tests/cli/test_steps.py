"""The commands show, decide and erase the recorded steps of a message (TR-87)."""

import json
import re

import pytest

from jmsclient.history import open_history
from jmsclient.history.step_decisions import read_ledger
from jmsclient.history.step_notes import REJECTED
from jmsclient.history.steps import Ledger, StoredRefusal, StoredStep
from jmsclient.message import MessageKind, PlainContent
from jmsclient.message.envelope import encode
from jmsclient.trigger.steps import rules
from tests.support.cli import json_lines

pytestmark = pytest.mark.rule("TR-87")
HISTORY = ("--history", "sqlite:history.db")
RESERVED = StoredStep("done", 86400.0, "shelf 4")
TIMED_OUT = StoredStep("doubted", 86401.0, needs_result=True, note="ended with TimeoutError: \x1b")


@pytest.fixture
def history(jmsclient):
    with open_history(f"sqlite:{jmsclient.folder / 'history.db'}") as history:
        yield history


def record(history, key="17", *, parked=True, **steps):
    history.exchange([Ledger(steps=steps).replacement("pay", key)])
    if parked:
        envelope = encode(PlainContent(kind=MessageKind.TEXT, body="tea", message_id="ID:1", destination="queue:///claims"))
        history.park("pay", key, source="uuid", token="t", envelope=envelope, reason="step")


def states(history, key="17"):
    return [step.state for step in history.steps("pay", key)], history.get("pay", key).decision


def test_show_has_all_that_a_decision_needs(jmsclient, history):
    record(history, reserve=RESERVED, pay=TIMED_OUT)
    text = jmsclient("in-doubt", "show", "17", *HISTORY).stdout
    assert 'done, started 1970-01-02 00:00:00 UTC, result "shelf 4"' in text
    assert r"unfinished, started 1970-01-02 00:00:01 UTC; it ended with TimeoutError: \x1b" in text
    assert "--done for the step pay also needs its result" in text
    steps = json.loads(jmsclient("in-doubt", "show", "17", *HISTORY, "--format", "json").stdout)["steps"]
    unset = dict.fromkeys(["decided_by", "note", "lookup_answer", "refusal"])
    assert steps[0] == {"name": "reserve", "state": "done", "result": "shelf 4", "at": 86400.0, **unset}


def test_show_has_a_refusal_without_its_secrets_and_claims_no_effect(jmsclient, history):
    refusal = StoredRefusal("shop.Declined", ["token=hunter2"], {"key": "hunter2"}, "Declined: token=***")
    record(history, card=StoredStep("doubted", 1.0, note=rules.REFUSED_AGAIN, refusal=refusal), reserve=RESERVED)
    text = jmsclient("in-doubt", "show", "17", *HISTORY).stdout
    as_json = jmsclient("in-doubt", "show", "17", *HISTORY, "--format", "json").stdout
    assert "its refusal is Declined: token=***" in text
    assert "--step card --not-done has the handler call the step" in text
    assert json.loads(as_json)["steps"][0]["refusal"] == refusal.text
    assert not any(words in text + as_json for words in ("hunter2", "taken effect", "Wait until"))


@pytest.mark.parametrize(
    ("fields", "answer"),
    [
        ({}, "is yet to be asked"),
        ({"missing_for": 19.0}, "has found nothing, and can be asked again in 5"),
        ({"missing_for": 600.0}, "has found nothing, and can be asked again now"),
        ({"failure": "has failed with ConnectError"}, "has failed with ConnectError"),
    ],
)
def test_show_has_the_lookups_last_answer(jmsclient, history, fields, answer):
    record(history, pay=TIMED_OUT._replace(after=600.0, **fields))
    assert f"; its lookup {answer}" in jmsclient("in-doubt", "show", "17", *HISTORY).stdout
    [step] = json.loads(jmsclient("in-doubt", "show", "17", *HISTORY, "--format", "json").stdout)["steps"]
    assert step["lookup_answer"].startswith(answer)


@pytest.mark.parametrize("command", [("in-doubt", "show"), ("history", "show", "--trigger", "pay")])
def test_show_of_a_long_ledger_omits_only_earlier_steps_that_need_no_attention(jmsclient, history, command):
    steps = {f"ship-{number}": RESERVED for number in range(40)}
    steps |= {"ship-2": TIMED_OUT, "ship-4": RESERVED._replace(decided_by="ada"), "ship-39": RESERVED._replace(result="x" * 3000)}
    record(history, **steps)
    text = jmsclient(*command, "17", *HISTORY).stdout
    assert re.findall(r"^step ship-(\d+)", text, re.MULTILINE) == ["2", "4", *map(str, range(30, 40))]
    assert "28 more are done" in text
    assert f'"{"x" * 1999} [this is the beginning of 3,002 characters' in text
    listed = json.loads(jmsclient(*command, "17", *HISTORY, "--format", "json").stdout)["steps"]
    assert [step["result"] for step in listed] == [step.result for step in steps.values()]


def test_table_of_reports_counts_the_steps_of_a_long_ledger(jmsclient, history):
    record(history, **{f"ship-{number}": RESERVED for number in range(40)}, pay=TIMED_OUT)
    record(history, "18", reserve=RESERVED)
    text = jmsclient("history", "show", "17", "18", "--trigger", "pay", *HISTORY).stdout
    assert "40 done, 1 unfinished" in text
    assert "reserve done" in text


def test_show_does_not_advise_not_done_for_a_step_whose_result_was_too_large(jmsclient, history):
    record(history, pay=StoredStep("unstored", 1.0, needs_result=True, note="happened, but its result cannot be stored"))
    text = jmsclient("in-doubt", "show", "17", *HISTORY).stdout
    assert ("--done says" in text, "--not-done" in text) == (True, False)


def test_show_does_not_advise_done_for_a_step_that_was_not_called(jmsclient, history):
    started = StoredStep("started", 1.0, run="rerun", needs_result=True)
    record(history, **rules.start(Ledger(steps={"reserve": RESERVED}), rules.Run(token="rerun"), "pay", started, ["pay"]).steps)
    text = jmsclient("in-doubt", "show", "17", *HISTORY).stdout
    assert "The step pay was not called. --not-done has the handler call it." in text
    assert ("--done" in text, " as done" in text) == (False, False)


@pytest.mark.parametrize(("answer", "shown"), [("--done", "step done"), ("--not-done", "step not done"), ("--new", "new")])
def test_answer_about_a_step_is_not_shown_as_the_decision_new(jmsclient, history, answer, shown):
    record(history, pay=TIMED_OUT._replace(needs_result=False))
    jmsclient("in-doubt", "decide", "17", answer, "--by", "ada", *HISTORY)
    for words in (("list", "--decided"), ("show", "17")):
        assert json.loads(jmsclient("in-doubt", *words, *HISTORY, "--format", "json").stdout)["decision"] == shown
    replaced = jmsclient("in-doubt", "decide", "17", "--duplicate", *HISTORY).stderr
    assert ("ada has decided: run it again" in replaced) == (shown == "new")


def test_message_runs_once_every_unfinished_step_is_decided(jmsclient, history):
    record(history, pay=TIMED_OUT, book=TIMED_OUT)
    first = jmsclient("in-doubt", "decide", "17", "--done", "--step", "pay", "--result", '{"id": 1}', "--by", "on call", *HISTORY)
    assert "stays parked until these steps are decided too: book" in first.stdout
    assert states(history) == (["done", "unfinished"], None)
    assert jmsclient("in-doubt", "decide", "17", "--not-done", *HISTORY).returncode == 0
    assert states(history) == (["done", "not_done"], "new")
    assert next((step.result, step.decided_by) for step in history.steps("pay", "17")) == ({"id": 1}, "on call")


@pytest.mark.parametrize(
    ("arguments", "text"),
    [
        (["17", "--done"], "returns a result"),
        (["17", "--done", "--result", "R1"], "must be JSON"),
        (["17", "--done", "--result", "NaN"], "cannot be stored"),
        (["17", "--not-done", "--result", "1"], "--result needs --done"),
        (["17", "18", "--done", "--result", "1"], "--result needs --done and one ID"),
        (["17", "--new", "--step", "pay"], "--step needs"),
        (["--all", "--not-done", "--yes"], "not --all"),
        (["17", "--not-done", "--step", "reserve"], "has returned"),
        (["17", "--not-done", "--step", "other"], "its steps are: reserve, pay"),
        (["17", "18", "--not-done"], "'18' has no unfinished step"),
    ],
)
@pytest.mark.slow_except(2)
def test_wrong_decision_changes_nothing(jmsclient, history, arguments, text):
    record(history, reserve=RESERVED, pay=TIMED_OUT)
    record(history, "18", reserve=RESERVED)
    result = jmsclient("in-doubt", "decide", *arguments, *HISTORY)
    assert (result.returncode != 0, text in result.stderr) == (True, True), result.stderr
    assert states(history) == (["done", "unfinished"], None)


def test_dry_run_and_new_clear_no_step(jmsclient, history):
    record(history, pay=TIMED_OUT)
    assert "would be not done" in jmsclient("in-doubt", "decide", "17", "--not-done", "--dry-run", *HISTORY).stdout
    assert states(history) == (["unfinished"], None)
    assert "remaining steps" in jmsclient("in-doubt", "decide", "17", "--duplicate", "--dry-run", *HISTORY).stderr
    assert "parks its message again" in jmsclient("in-doubt", "decide", "17", "--new", *HISTORY).stderr
    assert states(history) == (["unfinished"], "new")


def test_forget_keeps_the_steps_unless_it_is_told_to_erase_them(jmsclient, history):
    record(history, parked=False, pay=RESERVED)
    history.complete("pay", "17", source="uuid", token="t")
    assert "its steps (pay) stay recorded" in jmsclient("history", "forget", "17", "--trigger", "pay", *HISTORY).stdout
    assert len(history.steps("pay", "17")) == 1
    assert "will be called again" in jmsclient("history", "forget", "17", "--trigger", "pay", "--steps", *HISTORY).stdout
    assert history.steps("pay", "17") == []


def test_steps_of_a_parked_message_are_not_erased(jmsclient, history):
    record(history, pay=TIMED_OUT)
    assert "it is In Doubt" in jmsclient("history", "forget", "17", "--trigger", "pay", "--steps", *HISTORY).stderr
    assert states(history) == (["unfinished"], None)


def test_steps_that_have_outlived_their_entry_are_shown_counted_and_traced(jmsclient, history):
    record(history, parked=False, pay=RESERVED)
    assert '"shelf 4"' in jmsclient("history", "show", "17", "--trigger", "pay", *HISTORY).stdout
    assert json.loads(jmsclient("history", "stats", "--format", "json", *HISTORY).stdout)["steps"] == 1
    [line] = json_lines(jmsclient("trace", "17", "--format", "json", *HISTORY).stdout)
    assert (line["what"], line["step"]) == ("step is done", "pay")


def test_commands_offer_both_answers_after_a_rejected_result(jmsclient, history):
    record(history, pay=TIMED_OUT)
    assert "if the worker rejects" in jmsclient("in-doubt", "decide", "17", "--done", "--result", "17", *HISTORY).stderr
    ledger = read_ledger(history, "pay", "17")
    history.exchange([rules.misfit(ledger, "pay", ledger.steps["pay"], f"{REJECTED} from ada").replacement("pay", "17")])
    assert "--not-done" in jmsclient("in-doubt", "show", "17", *HISTORY).stdout
    assert jmsclient("in-doubt", "decide", "17", "--not-done", *HISTORY).returncode == 0
