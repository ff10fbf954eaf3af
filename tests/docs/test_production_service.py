"""The service of docs/tutorial/production-service.md buys each label once and loses no message, whatever the carrier does."""

from __future__ import annotations

import sys
from collections.abc import Callable, Iterator
from pathlib import Path
from types import ModuleType

import httpx2
import pytest

from jmsclient import Status
from jmsclient.history import DocumentHistory, open_history
from jmsclient.testing import Jms
from tests.support.cli import CommandLine, jmsclient  # noqa: F401  a fixture
from tests.support.docs import ROOT, block_of, blocks, load_block, load_program
from tests.support.late_provider import LateProvider, Reaction
from tests.support.pytest_runner import run_pytest
from tests.support.waiting import wait_until

pytestmark = pytest.mark.slow

PAGE = "docs/tutorial/production-service.md"
TRIGGER = "queue:///shipments"
BOUGHT = Reaction(state="bought")
UNCLEAR = {
    "timeout": Reaction(httpx2.ReadTimeout("no answer"), "bought", is_late=True),
    "cut": Reaction(httpx2.ReadError("cut"), "bought", is_late=True),
    **{str(status): Reaction(status, "bought", is_late=True) for status in (409, 502, 503, 504)},
}
UNCLEAR_WITHOUT_A_KEY = UNCLEAR | {
    "500": Reaction(500, "bought", is_late=True),
    "html": Reaction(200, "bought", text="<html>", is_late=True),
    "never arrived": Reaction(httpx2.ReadTimeout("no answer"), None),
}


class Carrier(LateProvider):
    """Adds an outage, in which every request gets the answer or error `outage`. It ends at the second health check."""

    outage: int | Exception | None = None
    health_checks = 0
    """Only a suspended trigger makes them."""

    def _respond(self, request: httpx2.Request) -> httpx2.Response:
        if request.url.path == "/status":
            self.health_checks += 1
            if self.health_checks > 1:
                self.outage = None
                return httpx2.Response(200)
        if isinstance(self.outage, Exception):
            raise self.outage
        return super()._respond(request) if self.outage is None else httpx2.Response(self.outage)


class SkippedTime:
    """Replaces the module `time` in the handler, whose polling then takes no real time."""

    now = 0.0

    def monotonic(self) -> float:
        return self.now

    def sleep(self, seconds: float) -> None:
        self.now += seconds


Build = Callable[..., ModuleType]


@pytest.fixture
def build(tmp_path: Path, monkeypatch: pytest.MonkeyPatch) -> Build:
    """Return a function that loads `app.py` with a carrier. With `has_key`, it makes the changes of the page's step 3."""
    monkeypatch.chdir(tmp_path)
    monkeypatch.setenv("JMSCLIENT_HISTORY", "sqlite:history.db")

    def load(carrier: Carrier, *, has_key: bool = False) -> ModuleType:
        client = load_block(PAGE, "carrier.py", tmp_path)
        client.client.close()
        client.client = carrier.client()
        monkeypatch.setitem(sys.modules, "carrier", client)
        text = block_of(PAGE, "app.py")
        if has_key:
            client.buy = load_block(PAGE, "with_key.py", tmp_path).buy
            text = text.replace("resolver=has_label", 'in_doubt="run"')
        (tmp_path / "app.py").write_text(text, encoding="utf-8")
        app = load_program(tmp_path / "app.py")
        app.time = SkippedTime()
        return app

    return load


@pytest.fixture
def history(jms: Jms, build: Build) -> Iterator[DocumentHistory]:
    with open_history("sqlite:history.db", namespace="parcels") as history:
        yield history
        jms.stop()


def shipment(number: int) -> dict[str, object]:
    return {"id": number, "customer": f"customer-{number}", "address": "1 Main Street"}


def handle(jms: Jms, *numbers: int) -> None:
    for number in numbers:
        jms.send("shipments", shipment(number))
        jms.settled()


def labels(jms: Jms) -> set[str]:
    return {label.properties["uuid"] for label in jms.messages("labels")}


def test_own_test_passes_and_the_commands_find_the_service(jmsclient: CommandLine) -> None:  # noqa: F811
    for block in blocks(ROOT / PAGE):
        if block.file is not None:
            jmsclient.write(block.file, block.text)
    assert "= 1 passed" in run_pytest(jmsclient.folder)
    explained = jmsclient("explain", "feeds:worker")
    assert explained.returncode == 0, explained.stderr
    assert [name for name in ("shipments", "positions", "depots") if name not in explained.stdout] == []


@pytest.mark.parametrize("is_late", [False, True], ids=["prompt", "late"])
@pytest.mark.parametrize(("has_key", "expected"), [(False, {"completed", "parked"}), (True, {"completed"})], ids=["lookup", "key"])
def test_crash_never_buys_twice(jms: Jms, build: Build, has_key: bool, expected: set[str], is_late: bool) -> None:
    carrier, outcomes = Carrier(Reaction(state="bought", is_late=is_late)), set()
    app = build(carrier, has_key=has_key)

    def check(scenario: Jms) -> None:
        assert len(carrier.charges) <= 1, "bought twice"
        assert scenario.in_doubt or (carrier.charges, labels(scenario)) == ([17], {"label-17"})
        outcomes.add("parked" if scenario.in_doubt else "completed")

    jms.crash_everywhere(app.worker, [("shipments", shipment(17))] * 2, prepare=carrier.clear, check=check, inside=[app.ship])
    assert outcomes == expected


@pytest.mark.parametrize("reaction", UNCLEAR_WITHOUT_A_KEY.values(), ids=UNCLEAR_WITHOUT_A_KEY.keys())
def test_unclear_purchase_is_parked_and_deciding_new_completes_it(
    jms: Jms, build: Build, history: DocumentHistory, reaction: Reaction
) -> None:
    carrier = Carrier(reaction, BOUGHT)
    jms.run(build(carrier).worker, history=history)
    handle(jms, 17)
    assert ([parked.reason for parked in jms.in_doubt], carrier.posts, labels(jms)) == (["handler"], 1, set())

    carrier.catch_up()
    history.decide(TRIGGER, "17", Status.NEW, by="operator")

    assert jms.receive("labels").body == shipment(17)
    assert carrier.charges == [17]


@pytest.mark.parametrize("reaction", UNCLEAR.values(), ids=UNCLEAR.keys())
def test_unclear_purchase_is_repeated_under_its_key(jms: Jms, build: Build, reaction: Reaction) -> None:
    carrier = Carrier(reaction, BOUGHT)
    jms.run(build(carrier, has_key=True).worker)
    handle(jms, 17)
    assert (carrier.posts, carrier.charges, labels(jms)) == (2, [17], {"label-17"})


@pytest.mark.parametrize("answer", [httpx2.ConnectError("refused"), 429], ids=["not sent", "429"])
def test_purchase_without_an_effect_is_retried(jms: Jms, build: Build, answer: int | Exception) -> None:
    carrier = Carrier(Reaction(answer, None), BOUGHT)
    jms.run(build(carrier).worker)
    handle(jms, 17)
    assert (carrier.posts, carrier.charges, labels(jms)) == (2, [17], {"label-17"})


@pytest.mark.parametrize(
    ("has_key", "reaction", "parked", "dead"),
    [
        pytest.param(False, Reaction(500, None), 1, 0, id="500"),
        pytest.param(True, Reaction(500, None), 0, 1, id="500 with a key"),
        pytest.param(False, Reaction(202, "pending"), 1, 0, id="pending"),
        pytest.param(False, Reaction(202, "pending", is_late=True), 1, 0, id="pending and late"),
        pytest.param(True, Reaction(202, "pending"), 1, 0, id="pending with a key"),
        pytest.param(False, Reaction(422, None), 0, 1, id="422"),
        pytest.param(False, Reaction(200, "refused"), 0, 1, id="refused"),
    ],
)
def test_one_bad_shipment_is_posted_once_and_pauses_no_other(
    jms: Jms, build: Build, has_key: bool, reaction: Reaction, parked: int, dead: int
) -> None:
    carrier = Carrier(reaction, BOUGHT)
    jms.run(build(carrier, has_key=has_key).worker)
    handle(jms, 17, 18)
    assert (len(jms.in_doubt), len(jms.dead_letters), carrier.posts, labels(jms)) == (parked, dead, 2, {"label-18"})


def test_lookup_that_answers_500_dead_letters_only_its_shipment(jms: Jms, build: Build) -> None:
    carrier = Carrier(BOUGHT)
    carrier.failing_lookups = [httpx2.Response(500)]
    jms.run(build(carrier).worker)
    handle(jms, 17, 18)
    assert (len(jms.dead_letters), carrier.charges, labels(jms)) == (1, [18], {"label-18"})


def test_label_that_is_pending_after_a_crash_is_awaited(jms: Jms, build: Build, history: DocumentHistory) -> None:
    carrier = Carrier(BOUGHT)
    carrier.states[17] = "bought"
    carrier.failing_lookups = [httpx2.Response(200, text="pending") for _ in range(4)]
    history.claim(TRIGGER, "17", source="key", lease=0.001)
    jms.run(build(carrier).worker, history=history)
    handle(jms, 17)
    assert (carrier.failing_lookups, carrier.posts, jms.in_doubt, labels(jms)) == ([], 0, [], {"label-17"})


@pytest.mark.parametrize("has_crashed", [False, True], ids=["handler", "resolver"])
@pytest.mark.parametrize("outage", [httpx2.ConnectError("refused"), 503], ids=["unreachable", "503"])
def test_outage_suspends_the_trigger_until_the_monitor_succeeds(
    jms: Jms, build: Build, history: DocumentHistory, outage: int | Exception, has_crashed: bool
) -> None:
    carrier = Carrier(BOUGHT)
    carrier.outage = outage
    if has_crashed:
        carrier.states[17] = "bought"
        history.claim(TRIGGER, "17", source="key", lease=0.001)
    jms.run(build(carrier).worker, history=history)
    jms.send("shipments", shipment(17))
    assert jms.receive("labels").body == shipment(17)
    assert (carrier.health_checks, carrier.posts, jms.in_doubt, jms.dead_letters) == (2, 0 if has_crashed else 1, [], [])


def test_crash_during_an_outage_parks_a_purchase_that_the_lookup_misses(jms: Jms, build: Build, history: DocumentHistory) -> None:
    carrier = Carrier(BOUGHT)
    carrier.outage = 503
    history.claim(TRIGGER, "17", source="key", lease=0.001)
    jms.run(build(carrier).worker, history=history)
    jms.send("shipments", shipment(17))
    assert ([parked.reason for parked in jms.in_doubt], carrier.health_checks, carrier.posts) == (["resolver"], 2, 0)


def test_outage_that_answers_500_suspends_the_trigger_after_ten_shipments(jms: Jms, build: Build) -> None:
    carrier = Carrier(BOUGHT)
    carrier.outage = 500
    worker = build(carrier).worker
    jms.run(worker)
    handle(jms, *range(9))
    assert (len(jms.dead_letters), worker.triggers["shipments"].state) == (9, "enabled")

    jms.send("shipments", shipment(9))

    wait_until(lambda: worker.triggers["shipments"].state == "suspended")
    assert (len(jms.dead_letters), carrier.posts) == (10, 0)
