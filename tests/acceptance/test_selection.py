"""Each scene runs on the main routes, and on each other provider in its turn."""

from datetime import date, timedelta
from fnmatch import filter as matching
from itertools import chain

from tests.acceptance import selection
from tests.acceptance.catalogue import all_scenes
from tests.acceptance.providers import PROVIDERS
from tests.acceptance.selection import OTHERS, ROUTES, level_of, provider_of_the_week


def test_every_pattern_names_a_scene_and_a_provider():
    tables = [selection._IN_PLAIN_RUN, selection._REPETITIONS_ON, selection._DIFFERENCES]
    patterns = chain(selection._REPETITIONS, selection._ON_EVERY_PROVIDER, *(each for table in tables for each in table.values()))
    assert [pattern for pattern in patterns if not matching(all_scenes(), pattern)] == []
    assert set(chain(ROUTES, *tables)) <= set(PROVIDERS)


def test_only_the_other_providers_leave_scenes_to_the_weekly_run():
    assert {provider for provider in PROVIDERS for scene in all_scenes() if level_of(provider, scene) == "weekly"} == set(OTHERS)


def test_plain_run_plays_most_scenes_over_amqp_on_artemis():
    assert sum(level_of("artemis", scene) == "plain" for scene in all_scenes()) > len(all_scenes()) / 2


def test_each_other_provider_has_its_week():
    weeks = [date(2030, 12, 1) + timedelta(weeks=week) for week in range(len(OTHERS))]
    assert set(map(provider_of_the_week, weeks)) == set(OTHERS)
