"""Follows the cut-over guide's own commands, with the example's Spring service and PostgreSQL, on Artemis and Classic."""

import base64
import json
import re
import shlex
import shutil
import signal
import subprocess
import sys
from urllib.parse import quote

import psycopg
import pytest

from jmsclient import connect
from jmsclient.history import open_history
from tests.jvm.deployment import Deployment
from tests.support.brokers.fixtures import started
from tests.support.brokers.jms_providers import SMALL_JVM, ArtemisCore, ClassicOpenWire
from tests.support.brokers.launching import compiled, die_with_parent
from tests.support.example_projects import EXAMPLES, ROOT
from tests.support.waiting import wait_until

FOLDER = EXAMPLES / "replace_java_consumer" / "spring"
GUIDE = (ROOT / "docs/howto/java/cut-over.md").read_text(encoding="utf-8").replace("\\\n", "")
pytestmark = [pytest.mark.real, pytest.mark.slow, pytest.mark.timeout(600)]


class Operator(Deployment):
    """Runs the guide's `jmsclient` commands in their order."""

    def __init__(self, folder, **variables):
        super().__init__("", folder, JMSCLIENT_CONFIG=str(folder / "jmsclient.toml"), **variables)
        self.environment |= re.findall(r"^(\w+)='(.*)'$", GUIDE, re.MULTILINE)
        self.commands = re.findall(r"^jmsclient (.*)", "".join(re.findall(r"```shell\n(.*?)```", GUIDE, re.DOTALL)), re.MULTILINE)

    def next(self, name):
        assert self.commands[0].startswith(name)
        return self.commands.pop(0)

    def _shell(self, command):
        return [*die_with_parent(), "sh", "-c", f"exec {shlex.quote(sys.executable)} -m jmsclient {command}"]

    def run(self, command):
        result = subprocess.run(
            self._shell(command), cwd=self.folder, env=self.environment, input="y", capture_output=True, text=True
        )
        assert result.returncode == 0, result.stdout + result.stderr
        return result.stdout + result.stderr

    def follow(self, name):
        return self.run(self.next(name))

    def run_worker(self):
        with self.log.open("wb") as log:
            self.processes.append(
                subprocess.Popen(self._shell(self.next("run")), cwd=self.folder, env=self.environment, stderr=log)
            )
        self.wait_for(lambda: "worker 'billing' runs" in self.log.read_text())
        return self.processes[-1]


class Classic(ClassicOpenWire):
    """Serves OpenWire for the two services, and AMQP on the same port for the test's own connections."""

    def environment(self):
        return {**super().environment(), "BROKER_SCHEME": "auto", "BROKER_OPTIONS": "?wireFormat.amqp.transformer=jms"}

    @property
    def url(self):
        return f"openwire://{self.user}:{quote(self.password, safe='')}@127.0.0.1:{self.port}?classpath={quote(self.classpath)}"


@pytest.fixture(params=["artemis", "classic"])
def product(request):
    return request.param


@pytest.fixture
def broker(product, tmp_path_factory):
    yield from started({"artemis": ArtemisCore, "classic": Classic}[product], tmp_path_factory)


@pytest.fixture
def databases(postgresql, product):
    urls = []
    for name in (f"cut_over_{product}", f"rehearsal_{product}"):
        postgresql.execute(f"CREATE DATABASE {name}")
        urls.append(postgresql.url.removesuffix("postgres") + name)
        execute(urls[-1], (FOLDER / "schema.sql").read_text())
    return urls


@pytest.fixture
def spring(product, broker, databases):
    """Yield a function that gives commands to the Java program, and returns its answers."""
    classpath = compiled(FOLDER / "pom.xml", FOLDER / "PaymentService.java", "payment-service")
    arguments = (
        f"tcp://127.0.0.1:{broker.port}",
        broker.user,
        broker.password,
        f"jdbc:{databases[0].replace('test@', '')}?user=test",
        product,
    )
    command = [*die_with_parent(), "java", *SMALL_JVM, "-cp", classpath, "PaymentService", *arguments]
    with subprocess.Popen(command, stdin=subprocess.PIPE, stdout=subprocess.PIPE, text=True) as process:
        answers = (line[2:].strip() for line in process.stdout if line.startswith("> "))  # libraries print too

        def ask(*commands):
            print(*commands, file=process.stdin, flush=True)
            return [next(answers) for _ in commands]

        yield ask
        process.kill()


def execute(url, statement):
    with psycopg.connect(url, autocommit=True) as connection:
        cursor = connection.execute(statement)
        return cursor.fetchall() if cursor.description else []


def booking(number, handled_by):
    return number, f"{'' if number % 2 else '-'}12345678901234567.10", "2027-03-01", handled_by


def test_spring_service_moves_over_and_back_and_each_message_is_handled_once(product, broker, databases, spring, tmp_path):
    production, rehearsal = databases
    amqp = re.sub(r"^\w+", "amqp", broker.url).partition("?")[0]
    return_to = re.search(rf"^\| {product.title()} \| `(.+?)`", GUIDE, re.MULTILINE)[1]
    shutil.copy(FOLDER / "payment_service.py", tmp_path / "app.py")
    (settings := tmp_path / "jmsclient.toml").touch()

    def wait_for_rows(count):
        wait_until(lambda: len(execute(production, "SELECT 1 FROM bookings UNION ALL SELECT 1 FROM rates")) >= 2 * count)

    urls = {"PRODUCTION": broker.url, "AMQP_URL": amqp, "HISTORY": production, "TEST_DATABASE": rehearsal}
    with Operator(tmp_path, **urls, NAMESPACE="billing", RETURN_TO=return_to) as operator:
        # Save and rehearse.
        spring("start", "stop", "send", "send")
        operator.follow("browse")
        spring("start")
        operator.follow("send")
        worker = operator.run_worker()
        operator.wait_for(lambda: execute(rehearsal, "SELECT * FROM bookings") == [booking(1, "python"), booking(2, "python")])
        operator.stop(worker, signal.SIGTERM)
        assert "there is no such message" in operator.follow("dead-letters list")
        assert re.findall(r'"bookingNo": ?(\d)', operator.follow("browse")) == ["1", "2"]

        # Wait beside Spring, which can even restart, and switch over.
        settings.write_text(re.search(r"```toml\n(.*?)```", GUIDE, re.DOTALL)[1])
        worker = operator.run_worker()
        spring("stop", "start", "send")
        wait_for_rows(3)
        spring("stop", "send", "send")
        operator.follow("triggers resume")
        wait_for_rows(5)

        # A mistake suspends both triggers, each with ten dead letters and a backlog of two.
        for table in ("bookings", "rates"):
            execute(production, f"ALTER TABLE {table} ADD CHECK (handled_by = 'java') NOT VALID")
        spring(*["send"] * 12)
        operator.wait_for(lambda: operator.run("triggers list --control worker.sock").count("retry_failure") == 2)
        operator.follow("triggers suspend")
        assert operator.run(check := operator.next("in-doubt list")) == "no In Doubt messages\n"
        operator.stop(worker, signal.SIGTERM)

        # Leave a parked payment and three decided rates in the history.
        received = operator.run('receive payments --timeout 30 --format json --url "$PRODUCTION"')
        envelope = base64.b64decode(json.loads(received.splitlines()[0])["envelope"])
        with open_history(production, namespace="billing") as history:
            history.park("queue:///payments", "parked", token="t", envelope=envelope, reason="abandoned")
        retry = 'dead-letters retry --from topic:///rates --limit 3 --url "$AMQP_URL" --history "$HISTORY" --namespace billing'
        assert "no worker reports" in operator.run(retry)
        assert len(operator.run(check).splitlines()) == 1 + 4

        # Switch back. Another subscriber of the topic gets no message again.
        with connect(amqp) as connection:
            bystander = connection.create_session().create_consumer("topic:///rates")
            outputs = [operator.follow(name) for name in ("dead-letters retry", "in-doubt decide") * 2]
            assert [output.count("requeued on") for output in outputs] == [10, 1, 7, 3]
            assert bystander.receive(0.2) is None
        assert operator.run(check) == "no In Doubt messages\n"
        assert "rateNo" in operator.run(left := operator.next("browse"))
        spring("start")
        wait_for_rows(17)
        assert "rateNo" not in operator.run(left)
        assert operator.commands == []

    handlers = {number: "python" if number in (4, 5) else "java" for number in range(1, 18)}
    assert sorted(spring(*["receipt"] * 17)) == sorted(f"Receipt[bookingNo={number}]" for number in handlers)
    assert execute(production, "SELECT * FROM bookings ORDER BY 1") == [booking(*pair) for pair in handlers.items()]
    assert execute(production, "SELECT * FROM rates ORDER BY 1") == [
        (number, 5097600000, name) for number, name in handlers.items()
    ]
