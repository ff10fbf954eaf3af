"""The guide's trigger for shipments repeats no call and loses no message, whatever the carrier does."""

from __future__ import annotations

import asyncio
import re
import sys
import threading
from collections.abc import Callable, Iterator
from pathlib import Path
from types import ModuleType

import httpx2
import pytest

from jmsclient import Worker
from jmsclient.history import DocumentHistory, open_history
from jmsclient.testing import Jms
from tests.support.docs import guide_files, load_program
from tests.support.late_provider import LateProvider, Reaction
from tests.support.pytest_runner import run_pytest
from tests.support.waiting import wait_until

pytestmark = pytest.mark.slow

TRIGGER = "queue:///shipments"
BOUGHT, BOOKED = Reaction(state='{"reference": "L17"}'), Reaction(state='{"reference": "P17"}')
SHIPPED = {"id": 17, "label": "L17", "pickup": "P17"}
STEPS = {"buy": ("/labels", BOUGHT, "L17"), "book": ("/pickups", BOOKED, "P17")}
UNCLEAR = {
    "timeout": {"answer": httpx2.ReadTimeout("no answer")},
    "cut": {"answer": httpx2.ReadError("cut")},
    "html": {"text": "<html>"},
    "redirect": {"answer": 303},
    **{str(status): {"answer": status} for status in (409, 500, 503)},
}
each_step = pytest.mark.parametrize("step", STEPS)


class Carrier:
    """Has one provider for labels and one for pickups. `reactions` come first for the call of `step`, which then succeeds."""

    def __init__(self, step: str = "buy", *reactions: Reaction) -> None:
        self.path = STEPS[step][0]
        self.providers = {
            path: LateProvider(*(reactions if path == self.path else ()), success) for path, success, _ in STEPS.values()
        }
        self.outage: Exception | int | None = None
        """What the call of `step` gets until the second health check."""
        self.health_checks = 0
        """Only a suspended trigger makes them."""
        self.is_down = False
        """Whether every request gets a 503."""
        self.hangs = False
        self.is_hanging, self.is_released = threading.Event(), threading.Event()

    @property
    def effects(self) -> list[list[int]]:
        return [provider.charges for provider in self.providers.values()]

    @property
    def posts(self) -> int:
        return self.providers[self.path].posts

    def clear(self) -> None:
        for provider in self.providers.values():
            provider.clear()

    def respond(self, request: httpx2.Request) -> httpx2.Response:
        answer = self._answer(request)
        if self._starts_hanging(request):
            assert self.is_released.wait(30)
        return answer

    async def respond_async(self, request: httpx2.Request) -> httpx2.Response:
        answer = self._answer(request)
        await asyncio.sleep(30 if self._starts_hanging(request) else 0)
        return answer

    def _starts_hanging(self, request: httpx2.Request) -> bool:
        if hangs := self.hangs and (request.method, request.url.path) == ("POST", self.path):
            self.is_hanging.set()
        return hangs

    def _answer(self, request: httpx2.Request) -> httpx2.Response:
        if self.is_down:
            return httpx2.Response(503)
        if request.url.path == "/status":
            self.health_checks += 1
            if self.health_checks > 1:
                self.outage = None
            return httpx2.Response(200 if self.outage is None else 503)
        if request.method == "GET":
            state = self.providers[request.url.path].states.get(int(request.url.params["id"]))
            return httpx2.Response(200, text=f"[{state or ''}]")
        if self.outage is None or request.url.path != self.path:
            return self.providers[request.url.path].respond(request)
        if isinstance(self.outage, Exception):
            raise self.outage
        return httpx2.Response(self.outage)


def as_async(text: str) -> str:
    """Make the changes that the guide lists for asyncio."""
    text = re.sub(r"^def (find|post|ship)\(", r"async \g<0>", text, flags=re.MULTILINE)
    return re.sub(r"= (client\.|delivery\.once)", r"= await \1", text).replace("httpx2.Client", "httpx2.AsyncClient")


Build = Callable[..., ModuleType]


@pytest.fixture(params=[str, as_async], ids=["plain", "async"])
def style(request: pytest.FixtureRequest) -> Callable[[str], str]:
    return request.param


@pytest.fixture
def build(style: Callable[[str], str], tmp_path: Path, monkeypatch: pytest.MonkeyPatch) -> Build:
    """Return a function that loads `shipments.py` with a carrier, and adds a `worker` for its router."""
    monkeypatch.chdir(tmp_path)
    monkeypatch.setenv("JMSCLIENT_HISTORY", "sqlite:history.db")

    def load(name: str, old: str, new: str) -> ModuleType:
        (tmp_path / name).write_text(style(re.sub(old, new, guide_files()[name])), encoding="utf-8")
        return load_program(tmp_path / name)

    def build(carrier: Carrier, *, has_lookup: bool = True, settings: str = "") -> ModuleType:
        module = load("carrier.py", "" if has_lookup else "@resolved_by.*\n", "")
        transport = httpx2.MockTransport(carrier.respond_async if style is as_async else carrier.respond)
        module.client = type(module.client)(base_url="http://carrier.test", transport=transport)
        monkeypatch.setattr(httpx2, "get", lambda url, timeout: carrier.respond(httpx2.Request("GET", url)))
        monkeypatch.setitem(sys.modules, "carrier", module)
        shipments = load("shipments.py", "(?=timeout=25)", settings)
        shipments.worker = Worker(name="parcels")
        shipments.worker.include(shipments.router)
        return shipments

    return build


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


def shipped(jms: Jms) -> set[str]:
    return {message.properties["uuid"] for message in jms.messages("shipped")}


def assert_shipped_once(jms: Jms, carrier: Carrier) -> None:
    assert (jms.receive("shipped").body, carrier.effects) == (SHIPPED, [[17], [17]])


def test_own_tests_pass_with_asyncio(tmp_path: Path) -> None:
    """test_examples.py runs them as they are."""
    for name, text in guide_files().items():
        (tmp_path / name).write_text(as_async(text) if name in ("carrier.py", "shipments.py") else text, encoding="utf-8")
    tests = tmp_path / "test_parcels.py"
    tests.write_text(tests.read_text(encoding="utf-8").replace("httpx2.Client", "httpx2.AsyncClient"), encoding="utf-8")
    assert "= 1 passed" in run_pytest(tmp_path, "-k", "repeats_no_call")


@each_step
@pytest.mark.parametrize("arrives", [True, False], ids=["answer lost", "request lost"])
def test_worker_finishes_an_unclear_call_and_then_the_customers_next_shipment(
    jms: Jms, build: Build, step: str, arrives: bool
) -> None:
    carrier = Carrier(step, Reaction(503, STEPS[step][1].state if arrives else None))
    jms.run(build(carrier).worker)
    jms.send("shipments", shipment(17))
    jms.send("shipments", shipment(17) | {"id": 18})

    assert [jms.receive("shipped").body for _ in range(2)] == [SHIPPED, SHIPPED | {"id": 18}]
    assert (carrier.effects, carrier.posts) == ([[17, 18], [17, 18]], 2 if arrives else 3)


def test_crash_without_a_lookup_repeats_no_call_and_parks_only_inside_a_step(jms: Jms, build: Build) -> None:
    carrier, outcomes = Carrier(), set()
    app = build(carrier, has_lookup=False)

    def check(scenario: Jms) -> None:
        assert max(map(len, carrier.effects)) <= 1, "called twice"
        assert scenario.in_doubt or (carrier.effects, shipped(scenario)) == ([[17], [17]], {"shipped-17"})
        outcomes.update([parked.reason for parked in scenario.in_doubt] or ["completed"])

    messages = [("shipments", shipment(17))] * 2
    jms.crash_everywhere(app.worker, messages, prepare=carrier.clear, check=check, inside=[app.ship, app.carrier.post])
    assert outcomes == {"completed", "step"}


@each_step
@pytest.mark.parametrize("failure", UNCLEAR.values(), ids=UNCLEAR.keys())
def test_unclear_call_without_a_lookup_is_parked_and_done_completes_it(
    jms: Jms, build: Build, history: DocumentHistory, step: str, failure: dict[str, object]
) -> None:
    _, success, reference = STEPS[step]
    carrier = Carrier(step, Reaction(state=success.state, **failure))
    jms.run(build(carrier, has_lookup=False).worker, history=history)
    handle(jms, 17)
    assert ([parked.reason for parked in jms.in_doubt], carrier.posts, shipped(jms)) == (["step"], 1, set())

    history.decide_step(TRIGGER, "17", done=True, result=reference, by="operator")

    assert_shipped_once(jms, carrier)
    assert carrier.health_checks == 0


@each_step
def test_call_that_never_arrived_is_repeated_after_not_done(jms: Jms, build: Build, history: DocumentHistory, step: str) -> None:
    carrier = Carrier(step, Reaction(httpx2.ReadTimeout("no answer"), None))
    jms.run(build(carrier, has_lookup=False).worker, history=history)
    handle(jms, 17)
    history.decide_step(TRIGGER, "17", done=False, by="operator")
    assert_shipped_once(jms, carrier)


@each_step
@pytest.mark.parametrize("answer", [httpx2.ConnectError("refused"), 429], ids=["not sent", "429"])
def test_call_without_an_effect_is_retried(jms: Jms, build: Build, step: str, answer: int | Exception) -> None:
    carrier = Carrier(step, Reaction(answer, None))
    jms.run(build(carrier).worker)
    handle(jms, 17)
    assert_shipped_once(jms, carrier)
    assert carrier.posts == 2


@pytest.mark.parametrize(("status", "parked", "dead"), [(500, 1, 0), (422, 0, 1)])
def test_one_bad_shipment_is_posted_once_and_pauses_no_other(jms: Jms, build: Build, status: int, parked: int, dead: int) -> None:
    carrier = Carrier("buy", Reaction(status, None))
    jms.run(build(carrier, has_lookup=False).worker)
    handle(jms, 17, 18)
    assert (len(jms.in_doubt), len(jms.dead_letters), carrier.posts, shipped(jms)) == (parked, dead, 2, {"shipped-18"})


def test_requeue_after_a_refused_pickup_buys_no_second_label(jms: Jms, build: Build) -> None:
    carrier = Carrier("book", Reaction(422, None))
    jms.run(build(carrier).worker)
    handle(jms, 17)
    (dead,) = jms.dead_letters
    jms.send("shipments", dead)
    assert_shipped_once(jms, carrier)


@each_step
@pytest.mark.parametrize("outage", [httpx2.ConnectError("refused"), 401, 429], ids=["unreachable", "401", "429"])
def test_outage_suspends_the_trigger_until_the_monitor_succeeds(jms: Jms, build: Build, step: str, outage: int | Exception) -> None:
    carrier = Carrier(step)
    carrier.outage = outage
    jms.run(build(carrier).worker)
    jms.send("shipments", shipment(17))
    assert_shipped_once(jms, carrier)
    assert (carrier.health_checks, jms.in_doubt, jms.dead_letters) == (2, [], [])


def test_outage_that_answers_503_suspends_the_trigger_after_ten_shipments(jms: Jms, build: Build) -> None:
    carrier = Carrier()
    carrier.outage = 503
    worker = build(carrier, has_lookup=False).worker
    jms.run(worker)
    handle(jms, *range(9))
    assert (len(jms.in_doubt), worker.triggers["shipments"].state) == (9, "enabled")

    jms.send("shipments", shipment(9))

    wait_until(lambda: worker.triggers["shipments"].state == "suspended")
    assert len(jms.in_doubt) == 10


@pytest.mark.parametrize("style", [str], ids=["plain"])
def test_shipments_need_no_decision_after_a_long_outage(jms: Jms, build: Build) -> None:
    carrier = Carrier()
    carrier.is_down = True
    jms.run(build(carrier).worker)
    jms.send("shipments", shipment(17))
    jms.send("shipments", shipment(17) | {"id": 18})
    assert (len(jms.in_doubt), len(jms.followers)) == (1, 1)
    assert jms.clock.offset > 2 * 3600

    carrier.is_down = False

    assert [jms.receive("shipped").body for _ in range(2)] == [SHIPPED, SHIPPED | {"id": 18}]
    assert (carrier.effects, jms.in_doubt) == ([[17, 18], [17, 18]], [])


@each_step
def test_hang_parks_the_shipment_and_the_worker_completes_it(jms: Jms, build: Build, step: str) -> None:
    carrier = Carrier(step)
    carrier.hangs = True
    worker = build(carrier).worker
    jms.run(worker)
    jms.send("shipments", shipment(17))
    assert carrier.is_hanging.wait(30)
    jms.clock.advance(26)
    wait_until(lambda: worker.triggers["shipments"].counters["parked"])
    carrier.is_released.set()

    assert_shipped_once(jms, carrier)
    assert carrier.posts == 1
