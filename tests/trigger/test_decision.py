"""Every combination of the decision table: TR-28, TR-29, TR-30, TR-31, TR-36, TR-53, TR-55."""

from itertools import product

import pytest

from jmsclient.errors import IllegalStateError
from jmsclient.history.commands import VERSION, Entry, State, Status
from jmsclient.trigger.decision import AskResolver, Duplicate, InDoubt, InProgress, New, classify

COUNTS = (1, 2, 7, -1)
ABANDONED = Entry(state=State.PROCESSING, attempt=2)


def expected_without_history(count: int, resolver: bool) -> object:
    if count == 1:
        return New()
    if resolver:
        return AskResolver("redelivered" if count > 1 else "count_unknown")
    return New() if count == -1 else InDoubt("redelivered")


@pytest.mark.rule("TR-30")
@pytest.mark.parametrize(("count", "resolver"), list(product(COUNTS, (False, True))))
@pytest.mark.parametrize("entry", [None, ABANDONED])
def test_without_a_history_the_decision_depends_on_the_delivery_count_and_the_resolver(
    count: int, resolver: bool, entry: Entry | None
) -> None:
    # without a history, the entry is ignored
    assert classify(count, entry, has_history=False, has_resolver=resolver) == expected_without_history(count, resolver)


# name -> (entry, decision without a resolver, decision with a resolver). The delivery count is irrelevant if there is an entry
# (TR-31).
WITH_ENTRY = {
    "completed": (Entry(state=State.COMPLETED), Duplicate(), Duplicate()),
    "joined": (Entry(state=State.JOINED), Duplicate(), Duplicate()),
    "failed": (Entry(state=State.FAILED), Duplicate(unfinished=True), Duplicate(unfinished=True)),
    "in_doubt": (Entry(state=State.IN_DOUBT), InDoubt("parked"), InDoubt("parked")),
    "processing alive": (Entry(state=State.PROCESSING, lease_left=3.5), InProgress(3.5), InProgress(3.5)),
    "abandoned": (ABANDONED, InDoubt("abandoned"), AskResolver("abandoned", 3)),
    "retrying alive": (Entry(state=State.RETRYING, lease_left=0.1), InProgress(0.1), InProgress(0.1)),
    "retrying": (Entry(state=State.RETRYING, attempt=4), New(5), New(5)),
    "unknown state": (Entry(state=State.UNKNOWN), InDoubt("unknown_version"), InDoubt("unknown_version")),
    "unknown version": (
        Entry(state=State.COMPLETED, version=VERSION + 1),
        InDoubt("unknown_version"),
        InDoubt("unknown_version"),
    ),
    "other hash": (
        Entry(state=State.COMPLETED, body_hash=b"other"),
        InDoubt("id_reused"),
        InDoubt("id_reused"),
    ),
}


@pytest.mark.rule("TR-30")
@pytest.mark.parametrize(("count", "resolver", "cautious"), list(product(COUNTS, (False, True), (False, True))))
@pytest.mark.parametrize("name", WITH_ENTRY)
def test_history_entry_determines_decision(name: str, count: int, resolver: bool, cautious: bool) -> None:
    entry, without, with_resolver = WITH_ENTRY[name]
    decision = classify(count, entry, has_history=True, has_resolver=resolver, cautious=cautious, body_hash=b"this")
    assert decision == (with_resolver if resolver else without)


@pytest.mark.rule("TR-31")
@pytest.mark.parametrize(("count", "resolver", "cautious"), list(product(COUNTS, (False, True), (False, True))))
def test_message_without_entry_is_new_unless_store_is_cautious(count: int, resolver: bool, cautious: bool) -> None:
    decision = classify(count, None, has_history=True, has_resolver=resolver, cautious=cautious)
    if cautious and count != 1:  # TR-53
        assert decision == (AskResolver("history_lost") if resolver else InDoubt("history_lost"))
    else:
        assert decision == New(1)


DEAD_LETTERS = {
    "its own": (Entry(state=State.COMPLETED, token="a", outcome="dead_lettered"), "a", New()),
    "its own, cut short": (Entry(state=State.FAILED, token="a"), "a", New()),
    "its own, of an abandoned run": (Entry(state=State.PROCESSING, token="a", attempt=2), "a", New()),
    "its own, mended": (Entry(state=State.COMPLETED, token="a", outcome="dead_lettered", body_hash=b"other"), "a", New()),
    "an older one": (Entry(state=State.COMPLETED, token="b", outcome="dead_lettered"), "a", Duplicate()),
    "an older one, cut short": (Entry(state=State.FAILED, token="b"), "a", Duplicate(unfinished=True)),
    "of a run that is done": (Entry(state=State.COMPLETED, token="a", outcome="done"), "a", Duplicate()),
    "it runs now": (Entry(state=State.PROCESSING, token="a", lease_left=3.5), "a", InProgress(3.5)),
    "of an unknown version": (
        Entry(state=State.FAILED, token="a", version=VERSION + 1),
        "a",
        InDoubt("unknown_version"),
    ),
    "without a name, as once": (Entry(state=State.COMPLETED, token="a", outcome="failed"), "", New()),
    "without a name, over one that has": (Entry(state=State.COMPLETED, token="a", outcome="dead_lettered"), "", Duplicate()),
}


@pytest.mark.rule("TR-70")
@pytest.mark.parametrize(("count", "resolver", "name"), list(product(COUNTS, (False, True), DEAD_LETTERS)))
def test_requeued_dead_letter_is_new_if_it_matches_failed_run(count: int, resolver: bool, name: str) -> None:
    entry, failed_run, decision = DEAD_LETTERS[name]
    assert classify(count, entry, has_history=True, has_resolver=resolver, body_hash=b"this", failed_run=failed_run) == decision


@pytest.mark.rule("TR-36")
@pytest.mark.parametrize("option", ["same_transaction", "retry_abandoned"])
@pytest.mark.parametrize("resolver", [False, True])
def test_abandoned_message_is_new_if_same_transaction_or_retry_abandoned_is_set(option: str, resolver: bool) -> None:
    assert classify(2, ABANDONED, has_history=True, has_resolver=resolver, **{option: True}) == New(3)


@pytest.mark.rule("TR-55")
@pytest.mark.parametrize(
    ("answer", "decision"),
    [(Status.NEW, New(3)), (Status.DUPLICATE, Duplicate()), (Status.IN_DOUBT, InDoubt("resolver"))],
)
def test_resolver_result_determines_decision(answer: Status, decision: object) -> None:
    pending = classify(2, ABANDONED, has_history=True, has_resolver=True)
    assert isinstance(pending, AskResolver)
    assert pending.after_resolver(answer) == decision


@pytest.mark.rule("TR-55")
def test_invalid_resolver_result_raises() -> None:
    with pytest.raises(IllegalStateError, match="expected Status"):
        AskResolver("abandoned").after_resolver("NEW")  # type: ignore[arg-type]


@pytest.mark.rule("TR-30")
def test_only_new_duplicate_and_in_doubt_decisions_have_a_status() -> None:
    assert [decision.status for decision in (New(), Duplicate(), InDoubt("x"), InProgress(1), AskResolver("x"))] == [
        Status.NEW,
        Status.DUPLICATE,
        Status.IN_DOUBT,
        None,
        None,
    ]


@pytest.mark.rule("TR-29")
@pytest.mark.parametrize("count", [0, -1, -7])
def test_delivery_count_below_one_is_unknown(count: int) -> None:
    assert classify(count, None, has_history=False, has_resolver=False) == New()
    assert classify(count, None, has_history=False, has_resolver=True) == AskResolver("count_unknown")


@pytest.mark.rule("TR-29")
@pytest.mark.parametrize("count", [2, 2**31, 10**12])
def test_delivery_count_has_no_upper_limit(count: int) -> None:
    assert classify(count, None, has_history=False, has_resolver=False) == InDoubt("redelivered")
