"""A problem counts as resolved only if the console could read its source (OP-9)."""

import pytest

from jmsclient import Message
from jmsclient.operations.console.contents import ContentFormatter
from jmsclient.operations.console.problems import checked_sources, find_problems

pytestmark = pytest.mark.rule("OP-9")
WORKER = {"key": "w", "name": "w", "state": "alive", "connected": False, "heard": 1.0, "problems": [], "taken": 0}
TRIGGER = {
    "key": "t",
    "name": "t",
    "destinations": [],
    "state": "suspended",
    "reason": None,
    "suspension": None,
    "state_text": "suspended",
    "receiving": [],
    "processes_enabled": 0,
    "history_lost_at": None,
    "dead_lettered": 0,
    "sample": {"finished": 0, "duplicates": 0},
    "long_runs": [],
}
TRIGGER |= dict.fromkeys(("processes", "processes_in_state", "kept", "taken"), 1)
QUEUE = {"key": "q", "name": "q", "role": "consumed", "messages_current": 500, "subscriptions": {}, "consumers_current": 0}
QUEUE |= {"blocked_senders": 0, "consumption_paused": False, "production_paused": True, "insertion_paused": False}
QUEUE |= {"chart": {"waiting": [100, 200, 300, 400, 500]}}
COUNTS = {"in_doubt": 1, "dead_letter": 1}
OVERVIEW = {
    "at": 1.0,
    "counts": COUNTS,
    "dead_letters_exact": True,
    "dead_letters_by_owner": {"own": 1, "others": 0, "unread": 0, "commonest_reason": None, "since": None},
    "destinations": {"error": None},
    "history": {
        "error": None,
        "in_doubt_since": 1.0,
        "in_doubt_exact": True,
        "needing_person": 1,
        "in_doubt_unread": 0,
        "parked": [],
    },
    "outbox": {"items": [{"refused": 1, "held": 0, "age": 0.0}], "error": None},
    "workers": [WORKER],
    "workers_error": None,
    "triggers": [TRIGGER],
}
NO_BROKER = {"destinations": {"error": "slow"}, "counts": COUNTS | {"dead_letter": None}, "dead_letters_by_owner": None}
PAUSED, GROWING, SUSPENDED = "production:destination:q", "grows:destination:q", "state:trigger:t"


@pytest.mark.parametrize(
    ("change", "queues", "unchecked"),
    [
        ({}, [QUEUE], set()),
        ({"outbox": {"items": [], "error": "slow"}}, [QUEUE], {"outbox:refused"}),
        ({"history": {"error": "slow"}, "counts": COUNTS | {"in_doubt": None}}, [QUEUE], {"in_doubt"}),
        (NO_BROKER, [], {"dead", "link:w", PAUSED, GROWING}),
        ({"workers": [], "triggers": [], "workers_error": "slow"}, [QUEUE], {"link:w", SUSPENDED}),
        ({"workers": [], "triggers": []}, [QUEUE], {"link:w", SUSPENDED}),
        ({"workers": [WORKER | {"state": "silent"}], "triggers": []}, [QUEUE], {"link:w", SUSPENDED}),
        ({}, [QUEUE | {"messages_current": None, "production_paused": None, "chart": None}], {PAUSED, GROWING}),
        ({}, [QUEUE | {"chart": {"waiting": [100, 200, None, 400, 500]}}], {GROWING}),
        ({}, [QUEUE | {"consumption_paused": True}], {GROWING}),
    ],
)
def test_problems_that_vanish_with_their_source_are_unchecked(change, queues, unchecked):
    before, overview = find_problems(OVERVIEW, [QUEUE]), OVERVIEW | change
    assert {problem.key for problem in before} - {problem.key for problem in find_problems(overview, queues)} == unchecked
    assert {problem.key for problem in before if problem.source not in checked_sources(overview, queues)} == unchecked


@pytest.mark.parametrize(
    ("reason", "keys"), [("history_unavailable", [SUSPENDED]), ("retry_failure", ["health:history:t", SUSPENDED])]
)
def test_history_outage_is_one_problem_per_trigger_with_its_cause(reason, keys):
    worker = WORKER | {"heard": 50.0, "problems": [{"kind": "history", "trigger": "t", "cause": "disk full", "seconds": 20.0}]}
    overview = OVERVIEW | {"workers": [worker], "triggers": [TRIGGER | {"reason": reason}]}
    problems = [problem for problem in find_problems(overview, []) if problem.about == "trigger:t"]
    assert [problem.key for problem in problems] == keys
    assert "disk full" in problems[0].text
    assert problems[0].since == 30.0


def test_database_outage_is_one_row_and_resolves_none_of_its_consequences():
    health = [
        {"kind": kind, "trigger": "t", "cause": "refused\n\tIs it running?", "seconds": 20.0} for kind in ("history", "outbox")
    ]
    overview = OVERVIEW | {
        "workers": [WORKER | {"connected": True, "problems": health}],
        "triggers": [TRIGGER | {"reason": "history_unavailable"}],
        "outbox": {"items": [], "error": "refused"},
        "counts": dict.fromkeys(COUNTS),
        "dead_letters_by_owner": None,
    }
    consequences, outage = find_problems(overview, []), overview | {"history": {"error": "refused"}}
    assert "refused Is it running?" in consequences[0].text
    assert [problem.key for problem in find_problems(outage, [])] == ["history"]
    assert [problem.source in checked_sources(outage, []) for problem in consequences] == [False] * 3


def test_xml_preview_starts_at_the_content():
    xml = '<?xml version="1.0" encoding="UTF-8" standalone="yes"?>\n<order xmlns="urn:shop">\n  <id>7</id></order>'
    assert ContentFormatter(bodies=True).hint(Message(xml)) == "<order> <id>7</id></order>"


@pytest.mark.parametrize("state", ["dead", "silent"])
@pytest.mark.parametrize("taken", [0, 522])
def test_taken_messages_of_a_lost_worker_are_possibly_lost(state, taken):
    problems = find_problems(OVERVIEW | {"workers": [WORKER | {"state": state, "taken": taken}]}, [])
    assert (f"Possibly lost: {taken} read-ahead messages" in str(problems)) == bool(taken)
