"""Tests that the probe finds the prefetch setting of the Qpid JMS client."""

from contextlib import contextmanager

import pytest

from tests.jvm.deployment import Deployment
from tests.support.brokers.fixtures import started
from tests.support.brokers.jms_providers import QpidJms

pytestmark = [pytest.mark.real, pytest.mark.timeout(900)]

# Starting Java and a client takes most of the time, so one process runs all commands.
PROBE_PREFETCH = """
import contextlib, io
from jmsclient.cli.main import main
def cli(*arguments):
    with contextlib.redirect_stdout(io.TextIOWrapper(io.BytesIO(), write_through=True)) as output:
        assert main(arguments) == 0
    return " ".join(output.buffer.getvalue().decode().split())

from jmsclient_jvm import probe
probe._CHECKS = [check for check in probe._CHECKS if check[0] == "no_prefetch"]
assert "held 0 of 2" in cli("probe", "--queue", "probed")
os.environ["JMSCLIENT_URL"] += "&set.prefetchPolicy.queuePrefetch=100"
assert "add set.prefetchPolicy.queuePrefetch=0" in cli("probe", "--queue", "probed")
"""


def test_probe_names_the_prefetch_setting(tmp_path, tmp_path_factory):
    with contextmanager(started)(QpidJms, tmp_path_factory) as server, Deployment(server.url, tmp_path) as shop:
        shop.script(PROBE_PREFETCH)
