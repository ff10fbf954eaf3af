"""The two programs of docs/howto/outside-calls.md charge once and lose no receipt, whatever the provider does."""

from __future__ import annotations

from collections.abc import Callable, Iterator
from pathlib import Path
from types import ModuleType

import httpx2
import pytest

from jmsclient import Delivery, Retry, Status, Worker
from jmsclient.history import DocumentHistory, open_history
from jmsclient.testing import Jms
from tests.support.docs import load_block
from tests.support.late_provider import LateProvider, Reaction

pytestmark = pytest.mark.slow

ORDER = {"id": 17, "cents": 900}
RECEIPT = {"receipt-17"}
FORMS = ["with_key.py", "with_lookup.py"]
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
NO_EFFECT = {**{error.__name__: Reaction(error("not sent"), None) for error in NOT_SENT}, "429": Reaction(429, None)}
DECLINED = {"200": Reaction(state="declined"), **{str(status): Reaction(status, None) for status in (400, 401, 402, 403, 422)}}
FAILED_LOOKUPS = {
    "timeout": lambda: httpx2.ReadTimeout("no answer"),
    "503": lambda: httpx2.Response(503, text="paid"),
    "empty": lambda: httpx2.Response(200),
    "html": lambda: httpx2.Response(200, text="<html>"),
    "redirect": lambda: httpx2.Response(302, headers={"Location": "/login"}),
}


@pytest.fixture(autouse=True)
def _folder(tmp_path: Path, monkeypatch: pytest.MonkeyPatch) -> None:
    monkeypatch.chdir(tmp_path)


@pytest.fixture
def history(jms: Jms) -> Iterator[DocumentHistory]:
    with open_history("sqlite:history.db", namespace="shop") as history:
        yield history
        jms.stop()


def each(name: str, cases: dict[str, object]) -> pytest.MarkDecorator:
    return pytest.mark.parametrize(name, cases.values(), ids=cases.keys())


def program(form: str, provider: LateProvider) -> ModuleType:
    module = load_block("docs/howto/outside-calls.md", form, Path.cwd())
    module.provider.close()
    module.provider = provider.client()
    return module


def handle_order(jms: Jms, worker: Worker, history: DocumentHistory | None = None) -> None:
    jms.run(worker, history=history)
    jms.send("orders", ORDER)
    jms.settled()


def receipts(jms: Jms) -> set[str]:
    return {receipt.properties["uuid"] for receipt in jms.messages("receipts")}


def assert_no_crash_charges_twice(jms: Jms, worker: Worker, handler: Callable[..., None], provider: LateProvider) -> set[str]:
    """Return the outcomes that the crashes had."""
    outcomes = set()

    def check(scenario: Jms) -> None:
        assert len(provider.charges) <= 1, "charged twice"
        assert scenario.in_doubt or (provider.charges, receipts(scenario)) == ([17], RECEIPT)
        outcomes.add("parked" if scenario.in_doubt else "completed")

    jms.crash_everywhere(worker, [("orders", ORDER)] * 2, prepare=provider.clear, check=check, inside=[handler])
    return outcomes


# -- both forms -------------------------------------------------------------------------------------------------------


@pytest.mark.parametrize("is_late", [False, True], ids=["prompt", "late"])
@pytest.mark.parametrize(("form", "outcomes"), [("with_key.py", {"completed"}), ("with_lookup.py", {"completed", "parked"})])
def test_crash_never_charges_twice(jms: Jms, form: str, outcomes: set[str], is_late: bool) -> None:
    provider = LateProvider(Reaction(is_late=is_late))
    recipe = program(form, provider)
    assert assert_no_crash_charges_twice(jms, recipe.worker, recipe.charge, provider) == outcomes


@each("reaction", NO_EFFECT)
@pytest.mark.parametrize("form", FORMS)
def test_request_without_an_effect_is_retried(jms: Jms, form: str, reaction: Reaction) -> None:
    provider = LateProvider(reaction, Reaction())
    handle_order(jms, program(form, provider).worker)
    assert (provider.posts, provider.charges, receipts(jms)) == (2, [17], RECEIPT)


@each("reaction", DECLINED)
@pytest.mark.parametrize("form", FORMS)
def test_declined_card_is_posted_once_and_dead_lettered(jms: Jms, form: str, reaction: Reaction) -> None:
    provider = LateProvider(reaction)
    handle_order(jms, program(form, provider).worker)
    assert (provider.posts, len(jms.dead_letters), jms.in_doubt, receipts(jms)) == (1, 1, [], set())


@pytest.mark.parametrize("form", FORMS)
def test_payment_that_stays_pending_is_charged_once_and_dead_lettered(jms: Jms, form: str) -> None:
    provider = LateProvider(Reaction(202, "pending"))
    handle_order(jms, program(form, provider).worker)
    (dead,) = jms.dead_letters
    assert (dead.properties["JMS_jmsclient_error_type"], provider.charges, receipts(jms)) == ("TransientError", [17], set())


# -- with a key -------------------------------------------------------------------------------------------------------


@each("reaction", CHARGED_BUT_TEMPORARY | {"pending": Reaction(202, "pending")})
def test_key_form_repeats_a_request_under_its_key(jms: Jms, reaction: Reaction) -> None:
    provider = LateProvider(reaction, Reaction())
    handle_order(jms, program("with_key.py", provider).worker)
    assert (provider.posts, provider.charges, receipts(jms)) == (2, [17], RECEIPT)


@pytest.mark.parametrize("replays", [False, True], ids=["current state", "replay"])
@each("reaction", {"500": Reaction(500), "503": Reaction(503), "lost": Reaction(httpx2.ReadTimeout("no answer"))})
def test_key_form_completes_a_paid_order_whatever_a_repeat_is_answered(jms: Jms, reaction: Reaction, replays: bool) -> None:
    provider = LateProvider(reaction, Reaction(), replays=replays)
    provider.failing_lookups = [httpx2.Response(404), httpx2.Response(503), httpx2.ReadTimeout("no answer")]
    handle_order(jms, program("with_key.py", provider).worker)
    assert (provider.charges, receipts(jms), jms.dead_letters) == ([17], RECEIPT, [])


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


# -- with a lookup ----------------------------------------------------------------------------------------------------


@each("reaction", CHARGED_BUT_TEMPORARY | CHARGED_BUT_UNCLEAR | {"never arrived": Reaction(httpx2.ReadTimeout("no answer"), None)})
def test_lookup_form_parks_an_unknown_outcome_and_deciding_new_completes_it(
    jms: Jms, history: DocumentHistory, reaction: Reaction
) -> None:
    provider = LateProvider(reaction, Reaction())
    handle_order(jms, program("with_lookup.py", provider).worker, history)
    (parked,) = jms.in_doubt
    assert (parked.reason, provider.posts, receipts(jms)) == ("handler", 1, set())

    provider.catch_up()
    history.decide("queue:///orders", "17", Status.NEW, by="operator")

    assert jms.receive("receipts").body == ORDER
    assert provider.charges == [17]


def test_lookup_form_waits_for_a_pending_payment(jms: Jms) -> None:
    provider = LateProvider()
    provider.states[17] = "paid"
    provider.failing_lookups = [httpx2.Response(200, text="pending")]
    handle_order(jms, program("with_lookup.py", provider).worker)
    assert (provider.failing_lookups, provider.posts, receipts(jms)) == ([], 0, RECEIPT)


@each("failure", FAILED_LOOKUPS)
def test_failed_lookup_is_retried_and_never_leads_to_a_charge(jms: Jms, failure: Callable[[], object]) -> None:
    provider = LateProvider()
    provider.states[17] = "paid"
    provider.failing_lookups = [failure()]
    handle_order(jms, program("with_lookup.py", provider).worker)
    assert (provider.failing_lookups, provider.posts, receipts(jms)) == ([], 0, RECEIPT)


@each("failure", FAILED_LOOKUPS)
def test_failed_lookup_after_a_crash_parks_the_order(jms: Jms, history: DocumentHistory, failure: Callable[[], object]) -> None:
    provider = LateProvider()
    provider.failing_lookups = [failure()]
    history.claim("queue:///orders", "17", source="key", lease=0.001)
    handle_order(jms, program("with_lookup.py", provider).worker, history)
    assert ([parked.reason for parked in jms.in_doubt], provider.posts) == (["resolver_failed"], 0)


# -- the stand-in finds a program that breaks the rules ---------------------------------------------------------------


def trusting_program(client: httpx2.Client) -> tuple[Worker, Callable[..., None]]:
    """Return a worker that takes "no payment" for New: the recipe of release 0.16.0, with a retry."""
    worker = Worker(name="shop", history="sqlite:history.db")
    retry = Retry(3, on=(httpx2.TransportError,))

    def state_of(order: dict) -> str:
        return client.get(f"/payments/{order['id']}").text

    def is_payment_clear(order: dict) -> Status:
        return Status.IN_DOUBT if state_of(order) == "pending" else Status.NEW

    @worker.trigger("orders", id_from="body.id", retry=retry, outbox=True, resolver=is_payment_clear)
    def charge(order: dict, delivery: Delivery) -> None:
        if state_of(order) != "paid":
            client.post("/payments", json=order)
        delivery.send("receipts", order, properties={"uuid": f"receipt-{order['id']}"})

    return worker, charge


def test_trusting_a_lookup_passes_with_a_prompt_provider(jms: Jms) -> None:
    provider = LateProvider()
    assert assert_no_crash_charges_twice(jms, *trusting_program(provider.client()), provider) == {"completed"}


def test_trusting_a_lookup_charges_twice_after_a_crash_with_a_late_provider(jms: Jms) -> None:
    provider = LateProvider(Reaction(is_late=True))
    with pytest.raises(AssertionError, match="charged twice"):
        assert_no_crash_charges_twice(jms, *trusting_program(provider.client()), provider)


def test_trusting_a_lookup_charges_twice_after_a_lost_answer(jms: Jms) -> None:
    provider = LateProvider(Reaction(httpx2.ReadTimeout("no answer"), is_late=True), Reaction())
    handle_order(jms, trusting_program(provider.client())[0])
    assert provider.charges == [17, 17]


# -- the fake of docs/howto/testing.md --------------------------------------------------------------------------------


def search_with_fake(jms: Jms, fake: ModuleType, worker: Worker, handler: Callable[..., None]) -> int:
    """Call `crash_everywhere` as the page says."""
    orders = [("orders", ORDER)]
    return jms.crash_everywhere(
        worker, orders, inside=[handler], prepare=fake.charges.clear, check=lambda _: len(fake.charges) <= 1
    )


@pytest.mark.parametrize("form", FORMS)
def test_documented_fake_passes_both_forms(jms: Jms, form: str) -> None:
    fake, recipe = load_block("docs/howto/testing.md", "fake_provider.py", Path.cwd()), program(form, LateProvider())
    recipe.provider = fake.provider
    assert search_with_fake(jms, fake, recipe.worker, recipe.charge) > 0
    assert len(fake.charges) == 1


def test_documented_fake_fails_a_program_that_trusts_a_lookup(jms: Jms) -> None:
    fake = load_block("docs/howto/testing.md", "fake_provider.py", Path.cwd())
    with pytest.raises(AssertionError):
        search_with_fake(jms, fake, *trusting_program(fake.provider))
    assert len(fake.charges) == 2
