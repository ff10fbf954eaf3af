"""Follows the IBM MQ page in a new environment without Java, and runs the container example's command there."""

import json
import os
import re
import shlex
import shutil
import signal
import socket
import ssl
import subprocess
from contextlib import contextmanager
from functools import partial
from pathlib import Path
from urllib.parse import quote

import pytest
import yaml

from tests.support.brokers.certificates import STORE_PASSWORD, make_certificates
from tests.support.brokers.fixtures import started
from tests.support.brokers.jms_providers import ArtemisCore, ClassicOpenWire
from tests.support.brokers.launching import need
from tests.support.cli import RunningCommand, environment
from tests.support.docs import ROOT, blocks
from tests.support.endpoints import TOKEN

pytestmark = [pytest.mark.real, pytest.mark.full, pytest.mark.timeout(1200)]

EXAMPLE = ROOT / "examples" / "containers" / "ibm_mq"
SYSTEM_TRUST_STORE = Path("/etc/ssl/certs/java/cacerts")
QUICK_START = "-XX:TieredStopAtLevel=1"
SHELL_TOOLS = ("sh", "bash", "basename", "dirname", "expr", "ls", "readlink", "tr", "uname", "which")


def documented_commands():
    """Return the page's commands for Java, the package, the jars and the probe. The first is its alternative for conda-forge."""
    install = next(block for block in blocks(ROOT / "docs" / "howto" / "ibm-mq.md") if block.language == "shell")
    java, *others = install.text.splitlines()
    return [java.partition("# or: ")[2], *(line.partition("  #")[0] for line in others)]


class Machine:
    """A conda environment with Python. Its PATH has nothing else, except the tools that Maven's script needs."""

    def __init__(self, folder):
        self.folder, self.prefix, tools = folder, folder / "environment", folder / "tools"
        tools.mkdir()
        for name, program in ({name: name for name in SHELL_TOOLS} | {"conda": "micromamba"}).items():
            (tools / name).symlink_to(need(program))
        variables = {name: value for name, value in environment().items() if not name.startswith(("JAVA", "CLASSPATH", "PYTHON"))}
        variables |= {"PATH": f"{self.prefix / 'bin'}{os.pathsep}{tools}", "MAMBA_ALWAYS_YES": "true"}
        maven_options = [QUICK_START, f"-Dmaven.repo.local={Path.home() / '.m2' / 'repository'}"]
        if SYSTEM_TRUST_STORE.exists():  # a company's mirror may have a certificate that only the system trusts
            maven_options.append(f"-Djavax.net.ssl.trustStore={SYSTEM_TRUST_STORE}")
        variables["MAVEN_OPTS"] = " ".join([*maven_options, variables.get("MAVEN_OPTS", "")])
        variables["JMSCLIENT_JVM_OPTIONS"] = QUICK_START
        self.variables = variables
        self.run(f"conda create -p {self.prefix} -c conda-forge python=3.13 pip")
        self.variables["CONDA_PREFIX"] = str(self.prefix)

    def run(self, line, folder=None, code=0):
        options = {"cwd": folder or self.folder, "env": self.variables, "capture_output": True, "text": True, "timeout": 900}
        result = subprocess.run(shlex.split(line), check=False, **options)
        assert result.returncode == code, f"{line}\n{result.stdout[-3000:]}{result.stderr[-3000:]}"
        return result.stdout + result.stderr

    @contextmanager
    def worker(self, command, folder, **variables):
        """Run a worker during the block, and check that it stops cleanly."""
        with (log := self.folder / "worker.log").open("wb") as output:
            process = subprocess.Popen(command, cwd=folder, env=self.variables | variables, stdout=output, stderr=output)
        try:
            yield RunningCommand(process, log)
            process.send_signal(signal.SIGTERM)
            assert process.wait(60) == 0, log.read_text()
        finally:
            process.kill()
            process.wait()


@pytest.fixture(scope="module")
def machine(tmp_path_factory):
    machine = Machine(tmp_path_factory.mktemp("machine"))
    assert [shutil.which(name, path=machine.variables["PATH"]) for name in ("java", "mvn", "jmsclient")] == [None] * 3
    install_java, install_package, _, _ = documented_commands()
    machine.run(install_java)
    machine.run(install_package, ROOT)
    library = machine.run("python -c 'from jmsclient_jvm.requirements import find_jvm_library as find; print(find())'")
    assert library.startswith(str(machine.prefix))
    yield machine
    shutil.rmtree(machine.prefix)


def test_four_commands_reach_ibm_client(machine, tmp_path):
    _, _, get_jars, probe = documented_commands()
    with socket.socket() as closed:
        closed.bind(("127.0.0.1", 0))
        assert "@mq:1414/" in probe
        probe = probe.replace("mq:1414", f"127.0.0.1:{closed.getsockname()[1]}")
        (tmp_path / "lib").mkdir()
        assert f"`{get_jars}`" in machine.run(probe, tmp_path, code=2)
        assert "IBM International Program License Agreement" in machine.run(get_jars, tmp_path)
        assert "downloading" not in machine.run(get_jars, tmp_path)
        error = machine.run(probe, tmp_path, code=1)
        assert re.fullmatch(r"jmsclient: .*reason 2538 .*Connection refused\n", error)
        assert len(error) <= 3 * 80
        assert os.listdir(tmp_path) == ["lib"]
        next(tmp_path.glob("lib/json-*.jar")).unlink()
        assert re.search(rf"lacks json-\d+.jar; run `{get_jars}`", machine.run(probe, tmp_path, code=2))


@pytest.mark.parametrize(("kind", "client"), [(ArtemisCore, "artemis"), (ClassicOpenWire, "openwire")], ids=["artemis", "openwire"])
def test_same_steps_run_a_worker(machine, kind, client, tmp_path, tmp_path_factory):
    machine.run(documented_commands()[2].replace("ibmmq", client), tmp_path)
    shutil.copy(EXAMPLE.parent / "app.py", tmp_path)
    with contextmanager(started)(kind, tmp_path_factory) as broker:
        url = f"{client}://{broker.user}:{quote(broker.password, safe='')}@127.0.0.1:{broker.port}?classpath=lib"
        assert "ActiveMQ" in machine.run(f"jmsclient probe {url} --queue probed", tmp_path)
        machine.run(f"""jmsclient send shipments '{{"order": 7}}' --url {url}""", tmp_path)
        with machine.worker(["jmsclient", "run", "app:worker"], tmp_path, JMSCLIENT_URL=url) as worker:
            worker.wait_for("shipped order 7", timeout=120)


def test_container_command_passes_the_tls_handshake_and_leaves_its_folder_alone(machine, tmp_path):
    service = yaml.safe_load((EXAMPLE / "compose.yaml").read_text())["services"]["worker"]
    context = EXAMPLE / service["build"]["context"]
    dockerfile = (context / service["build"]["dockerfile"]).read_text().replace("\\\n", "")
    instructions = partial(re.findall, string=dockerfile, flags=re.MULTILINE)
    assert all((context / source).exists() for line in instructions(r"^COPY ([^-].*) \S+$") for source in line.split())
    machine.run(instructions(r"^RUN /venv/bin/(jmsclient .*)")[0].replace("/jars", "jars"), tmp_path)
    make_certificates(tmp_path / "tls", "app")
    (tmp_path / "broker_password").write_text("secret")
    (app := tmp_path / "app").mkdir()
    shutil.copy(EXAMPLE.parent / "app.py", app)
    tls = ssl.SSLContext(ssl.PROTOCOL_TLS_SERVER)
    tls.load_cert_chain(tmp_path / "tls/server.pem", tmp_path / "tls/server.key")

    with socket.create_server(("127.0.0.1", 0)) as listener:
        listener.settimeout(120)
        local_values = {
            "mq:1414": f"127.0.0.1:{listener.getsockname()[1]}",
            "CN%3DQM1": "CN%3Dlocalhost",
            "/run/secrets/trust_store": f"{tmp_path}/tls/trust.p12",
            "changeit": STORE_PASSWORD,
            "0.0.0.0:8161": "127.0.0.1:0",
            "${HTTP_TOKEN:?set a token for the console}": TOKEN,
            "/jars": f"{tmp_path}/jars",
        } | dict.fromkeys(("/run/secrets/", "/data/", "/tmp/"), f"{tmp_path}/")
        image = dict(pair.split("=") for pair in instructions(r"^ENV (.*)")[0].split() if not pair.startswith("PATH="))
        text = json.dumps(image | service["environment"])
        settings = json.loads(re.sub("|".join(map(re.escape, local_values)), lambda match: local_values[match[0]], text))
        machine.run(instructions(r"/venv/bin/(pip install .*)")[0].replace("/src", "."), ROOT)
        command = json.loads(instructions(r"^CMD (.*)")[0])
        with machine.worker(command, app, PYTHONDONTWRITEBYTECODE="1", **settings) as worker:
            with tls.wrap_socket(listener.accept()[0], server_side=True) as peer:
                assert b"APP.SVRCONN" in peer.recv(4096)
            listener.close()
            worker.wait_for("IBM MQ reason")
    assert os.listdir(app) == ["app.py"]
