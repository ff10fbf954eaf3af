"""Runs `examples/shop` as its README says, with a real Redis: on the embedded broker, and through Artemis's Java client."""

import re
import shlex
import shutil
import signal
from uuid import uuid4

import pytest

from jmsclient.history import open_history
from tests.jvm.deployment import Deployment
from tests.support.brokers.fixtures import started
from tests.support.brokers.jms_providers import ArtemisCore
from tests.support.example_projects import EXAMPLES

FOLDER = EXAMPLES / "shop"
README = (FOLDER / "README.md").read_text(encoding="utf-8")
SENDS = [shlex.split(line) for line in re.findall(r"^jmsclient (send .*)", README, re.MULTILINE)]
OUTPUT = re.search(r"```text\n(.*?)```", README, re.DOTALL)[1].splitlines()
pytestmark = [pytest.mark.real, pytest.mark.timeout(300)]


@pytest.fixture(params=[pytest.param("embedded", marks=pytest.mark.full), "artemis"])
def url(request, tmp_path_factory):
    if request.param == "embedded":
        yield ""  # the settings file has the URL
    else:
        for broker in started(ArtemisCore, tmp_path_factory):
            yield broker.url


def test_service_prints_what_the_readme_shows_and_parks_a_half_booked_return(url, redis_url, tmp_path):
    namespace = uuid4().hex
    shutil.copy(FOLDER / "jmsclient.toml", tmp_path)
    service = (FOLDER / "shop_service.py").read_text(encoding="utf-8")
    (tmp_path / "shop_service.py").write_text(service.replace('name="shop"', f'name="{namespace}"'), encoding="utf-8")
    (tmp_path / "returns").mkdir()
    (tmp_path / "returns" / "18").touch()
    variables = {"JMSCLIENT_HISTORY": redis_url, "JMSCLIENT_CONFIG": str(tmp_path / "jmsclient.toml")}
    with open_history(redis_url, namespace=namespace) as history, Deployment(url, tmp_path, **variables) as deployment:
        history.claim("queue:///returns", "18", source="key", lease=0.001)
        worker = deployment.start("-m", "jmsclient", "run", "shop_service:worker")
        deployment.wait_for(lambda: deployment.log.read_text().count("Read ahead is used") == 2)
        for arguments in [*SENDS, ["send", "returns", '{"id": 18, "cents": 100}']]:
            deployment.cli(*arguments)
        deployment.wait_for(lambda: history.in_doubt() and OUTPUT[-1] in deployment.log.read_text())
        deployment.stop(worker, signal.SIGTERM)
        assert [parked.id for parked in history.in_doubt()] == ["18"]
    assert re.findall(r"^(?:price|reading|charged) .*", deployment.log.read_text(), re.MULTILINE) == OUTPUT
