"""The tutorial's service needs no person in routine incidents. `make chaos ARGS="--only service"` plays the scenes side by side."""

import pytest

from tests.scenarios.chaos.incidents import CLIENTS, HISTORIES, SERVICE_SCENES, client_urls, run_service_scene
from tests.support.brokers.fixtures import started
from tests.support.brokers.jms_providers import ArtemisCore
from tests.support.brokers.launching import NotAvailable
from tests.support.environment import unavailable

pytestmark = [pytest.mark.real, pytest.mark.full, pytest.mark.timeout(900)]


@pytest.fixture(scope="module")
def core(tmp_path_factory):
    yield from started(ArtemisCore, tmp_path_factory)


@pytest.mark.parametrize(
    ("scene", "client", "history"),
    [*(("incidents", client, history) for client, history in zip(CLIENTS, HISTORIES, strict=True)), ("no-lookup", "amqp", "redis")],
)
def test_service_repeats_nothing_and_leaves_little_for_a_person(core, tmp_path, scene, client, history):
    try:
        account = run_service_scene(scene, client, history, client_urls(core), tmp_path)
    except NotAvailable as reason:
        unavailable(str(reason))
    assert SERVICE_SCENES[scene].accepts(account), account
