"""Runs every scene on every provider. Select some with, for example, `-k "openwire and reply"`."""

import pytest

from tests.acceptance.catalogue import all_scenes
from tests.acceptance.providers import EXCEPTIONS, PROVIDERS, running
from tests.acceptance.runner import FAILED, Runner
from tests.support.environment import LACKS_LUA, needs_lua

pytestmark = [pytest.mark.real, pytest.mark.slow, pytest.mark.timeout(900)]


@pytest.fixture(scope="module", params=PROVIDERS)
def provider(request):
    return request.param


@pytest.fixture(scope="module")
def runner(provider, tmp_path_factory):
    with running(provider, tmp_path_factory) as target, Runner(target, tmp_path_factory.mktemp("scenes")) as runner:
        yield runner


@pytest.mark.parametrize("scene", list(all_scenes()))
def test_scene_passes_or_is_a_listed_exception(provider, runner, scene):
    outcome, detail, log, _ = runner.run(scene)
    print(log)
    assert outcome != FAILED, detail
    if LACKS_LUA and "lupa" in detail:
        pytest.skip(needs_lua.kwargs["reason"])
    assert not detail or provider in EXCEPTIONS.get(detail, ()), f"{outcome}, and not in EXCEPTIONS: {detail}"
