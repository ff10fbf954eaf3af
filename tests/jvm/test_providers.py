"""The JVM backend on real providers. JMSCLIENT_TEST_JVM_LONG=1 runs 20 kills, two restarts and ten stops instead of a few."""

import os
import re
import signal
from collections import Counter
from contextlib import ExitStack, contextmanager
from functools import cache
from pathlib import Path

import pytest

from jmsclient import connect
from tests.jvm.deployment import PRELUDE, Deployment
from tests.support.brokers.artemis import UNBROWSABLE
from tests.support.brokers.fixtures import started
from tests.support.brokers.jms_providers import ArtemisCore, ClassicOpenWire, ElasticMq, OpenMq

pytestmark = [pytest.mark.real, pytest.mark.timeout(900)]
IS_LONG = os.environ.get("JMSCLIENT_TEST_JVM_LONG") == "1"
KILLS, RESTARTS, STOPS = (20, 2, 10) if IS_LONG else (1, 1, 2)
PROVIDERS = [ArtemisCore, ClassicOpenWire, OpenMq]
HISTORY = ("--history", "sqlite:history.db")


def on(*kinds):
    return pytest.mark.parametrize("kind", kinds, ids=lambda kind: kind.name)


@pytest.fixture(scope="module")
def server(tmp_path_factory):
    """Yield a function that returns a running server of a given kind. Each kind is started only once."""
    with ExitStack() as stack:
        yield cache(lambda kind: stack.enter_context(contextmanager(started)(kind, tmp_path_factory)))


@pytest.fixture
def shop(server, kind, tmp_path):
    with Deployment(os.environ.get(f"JMSCLIENT_TEST_{kind.name.upper()}_URL") or server(kind).url, tmp_path) as deployment:
        yield deployment


@on(*PROVIDERS)
def test_conformance_and_api_checks_pass(shop):
    checks = sorted(Path(__file__).with_name("in_process").glob("check_*.py"))
    summary = shop.python("-m", "pytest", "-q", "--tb=short", "--noconftest", "-p", "no:cacheprovider", *checks)
    assert "passed" in summary
    assert "skipped" not in summary


@on(ArtemisCore)
def test_dead_letter_that_is_stored_as_amqp_names_the_url_that_works(shop):
    amqp_url = shop.url.replace("artemis", "amqp", 1).partition("?")[0]
    with connect(amqp_url) as connection:
        connection.send(shop.queue, "tea")
    drop = ("dead-letters", "drop", "--all", "--yes", "--queue", shop.queue)
    assert "amqp://" in shop.cli(*drop, code=1)
    assert "was deleted" in shop.cli(*drop, "--url", amqp_url)


@on(ArtemisCore)
def test_read_ahead_cases_pass(shop):
    """Runs only on Artemis, because ActiveMQ Classic reorders a queue that mixes persistent and non-persistent messages."""
    cases = Path(__file__).with_name("in_process") / "read_ahead_cases.py"
    assert "skipped" not in shop.python("-m", "pytest", "-q", "--tb=short", "--noconftest", "-p", "no:cacheprovider", cases)


@on(*PROVIDERS)
def test_kills_and_restarts_cause_no_loss_or_duplicates(server, kind, tmp_path):
    provider = server(kind)
    orders = [str(number) for number in range(70 * (KILLS + RESTARTS) + 50)]
    with Deployment(provider.url, tmp_path) as shop:
        # A history that is newer than the orders would put those that the broker's restart returns In Doubt too.
        worker = shop.start_worker(*HISTORY)
        shop.wait_for(lambda: "worker 'shop' runs" in shop.log.read_text())
        shop.stop(worker, signal.SIGTERM)
        shop.send_orders(order for order in orders for _ in range(1 if int(order) % 4 else 2))
        for kill in range(KILLS):
            worker = shop.start_worker(*HISTORY)
            shop.wait_for_runs(10)
            if kill % (KILLS // RESTARTS) == 0:
                provider.kill()
                provider.start()
                shop.wait_for_runs(20)
            worker.kill()
            worker.wait()
        worker, in_doubt = shop.start_worker(*HISTORY), set()
        shop.wait_for(lambda: len(shop.done()) >= len(orders) - 16 * KILLS)
        shop.wait_for(lambda: in_doubt.update(shop.take_all("_failed")) or in_doubt.union(shop.done()) == set(orders))
        shop.stop(worker, signal.SIGTERM)
        assert [order for order, runs in Counter(shop.done()).items() if runs > 1] == []
        assert len(in_doubt) <= 16 * KILLS


@on(*PROVIDERS)
def test_orderly_stops_leave_nothing_in_doubt(shop):
    """Without a history, any redelivered message would be In Doubt."""
    orders = [str(number) for number in range(50 * STOPS)]
    shop.send_orders(orders)
    for stop in range(STOPS):
        worker = shop.start_worker()
        shop.wait_for_runs(3)
        shop.stop(worker, signal.SIGINT if stop % 2 else signal.SIGTERM)
    first_deliveries = shop.script("c = session.create_consumer(QUEUE)\nwhile m := c.receive(1): m.redelivered or print(m.text)")
    assert sorted(shop.done() + first_deliveries.split(), key=int) == orders


@on(*(PROVIDERS if IS_LONG else [OpenMq]))
def test_demo_accounts_for_every_message(shop):
    title = shop.cli("demo", "--broker", shop.url, "--seed", "1").splitlines()[0]
    once, parked = map(int, re.findall(r"\d+", title.replace(",", "")))  # a lost or repeated message would add a third number
    assert once + parked == 2699


@on(*(PROVIDERS if IS_LONG else [ClassicOpenWire]))
def test_probe_reports_expected_provider_behaviour(shop):
    report = shop.cli("probe")
    assert "count 1, then 2" in report
    assert "differs" not in report


@on(ArtemisCore)
def test_probe_blames_neither_a_delay_nor_a_refused_right(server, kind, tmp_path):
    broker = server(kind)
    with Deployment(broker.as_application(broker.url), tmp_path) as shop:
        report = shop.cli("probe", "--queue", broker.strict_queue(UNBROWSABLE))
    assert "count 1, then 2" in report
    assert "permission='BROWSE'" in report
    assert "differs" not in report


@on(*(PROVIDERS if IS_LONG else [OpenMq]))
def test_cli_commands_work_with_multiple_worker_processes(shop):
    failed = ("--queue", f"{shop.queue}_failed")
    shop.cli("send", shop.queue, "bad", "--count", "2")
    assert "bad" in shop.cli("browse", shop.queue)
    assert shop.cli("receive", shop.queue) == "bad\n"
    worker = shop.start_worker(*HISTORY, "--workers", "2")
    shop.wait_for(lambda: "ValueError" in shop.cli("dead-letters", "list", *failed))
    (shop.folder / "fixed").touch()
    shop.cli("dead-letters", "retry", "--all", "--namespace", "shop", *failed)
    shop.wait_for(lambda: shop.done() == ["bad"])
    shop.stop(worker, signal.SIGTERM)


def test_worker_on_sqs_drops_duplicates_and_dead_letters_failures(server, tmp_path):
    sqs, orders = server(ElasticMq), [str(number) for number in range(40)]
    with Deployment(sqs.url, tmp_path, "orders", SQS_PORT=str(sqs.port), AWS_EC2_METADATA_DISABLED="true") as shop:
        shop.send_orders(["bad", *orders, *orders[:5]])
        worker = shop.start_worker(*HISTORY)
        shop.wait_for(lambda: len(shop.done()) >= len(orders))
        shop.stop(worker, signal.SIGTERM)
        assert sorted(shop.done(), key=int) == orders
        assert shop.cli("receive", "orders_failed", "--timeout", "20") == "bad\n"


@on(OpenMq)
@pytest.mark.parametrize("number", [signal.SIGINT, signal.SIGTERM])
def test_signal_ends_a_blocked_receive(shop, number):
    process = shop.start("-c", PRELUDE + "c = session.create_consumer(QUEUE); print('waiting', flush=True); c.receive()")
    shop.wait_for(lambda: "waiting" in shop.log.read_text())
    process.send_signal(number)
    assert process.wait(30) == -number
    assert ("KeyboardInterrupt" in shop.log.read_text()) == (number == signal.SIGINT)


FORK = """
import atexit, gc
atexit.register(print, "atexit ran")
consumer = session.create_consumer(QUEUE)
if not (child := os.fork()):
    garbage = [[number] for number in range(1_000_000)]
    gc.collect()
    try:
        jmsclient.connect(URL)
    except jmsclient.ConfigurationError as error:
        print(error)
    sys.exit(7)
print(os.waitstatus_to_exitcode(os.waitpid(child, 0)[1]))
session.create_producer(QUEUE).send("parent works")
print(consumer.receive(20).text)
consumer.listener = print
worker = jmsclient.Worker(URL + "&poll_interval=0.001")  # its thread keeps returning from Java while the interpreter exits
@worker.trigger(QUEUE)
def handle(text: str): pass
worker.start()
"""


@on(OpenMq)
def test_forked_child_is_refused_and_parent_connection_keeps_working(shop):
    refusal, *rest = shop.script(FORK).splitlines()
    assert "use spawn" in refusal
    assert rest == ["atexit ran", "7", "parent works", "atexit ran"]


LATE_COLLECTION = """
import jpype, time
class Late:
    def __del__(self, collect=jpype.java.lang.System.gc, sleep=time.sleep, write=os.write):
        collect()
        sleep(0.2)
        write(1, b"survived")
late = Late()
"""


@on(OpenMq)
def test_java_may_collect_garbage_while_python_exits(shop):
    assert shop.script(LATE_COLLECTION) == "survived"


CONNECT_EACH = """
for url in sys.argv[1:]:
    try:
        jmsclient.connect(url)
    except jmsclient.JmsClientError as error:
        print(error)
"""


@on(ClassicOpenWire)
def test_configuration_mistake_gives_one_line_error_with_fix(shop):
    (shop.folder / "other.jar").touch()
    jndi = "jvm:?factory=F&jndi.java.naming.security.credentials=hunter2&jndi.java.naming.factory.initial="
    mistakes = {
        shop.url + "&set.brokerUrI=hunter2": "did you mean BrokerURL",
        shop.url + "&set.closeTimeout=hunter2": "needs a value of type int",
        shop.url + "&set.prefetchPolicy.none=1": "ActiveMQPrefetchPolicy has no property 'none'",
        shop.url.replace("=ConnectionFactory", "=Missing"): "check the JNDI name",
        "jvm:?factory=com.example.Missing": "add its jar to the classpath",
        "jvm:?factory=java.lang.Object": "not a JMS ConnectionFactory",
        "jvm:?factory=java.io.File": "factory=module:function",
        "jvm:?factory=missing:create": "importable module:function",
        "jvm:?factory=F&classpath=other.jar": "the same classpath",
        "jvm:?factory=F&classpath=missing.jar": "matches no file",
        jndi + "hunter2": "check jndi.java.naming.factory.initial",
    }
    for line, advice in zip(shop.python("-c", PRELUDE + CONNECT_EACH, *mistakes).splitlines(), mistakes.values(), strict=True):
        assert advice in line
        assert "hunter2" not in line
    shop.environment["JAVA_HOME"] = str(shop.folder / "missing")
    (line,) = shop.cli("send", "q", "a", code=2).splitlines()
    assert "Java 11 or later" in line
