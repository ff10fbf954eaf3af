"""Types the READMEs' commands, with only the packages that they install. Only the servers' addresses are replaced.

A test fails if it leaves out a line of a shell block. The container example is left out, because it needs Docker.
"""

import re
import runpy
import signal
from contextlib import closing, contextmanager
from uuid import uuid4

import psycopg
import pytest

from jmsclient import connect
from tests.support.brokers.fixtures import started
from tests.support.brokers.jms_providers import ArtemisCore
from tests.support.brokers.other_clients import StompProgram, run_proton
from tests.support.docs import ROOT, block_of, blocks
from tests.support.environment import free_port, needs_lua
from tests.support.readme_shell import ReadmeShell
from tests.support.servers.redis import RedisServer
from tests.support.waiting import TIMEOUT, wait_until

pytestmark = [pytest.mark.real, pytest.mark.timeout(900)]
PASSED = re.compile(r"= \d+ passed(, \d+ warnings?)? in ")


class ReadmeBroker(ArtemisCore):
    def prepare(self):
        self.user, self.password, self.address = "app", "secret", f"127.0.0.1:{self.port}"
        self.amqp_url = f"amqp://app:secret@{self.address}"
        super().prepare()


@pytest.fixture(scope="module")
def broker(tmp_path_factory):
    yield from started(ReadmeBroker, tmp_path_factory)


@pytest.fixture
def database(postgresql):
    with psycopg.connect(postgresql.url, autocommit=True) as connection:
        connection.execute(f"CREATE DATABASE {(name := f'readme_{uuid4().hex}')}")
    return f"{postgresql.url.rpartition('/')[0]}/{name}"


@pytest.fixture
def follow(tmp_path):
    @contextmanager
    def follow(folder, addresses=None):
        with closing(ReadmeShell(tmp_path, f"{folder}/README.md", addresses or {})) as shell:
            yield shell
        assert shell.untyped == []

    return follow


def stop(worker):
    worker.signal(signal.SIGTERM)
    assert worker.wait_for_exit() == 0, worker.text()


@needs_lua
def test_demo_and_acceptance_run_in_a_fresh_clone(tmp_path):
    assert [block.text for block in blocks(ROOT / "examples/departures/README.md")] == ["make demo\n"]
    with closing(ReadmeShell(tmp_path, "README.md", {})) as shell:
        assert "2699" in shell.run("make demo")
        url = f"embedded:?store={tmp_path}/broker.db&attach=yes"
        shell.variables |= {"URL": url, "QUEUES": "A,B,C", "SCENES": "duplicates_run,first_deliveries_run,outbox_relays"}
        assert "4 passed, 0 failed, 0 not applicable" in shell.run("make acceptance")


@pytest.mark.full
def test_top_readme(follow):
    with follow(".") as shell:
        shell.take("make demo")  # see the test above
        shell.take("make test")  # .ci/run calls it for the newest Python, in an environment of its own
        for name in ("app.py", "jmsclient.toml"):
            (shell.directory / name).write_text(block_of("README.md", name))
        shell.run("pip install", "jmsclient send orders")
        (worker := shell.start("jmsclient run")).wait_for("booking order 17")
        shell.run("jmsclient send prices")
        worker.wait_for("price 450")
        stop(worker)
        assert worker.text().count("booking order 17") == 1


@pytest.mark.full
def test_acceptance_readme(follow, broker):
    with follow("tests/acceptance", {"TEST.X": "q.exclusive"}) as shell:
        shell.take("make acceptance URL='ibmmq:")  # needs IBM's server
        (shell.directory / "broker-url.txt").write_text(broker.url)
        assert re.search(r"[1-9]\d* passed, 0 failed", shell.run("export URL", "make acceptance"))
        shell.variables["SCENES"] = "exclusive"  # test_scenes.py runs the others
        assert re.search(r"[1-9]\d* passed, 0 failed, 0 not applicable", shell.run("make acceptance"))


@pytest.mark.full
def test_examples_readme(follow):
    with follow("examples") as shell:
        assert PASSED.search(shell.run("pip install", "pytest"))


@pytest.mark.full
@pytest.mark.parametrize("name", ["django", "web_shop"])
def test_example_that_only_runs_its_tests(follow, name):
    with follow(f"examples/{name}") as shell:
        assert PASSED.search(shell.run("cd", "pip install", "pytest"))


@pytest.mark.full
def test_fastapi(follow, database):
    with follow("examples/fastapi", {"://localhost/test": database.removeprefix("postgresql")}) as shell:
        assert PASSED.search(shell.run("cd", "pip install", "export", "pytest"))


@pytest.mark.full
def test_flask(follow):
    port = free_port()
    with follow("examples/flask", {"localhost:5000": f"127.0.0.1:{port}"}) as shell:
        shell.directory = shell.readme.parent
        shell.variables["FLASK_RUN_PORT"] = str(port)
        shell.run("pip install", "alembic")
        shell.start("flask").wait_for("Running on")
        worker = shell.start("jmsclient run")
        shell.run("curl")
        worker.wait_for(*shell.output)
        stop(worker)
        assert PASSED.search(shell.run("pytest"))


@pytest.mark.full
@needs_lua
def test_shop(follow, broker, tmp_path, request):
    def serve(*expected):
        (worker := shell.start("jmsclient run")).wait_for("Read ahead is", 2)
        shell.run("jmsclient send prices", "jmsclient send telemetry", "jmsclient send orders")
        for line in expected:
            worker.wait_for(line)
        stop(worker)
        return worker.text()

    request.addfinalizer((redis := RedisServer(tmp_path)).stop)
    with follow("examples/shop", {"redis://localhost:6379": redis.url, "amqp://user:password@localhost": broker.amqp_url}) as shell:
        shell.directory = shell.readme.parent
        shell.run("pip install")
        assert serve(*shell.output).count("charged 900") == 1

        shell.run("export JMSCLIENT_HISTORY", "export JMSCLIENT_URL")
        (payment := shell.directory / "payments/17").unlink()
        payment.mkdir()  # makes the payment fail with an unknown outcome
        serve(*shell.output[:2], "is In Doubt")
        assert re.search(r"orders +17 ", shell.run("jmsclient in-doubt list"))
        assert PASSED.search(shell.run("pip install pytest", "pytest"))
        assert "jpype" in shell.run("pip install '../..[jvm]'").lower()


@pytest.mark.full
def test_orders(follow):
    with follow("examples/orders") as shell:
        shell.run("pip install", "cd", "jmsclient send")
        (worker := shell.start("jmsclient run")).wait_for(*shell.output)
        stop(worker)
        assert PASSED.search(shell.run("pytest"))


@pytest.mark.full
def test_request_reply(follow):
    with follow("examples/request_reply") as shell:
        shell.run("cd", "pip install")
        shell.start("jmsclient run").wait_for("runs price-requests")
        assert shell.run("JMSCLIENT_URL=") == "450\n"


@pytest.mark.full
def test_postgresql(follow, database):
    with follow("examples/postgresql", {"postgresql://localhost/bank": database}) as shell:
        shell.run("cd", "pip install", "export", "export", "psql", "jmsclient send")
        worker = shell.start("jmsclient run")
        with psycopg.connect(database, autocommit=True) as connection:
            balances = "SELECT cents FROM accounts ORDER BY name"
            wait_until(lambda: connection.execute(balances).fetchall() == [(700,), (300,)], message=worker.text)
        stop(worker)
        assert PASSED.search(shell.run("pytest"))


@pytest.mark.full
def test_bridge(follow, tmp_path):
    urls = {f"amqps://app:secret@{name}.example.com": f"embedded:?store={tmp_path}/{name}.db&attach=yes" for name in ("old", "new")}
    old, new = urls.values()
    with connect(old) as source, connect(new) as target, follow("examples/bridge", urls) as shell:
        source.send("orders", "17")
        shell.run("cd", "pip install", "export", "export")
        bridge = shell.start("python")
        assert target.create_session().create_consumer("orders").receive_body(str, TIMEOUT) == "17", bridge.text()


@pytest.mark.full
def test_from_stomp(follow, shipped_classic, shipped_artemis):
    addresses = {
        "openwire://app:secret@localhost:61616": shipped_classic.java_url.partition("?")[0],
        "amqp://app:secret@localhost:5672": shipped_artemis.url,
    }
    with follow("examples/from_stomp", addresses) as shell:
        shell.run("cd", "pip install", "jmsclient jars")
        for shipped, command in ((shipped_classic, "jmsclient run stock"), (shipped_artemis, "jmsclient run artemis_stock")):
            with closing(StompProgram(shipped)) as stomp:
                stomp.subscribe("/queue/reorders")
                worker = shell.start(command)
                worker.wait_for("' runs ")
                for article, left, region in (("rice", 2, "US"), ("salt", 30, "EU"), ("tea", 2, "EU")):
                    stomp.send("/queue/stock", {"article": article, "left": left}, region=region)
                assert stomp.receive() == "tea"
                stop(worker)


@pytest.mark.full
@pytest.mark.parametrize("name", ["shipped_classic", "shipped_artemis"])
def test_from_proton(request, name):
    shipped = request.getfixturevalue(name)
    drain = runpy.run_path(str(ROOT / "examples/from_proton/readings.py"))["drain"]
    drain(shipped.url, pytest.fail, timeout=0)  # creates the queue
    run_proton(shipped, "sender = connection.create_sender('readings')\nfor body in 'ab': sender.send(Message(body=body))")
    with connect(shipped.url) as connection:
        drain(shipped.url, lambda reading: connection.send("stored", reading))
    reader = "stored = connection.create_receiver('stored')\nfor _ in 'ab': print(stored.receive().body)"
    assert run_proton(shipped, reader) == ["a", "b"]


@pytest.mark.full
def test_java_producer(follow, broker):
    with follow("examples/java_producer", {"localhost:5672": broker.address}) as shell:
        shell.run("cd", "pip install")
        shell.start("jmsclient run")
        assert shell.run("mvn", "export", "java").splitlines()[-2:] == shell.output


@pytest.mark.full
def test_replace_java_consumer(follow, broker):
    with follow("examples/replace_java_consumer", {"localhost:61616": broker.address}) as shell:
        assert shell.run("cd", "pip install", "python").splitlines() == shell.output
        assert PASSED.search(shell.run("pytest"))
        shell.run("pip install", "jmsclient jars", "export", "jmsclient config")
        worker = shell.start("jmsclient run")
        assert shell.run("export", "java").splitlines()[-2:] == shell.output[2:]
        worker.wait_for(shell.output[1])
        stop(worker)
        assert shell.run("jmsclient in-doubt list") == "no In Doubt messages\n"
