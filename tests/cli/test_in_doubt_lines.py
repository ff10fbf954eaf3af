"""The commands say what each parked message waits for, and bulk decisions leave the followers (TR-88)."""

import json
import time

import pytest

from jmsclient import connect
from jmsclient.cli.main import main
from jmsclient.history import Join, open_history, parked_status
from jmsclient.history.authors import RERUN
from jmsclient.trigger.reruns import outlook
from tests.support.parked_lines import DONE, ENVELOPE, NOT_FOUND, ParkedLines

pytestmark = pytest.mark.rule("TR-88")


@pytest.fixture
def history(tmp_path, monkeypatch):
    monkeypatch.setenv("JMSCLIENT_HISTORY", url := f"sqlite:{tmp_path / 'history.db'}")
    with open_history(url) as opened:
        yield opened


@pytest.fixture
def ship(history):
    ship = ParkedLines(history)
    ship.head("a1")
    ship.followers("a2", "a3")
    ship.head("b1", NOT_FOUND)
    ship.head("c1", DONE)
    return ship


@pytest.fixture
def run(capsys):
    def run(arguments):
        assert main(arguments.split()) == 0
        return capsys.readouterr()

    return run


def listed(run):
    return {row["id"]: row for row in map(json.loads, run("in-doubt list --format json").out.splitlines())}


def test_json_says_what_each_message_waits_for(ship, run):
    rows = listed(run)
    assert {id_: (row["waits_for"], row["head"], row["next"].partition(" a")[0]) for id_, row in rows.items()} == {
        "a1": ("person", None, "needs"),
        "a2": ("head", "a1", "waits behind"),
        "a3": ("head", "a1", "waits behind"),
        "b1": ("rerun", None, "asks"),
        "c1": ("rerun", None, "runs"),
    }
    assert rows["b1"]["due_at"] == pytest.approx(time.time() + 600, abs=60)
    assert rows["b1"]["lookup_answer"].startswith("has found nothing")


def test_stalled_message_needs_a_person_and_shows_its_next_rerun(ship, run, monkeypatch):
    monkeypatch.setattr(outlook, "STALLED_RUNS", 1)
    row = listed(run)["b1"]
    assert (row["waits_for"], row["next"].partition(" at ")[0]) == ("person", "needs a person or a repair, and asks again")
    assert row["due_at"] == pytest.approx(time.time() + 600, abs=60)
    assert "the worker keeps running it again" in run("in-doubt show b1").out
    assert "the worker keeps running it again" not in run("in-doubt show a1").out


@pytest.mark.parametrize("scope", ["", "a later release's"])
def test_trigger_without_a_known_scope_needs_a_person(history, run, scope):
    ParkedLines(history, scope).head("b1", NOT_FOUND)
    row = listed(run)["b1"]
    assert (row["next"], row["lookup_answer"][:17]) == ("needs a person", "has found nothing")


def test_table_shows_followers_apart_and_counts_the_kinds(ship, run):
    output = run("in-doubt list")
    others, followers = output.out.split("\n\n")
    assert [row.split()[1] for row in others.splitlines()] == ["id", "a1", "b1", "c1"]
    assert "asks again at 20" in others
    assert "UTC; its lookup has found nothing" in others
    assert followers.count("waits behind a1") == 2
    assert output.err == "need a person: 1; run again by themselves: 2; wait behind another message: 2\n"


def test_many_followers_neither_bury_their_head_nor_cost_calls(ship, run, monkeypatch):
    ship.followers(*(f"a{number}" for number in range(4, 60)))
    calls = []
    for name in ("exchange", "lookup_many", "find_parked", "with_envelope"):
        method = getattr(type(ship.history), name)
        monkeypatch.setattr(type(ship.history), name, lambda *given, method=method: calls.append(method) or method(*given))
    text = run("in-doubt list").out
    assert len(calls) <= 5
    assert (text.count("waits behind a1"), text.splitlines()[-1]) == (10, "58 wait behind ship a1")
    assert run("in-doubt list --reason behind").out.count("waits behind a1") == 58


def test_show_advises_a_decision_only_if_one_is_needed(ship, run):
    person, follower, rerun = (run(f"in-doubt show {id_}").out for id_ in ("a1", "a2", "b1"))
    assert ("needs a person" in person, "--done says" in person, "No decision" in person) == (True, True, False)
    assert follower.startswith("No decision is needed: the message waits behind a1")
    assert "--new" not in follower
    assert rerun.startswith("No decision is needed: the worker finishes the message by itself. It asks again at")
    assert json.loads(run("in-doubt show a2 --format json").out)["head"] == "a1"


def test_rerun_that_the_worker_has_decided_needs_no_decision(ship, run):
    ship.history.decide("ship", "b1", "new", RERUN, source="uuid")
    assert "It asks again as soon as a worker can." in run("in-doubt show b1").out


@pytest.mark.parametrize("decision", ["--new", "--duplicate", "--requeue --to parcels --url embedded:?store=store.db"])
def test_bulk_decision_leaves_the_followers(ship, run, decision, tmp_path, monkeypatch):
    monkeypatch.chdir(tmp_path)
    connect("embedded:?store=store.db").close()
    assert "leaving 2 that wait behind another message" in run(f"in-doubt decide --all --yes {decision}").err
    with_unfinished_step = [] if "--requeue" in decision else ["a1", "b1"]
    assert ship.undecided() == sorted(["a2", "a3", *with_unfinished_step])


def test_bulk_decision_takes_unfinished_steps_only_by_their_reason(ship, run):
    assert "leaving 2 with an unfinished step" in run("in-doubt decide --all --yes --duplicate").err
    assert "skips the handler's remaining steps" in run("in-doubt decide --all --yes --duplicate --reason step").err
    assert ship.undecided() == ["a2", "a3"]


@pytest.mark.parametrize("selection", ["--all --yes --reason behind", "a2 a3"])
def test_followers_are_decided_by_their_reason_or_id(ship, run, selection):
    assert "have not run" in run(f"in-doubt decide {selection} --duplicate").err
    assert ship.undecided() == ["a1", "b1", "c1"]


def test_statistics_count_followers_apart(ship, run):
    states = json.loads(run("history stats --format json").out)
    assert (states["in_doubt"], states["behind"]) == (3, 2)


@pytest.mark.parametrize(("author", "waits_for"), [(RERUN, "rerun"), ("on call", "person")])
def test_killed_run_needs_a_person_only_if_a_person_decided_it(history, run, author, waits_for):
    ship = ParkedLines(history)
    ship.head("a1", DONE)
    ship.kill_run("a1", author)
    assert listed(run)["a1"]["waits_for"] == waits_for


def test_killed_run_of_a_follower_that_a_person_decided_needs_a_person(ship, run):
    ship.kill_run("a2", "on call")
    assert listed(run)["a2"]["waits_for"] == "person"
    assert "--new" in run("in-doubt show a2").out


def test_killed_rerun_needs_a_person_once_the_trigger_has_no_reruns(history, run):
    ship = ParkedLines(history, scope="")
    ship.head("a1", DONE)
    ship.kill_run("a1", RERUN)
    assert listed(run)["a1"]["waits_for"] == "person"


def test_old_open_join_set_is_not_called_decided(history, run, monkeypatch):
    monkeypatch.setattr(parked_status, "UNTAKEN_AGE", -1.0)
    history.exchange(
        [
            Join(
                trigger="ship",
                id="7",
                source="activation",
                token="t",
                place="paid",
                member="1",
                envelope=ENVELOPE,
                needed=2,
                expires=600.0,
            )
        ]
    )
    assert json.loads(run("in-doubt list --all --format json").out)["waits_for"] is None
