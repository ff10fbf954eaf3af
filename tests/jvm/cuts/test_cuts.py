"""Loses a worker's connection at every step of one scene. `sweep.py` does so in its own process, which starts Java."""

import socket
from contextlib import contextmanager
from pathlib import Path
from urllib.parse import quote

import pytest

from tests.jvm.cuts.plan import TRIGGERS
from tests.jvm.deployment import Deployment
from tests.support.brokers import ibm_mq_double
from tests.support.brokers.fixtures import started
from tests.support.brokers.jms_providers import ClassicOpenWire, build
from tests.support.brokers.launching import compiled

HERE = Path(__file__).parent
VENDORS = HERE.with_name("vendors")
SWEEP_TIMEOUT = 1800
pytestmark = [pytest.mark.real, pytest.mark.slow, pytest.mark.timeout(SWEEP_TIMEOUT + 300)]


def stand_in_classpath(name):
    """Return the classpath of a stand-in, with the classes of `java/`."""
    jars = compiled(VENDORS / "pom.xml", VENDORS / "WebLogicStandIn.java", "vendor-clients").split(":")
    jars.append(str(build(VENDORS / "weblogic_helper", jars)))
    paths = {"ibm_mq": ibm_mq_double.classpath().split(":"), "weblogic": [jar for jar in jars if "com.ibm" not in Path(jar).name]}
    wire = build(HERE / "java", paths["ibm_mq"] + paths["weblogic"])
    return ":".join([*paths[name], str(wire)])


@pytest.fixture(scope="module", params=["ibm_mq", "weblogic", "openwire"])
def provider(request, tmp_path_factory):
    """Yield a provider's URL, and the variables that it needs."""
    if request.param == "openwire":
        with contextmanager(started)(ClassicOpenWire, tmp_path_factory) as broker:
            login = f"{broker.user}:{quote(broker.password, safe='')}"
            yield f"openwire://{login}@127.0.0.1:{broker.port}?classpath={quote(str(broker.jars))}", {}
        return
    with socket.socket() as closed:  # IBM's inquiries bypass the double, and this port refuses them at once
        closed.bind(("127.0.0.1", 0))
        server = f"127.0.0.1:{closed.getsockname()[1]}"
        urls = {
            "ibm_mq": f"ibmmq://app@{server}/QM1?channel=APP.SVRCONN&factory=IbmMqDouble",
            "weblogic": f"t3://app:s3cret@{server}?jndi.java.naming.factory.initial=WebLogicStandIn",
        }
        yield urls[request.param], {"CLASSPATH": stand_in_classpath(request.param)}


@pytest.mark.parametrize("trigger", TRIGGERS)
def test_worker_recovers_from_a_cut_at_any_step(provider, trigger, tmp_path):
    url, variables = provider
    with Deployment(url, tmp_path, **variables) as shop:
        print(shop.python("-m", "tests.jvm.cuts.sweep", trigger, timeout=SWEEP_TIMEOUT))
