"""The two programs of docs/howto/payments.md charge once and lose no receipt, whatever the provider does."""

from __future__ import annotations

from collections.abc import Callable, Iterator
from pathlib import Path
from types import ModuleType

import httpx2
import pytest

from jmsclient import Delivery, Done, NotDone, Worker
from jmsclient.history import DocumentHistory, open_history
from jmsclient.testing import Jms
from tests.support.docs import load_block
from tests.support.late_provider import LateProvider, Reaction

pytestmark = pytest.mark.slow

ORDER = {"id": 17, "cents": 900}
RECEIPT = {"receipt-17"}
FORMS = ["with_key.py", "with_once.py"]
NOT_SENT = [httpx2.ConnectError, httpx2.ConnectTimeout, httpx2.PoolTimeout]
ANSWER_LOST = [httpx2.ReadTimeout, httpx2.WriteTimeout, httpx2.ReadError, httpx2.WriteError, httpx2.RemoteProtocolError]
CHARGED_BUT_TEMPORARY = {
    **{error.__name__: Reaction(error("no answer"), is_late=True) for error in ANSWER_LOST},
    **{str(status): Reaction(status, is_late=True) for status in (409, 500, 502, 503, 504)},
}
CHARGED_BUT_UNCLEAR = {
    "empty": Reaction(text="", is_late=True),
    "cut": Reaction(text="pa", is_late=True),
    "html": Reaction(text="<html>", is_late=True),
    "bad gzip": Reaction(headers={"Content-Encoding": "gzip"}, is_late=True),
    "303": Reaction(303, headers={"Location": "/payments/17"}, is_late=True),
    "307": Reaction(307, headers={"Location": "/payments"}, is_late=True),
    "408": Reaction(408, is_late=True),
}
NO_EFFECT = {
    **{error.__name__: Reaction(error("not sent"), None) for error in NOT_SENT},
    "401": Reaction(401, None),
    "429": Reaction(429, None),
}
DECLINED = {"200": Reaction(state="declined"), **{str(status): Reaction(status, None) for status in (400, 402, 403, 422)}}
both_providers = pytest.mark.parametrize("replays", [False, True], ids=["current state", "replay"])


@pytest.fixture(autouse=True)
def _folder(tmp_path: Path, monkeypatch: pytest.MonkeyPatch) -> None:
    monkeypatch.chdir(tmp_path)
    monkeypatch.setenv("JMSCLIENT_HISTORY", "sqlite:history.db")


@pytest.fixture
def history(jms: Jms) -> Iterator[DocumentHistory]:
    with open_history("sqlite:history.db", namespace="shop") as history:
        yield history
        jms.stop()


def each(name: str, cases: dict[str, object]) -> pytest.MarkDecorator:
    return pytest.mark.parametrize(name, cases.values(), ids=cases.keys())


def program(form: str, provider: LateProvider, *, has_lookup: bool = False) -> ModuleType:
    module = load_block("docs/howto/payments.md", form, Path.cwd())
    if form == "with_once.py" and not has_lookup:
        module.pay = module.pay.__wrapped__
    module.provider.close()
    module.provider = provider.client()
    return module


def handle_order(jms: Jms, worker: Worker, history: DocumentHistory | None = None) -> None:
    jms.run(worker, history=history)
    jms.send("orders", ORDER)
    jms.settled()


def receipts(jms: Jms) -> set[str]:
    return {receipt.properties["uuid"] for receipt in jms.messages("receipts")}


def assert_no_crash_charges_twice(jms: Jms, worker: Worker, provider: LateProvider, *inside: Callable[..., None]) -> set[str]:
    """Return the outcomes that the crashes had."""
    outcomes = set()

    def check(scenario: Jms) -> None:
        assert len(provider.charges) <= 1, "charged twice"
        assert scenario.in_doubt or (provider.charges, receipts(scenario)) == ([17], RECEIPT)
        outcomes.add("parked" if scenario.in_doubt else "completed")

    jms.crash_everywhere(worker, [("orders", ORDER)] * 2, prepare=provider.clear, check=check, inside=inside)
    return outcomes


# -- both forms -------------------------------------------------------------------------------------------------------


@both_providers
@pytest.mark.parametrize("is_late", [False, True], ids=["prompt", "late"])
@pytest.mark.parametrize(("form", "outcomes"), [("with_key.py", {"completed"}), ("with_once.py", {"completed", "parked"})])
def test_crash_never_charges_twice(jms: Jms, form: str, outcomes: set[str], is_late: bool, replays: bool) -> None:
    provider = LateProvider(Reaction(is_late=is_late), replays=replays)
    recipe = program(form, provider)
    inside = [getattr(recipe, name) for name in ("charge", "pay") if hasattr(recipe, name)]
    assert assert_no_crash_charges_twice(jms, recipe.worker, provider, *inside) == outcomes


@both_providers
@each("reaction", NO_EFFECT)
@pytest.mark.parametrize("form", FORMS)
def test_request_without_an_effect_is_retried(jms: Jms, form: str, reaction: Reaction, replays: bool) -> None:
    provider = LateProvider(reaction, Reaction(), replays=replays)
    handle_order(jms, program(form, provider).worker)
    assert (provider.posts, provider.charges, receipts(jms)) == (2, [17], RECEIPT)


@each("reaction", DECLINED)
@pytest.mark.parametrize("form", FORMS)
def test_declined_card_is_posted_once_and_dead_lettered(jms: Jms, form: str, reaction: Reaction) -> None:
    provider = LateProvider(reaction)
    handle_order(jms, program(form, provider).worker)
    assert (provider.posts, len(jms.dead_letters), jms.in_doubt, receipts(jms)) == (1, 1, [], set())


# -- with a key -------------------------------------------------------------------------------------------------------


@each("reaction", CHARGED_BUT_TEMPORARY | {"pending": Reaction(202, "pending")})
def test_key_form_repeats_a_request_under_its_key(jms: Jms, reaction: Reaction) -> None:
    provider = LateProvider(reaction, Reaction())
    handle_order(jms, program("with_key.py", provider).worker)
    assert (provider.posts, provider.charges, receipts(jms)) == (2, [17], RECEIPT)


@both_providers
@each("reaction", {"500": Reaction(500), "503": Reaction(503), "lost": Reaction(httpx2.ReadTimeout("no answer"))})
def test_key_form_completes_a_paid_order_whatever_a_repeat_is_answered(jms: Jms, reaction: Reaction, replays: bool) -> None:
    provider = LateProvider(reaction, Reaction(), replays=replays)
    provider.failing_lookups = [httpx2.Response(404), httpx2.Response(503), httpx2.ReadTimeout("no answer")]
    handle_order(jms, program("with_key.py", provider).worker)
    assert (provider.charges, receipts(jms), jms.dead_letters) == ([17], RECEIPT, [])


def test_key_form_dead_letters_a_payment_that_stays_pending(jms: Jms) -> None:
    provider = LateProvider(Reaction(202, "pending"))
    handle_order(jms, program("with_key.py", provider).worker)
    (dead,) = jms.dead_letters
    assert (dead.properties["JMS_jmsclient_error_type"], provider.charges, receipts(jms)) == ("TransientError", [17], set())


def test_key_form_sees_the_end_of_a_payment_that_is_replayed_as_pending(jms: Jms) -> None:
    provider = LateProvider(Reaction(202, "pending"), replays=True)
    provider.failing_lookups = [httpx2.Response(200, text=state) for state in ("pending", "paid")]
    handle_order(jms, program("with_key.py", provider).worker)
    assert (provider.posts, provider.charges, receipts(jms)) == (2, [17], RECEIPT)


@each("reaction", CHARGED_BUT_UNCLEAR)
def test_key_form_dead_letters_an_unclear_answer_and_a_requeue_is_safe(jms: Jms, reaction: Reaction) -> None:
    provider = LateProvider(reaction, Reaction())
    handle_order(jms, program("with_key.py", provider).worker)
    (dead,) = jms.dead_letters
    assert (provider.posts, receipts(jms)) == (1, set())

    jms.send("orders", dead)
    jms.settled()

    assert (provider.charges, receipts(jms)) == ([17], RECEIPT)


# -- with a step ------------------------------------------------------------------------------------------------------


@both_providers
@each("reaction", CHARGED_BUT_TEMPORARY | CHARGED_BUT_UNCLEAR | {"pending": Reaction(202, "pending")})
def test_step_form_parks_an_unknown_outcome_and_done_completes_it(
    jms: Jms, history: DocumentHistory, reaction: Reaction, replays: bool
) -> None:
    provider = LateProvider(reaction, Reaction(), replays=replays)
    handle_order(jms, program("with_once.py", provider).worker, history)
    assert ([parked.reason for parked in jms.in_doubt], receipts(jms)) == (["step"], set())

    history.decide_step("queue:///orders", "17", done=True, by="operator")

    assert (jms.receive("receipts").body, provider.posts) == (ORDER, 1)


def test_step_form_repeats_a_lost_request_only_after_not_done(jms: Jms, history: DocumentHistory) -> None:
    provider = LateProvider(Reaction(httpx2.ReadTimeout("no answer"), None), Reaction())
    handle_order(jms, program("with_once.py", provider).worker, history)
    assert (len(jms.in_doubt), provider.posts) == (1, 1)

    history.decide_step("queue:///orders", "17", done=False, by="operator")

    assert (jms.receive("receipts").body, provider.charges) == (ORDER, [17])


def test_lookup_completes_a_payment_whose_answer_was_lost(jms: Jms, history: DocumentHistory) -> None:
    provider = LateProvider(Reaction(503))
    handle_order(jms, program("with_once.py", provider, has_lookup=True).worker, history)
    for parked in history.in_doubt():
        history.decide("queue:///orders", parked.id, "new", by="operator")

    assert (jms.receive("receipts").body, provider.posts) == (ORDER, 1)


@pytest.mark.parametrize(("state", "answer"), [("paid", Done()), ("pending", None), ("declined", NotDone()), (None, NotDone())])
def test_lookup_trusts_only_the_providers_own_answer(state: str | None, answer: object) -> None:
    provider = LateProvider()
    provider.states = {17: state} if state else {}
    provider.failing_lookups = [httpx2.Response(404, text="<html>")]
    find = program("with_once.py", provider).find
    with pytest.raises(httpx2.HTTPStatusError):
        find(ORDER)
    assert find(ORDER) == answer


# -- the stand-in finds a program that breaks the rules ---------------------------------------------------------------


def test_charge_without_a_key_or_a_step_is_repeated_after_a_crash(jms: Jms) -> None:
    provider, worker = LateProvider(), Worker(history="sqlite:history.db")

    @worker.trigger("orders", id_from="body.id", in_doubt="run")
    def charge(order: dict, delivery: Delivery) -> None:
        provider.client().post("/payments", json=order)
        delivery.send("receipts", order, properties={"uuid": "receipt-17"})

    with pytest.raises(AssertionError, match="charged twice"):
        assert_no_crash_charges_twice(jms, worker, provider, charge)
