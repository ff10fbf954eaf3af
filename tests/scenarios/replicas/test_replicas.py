"""Two replicas, each a real process, keep every key's order through updates and faults. `-rP` shows the pauses."""

import secrets
import signal
import time
from contextlib import ExitStack, contextmanager, nullcontext
from urllib.parse import quote

import pytest

from tests.scenarios.replicas.service import Service
from tests.support.brokers.artemis import VISITOR
from tests.support.brokers.jms_providers import ARTEMIS_CLIENT, fetch
from tests.support.brokers.launching import NotAvailable, need
from tests.support.brokers.proxy import Proxy
from tests.support.environment import unavailable
from tests.support.servers.redis import RedisServer
from tests.support.waiting import wait_until

pytestmark = [pytest.mark.real, pytest.mark.slow, pytest.mark.timeout(300), pytest.mark.rule("TR-71")]

COUNTING_ROUTES = ("artemis", "core", "rabbitmq")
ROUTES = (*COUNTING_ROUTES, "artemis_without_rights")
"""A user who may not manage Artemis gets no count over AMQP, so that a standby browses."""


def on_routes(*routes, usual=None):
    """Run a test on these routes. Only the route `usual` runs below the full level."""
    cases = [pytest.param(route, marks=() if route == usual else pytest.mark.full) for route in routes]
    return pytest.mark.parametrize("service", cases, indirect=True)


@pytest.fixture
def redis(tmp_path):
    try:
        server = RedisServer(tmp_path / "redis", program=need("redis-server"))
    except NotAvailable as reason:
        unavailable(str(reason))
    yield server
    server.stop()


@pytest.fixture
def service(request, tmp_path, redis):
    route = request.param
    broker = request.getfixturevalue("rabbitmq42" if route == "rabbitmq" else "artemis")
    url = broker.url
    if route == "core":
        url = f"{url.replace('amqp', 'artemis', 1)}?classpath={quote(str(fetch(ARTEMIS_CLIENT)))}"
    elif route == "artemis_without_rights":
        url = url.replace(f"//{broker.user}:", f"//{VISITOR}:", 1)
    with Service(tmp_path, broker.url, url, redis.url, f"policies-{secrets.token_hex(6)}") as service:
        yield service


class SharedProxy(Proxy):
    """A proxy whose cuts can spare a client. Both replicas use its URL."""

    @contextmanager
    def sparing_new_connections(self):
        count = len(self._pairs)
        yield
        self._spared, self._pairs = self._pairs[count:], self._pairs[:count]

    def __exit__(self, *error):
        self._pairs += getattr(self, "_spared", ())
        super().__exit__(*error)


def start_pair(service, proxy=None):
    """Start an active replica and a standby under traffic, and return the active one's process. `proxy` cuts only that one."""
    url = proxy and proxy.url
    active = service.start("active", url)
    service.begin_traffic()
    with proxy.sparing_new_connections() if proxy else nullcontext():
        service.start("standby", url)
    service.wait_for_calls("active")
    assert not service.calls(replica="standby")
    return active


@on_routes(*ROUTES, usual="artemis")
def test_rolling_update_keeps_the_order_and_pauses_briefly(service):
    service.stop(start_pair(service))
    service.wait_for_calls("standby")
    service.assert_order_is_kept()
    pause = service.pause_between("active", "standby")
    print(f"the hand-over paused for {pause:.2f} s")
    assert pause <= 3


@on_routes(*ROUTES, usual="core")
def test_kill_keeps_the_order(service):
    start_pair(service).kill()
    service.wait_for_calls("standby")
    service.assert_order_is_kept()
    print(f"the takeover paused for {service.pause_between('active', 'standby'):.2f} s")


@on_routes(*ROUTES)
def test_freeze_keeps_the_order(service):
    active = start_pair(service)
    active.send_signal(signal.SIGSTOP)
    service.let_pass(8)
    active.send_signal(signal.SIGCONT)
    service.wait_for_calls("active")
    service.assert_order_is_kept()
    assert not service.calls(replica="standby")


@on_routes(*ROUTES)
def test_cut_connection_keeps_the_order(service):
    with SharedProxy(service.url) as proxy:
        start_pair(service, proxy)
        proxy.refusing = True
        proxy.cut()
        service.wait_for_calls("standby")
        proxy.refusing = False
        wait_until(lambda: "another replica has taken over" in service.log("active"), message=service.logs)
        service.wait_for_calls("standby")
        service.assert_order_is_kept()


@on_routes(*COUNTING_ROUTES)
def test_connection_that_only_the_client_has_lost_keeps_the_order(service):
    with SharedProxy(service.url) as proxy:
        start_pair(service, proxy)
        proxy.cut_clients()
        service.let_pass(8)
        proxy.cut()
        service.wait_for_calls()
        service.assert_order_is_kept()


@on_routes(*ROUTES)
def test_history_outage_keeps_the_order(service, redis):
    start_pair(service)
    with ExitStack() as outage:
        redis.pause()
        outage.callback(redis.resume)
        service.let_pass(6)
    service.wait_for_calls("active")
    service.assert_order_is_kept()
    assert not service.calls(replica="standby")


@on_routes(*COUNTING_ROUTES)
def test_single_replica_is_active_at_once_after_a_kill(service):
    killed = service.start("killed")
    killed.kill()
    killed.wait()
    service.begin_traffic()  # first, because an empty quorum queue's count of consumers proves nothing
    service.start("restarted")
    started = time.time()
    service.wait_for_calls("restarted")
    service.assert_order_is_kept()
    print(f"the first call began {service.calls()[0].at - started:.2f} s after the start")
    assert "is the active replica" in service.log("restarted")
    assert "stands by" not in service.log("restarted")
