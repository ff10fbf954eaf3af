"""Sorts the tests into levels, and the long tests into the stages of `.ci/run`.

`make test` runs the quick tests, which are neither `real` nor `slow`. `.ci/run` adds each long check once, and leaves the tests
marked `full` to `.ci/run --full`. This plugin gives that marker to the tests that repeat a check, and to all but a sample of each
long test's cases. A test can also carry it directly. The scenes with kills or elections get the marker `alone`.
`--part` selects one of the parts that `.ci/run --full` runs as stages.

Of a test that is marked `slow_except(count)`, that many cases stay quick, and the others become `slow` and `full`.
`--all-cases` takes no samples, for the stages that repeat tests on other versions.
"""

from __future__ import annotations

import math
import re
import zlib
from collections import defaultdict
from collections.abc import Generator, Iterable, Iterator
from fnmatch import fnmatchcase
from itertools import count
from pathlib import Path

import pytest

QUICK = "not real and not slow"
NO_QUICK_TESTS = re.compile(r"^pytestmark = .*\bmark\.(real|slow)\b", re.MULTILINE)
LONG_SAMPLE = 2
"""The number of a long test's cases in the plain run."""
SELECTABLE_FIXTURES = frozenset({"artemis", "artemis_url", "classic", "classic_url", "shipped_artemis", "shipped_classic"})
"""Fixtures whose names `-k` also matches, so that it finds every test of these brokers."""

VARIANTS = {
    "broker_j": "artemis",
    "broker-j": "artemis",
    "classic": "artemis",
    "rabbitmq": "rabbitmq4",
    "rabbitmq-3": "rabbitmq-4",
    "valkey": "redis",
    "redis-compact": "redis",
    "redis-switching": "redis",
}
"""Parts of test ids. A case on the left repeats the case whose id has the part on the right instead."""

SECOND_BROKERS = frozenset({"broker_j", "broker_j_url", "rabbitmq", "rabbitmq_url", "shipped_artemis", "shipped_classic"})
"""The fixtures of the brokers that only the full run starts."""
SECOND_BROKER_CASE = re.compile(r"[\[-](broker[-_]j|rabbitmq)(_url)?(]|-(?!4))")

ON_EVERY_VARIANT = ("history/test_history_contract.py::*[redis-compact*",)
"""Patterns of tests that run on every variant. `*` is the only wildcard."""

WITH_EVERY_CASE = (
    "acceptance/test_scenes.py::*",
    "conformance/*",
    "docs/test_code_blocks.py::*",
    "jvm/ibm_mq/*",
    "trigger/policies/test_client_errors.py::test_real_clients_*",
)
"""Patterns of tests whose cases are not sampled, because each is a check of its own."""

LONG_RUNS = (
    # Clusters
    "history/redis/test_failover.py::*",
    "scenarios/chaos/*",
    # Long runs of kills, restarts and cancellations
    "aio/test_cancellation.py::test_random_cancellations_*[10000-*",
    "amqp/engine/test_protocol_violations.py::test_long_fuzz_run_*",
    "amqp/test_reconnecting.py::*[3]",
    "amqp/test_reconnecting.py::*-stop]",
    "cli/test_demo.py::test_every_departure_*",
    "contrib/test_django.py::*_after_kills_and_restarts",
    "examples/test_billing.py::*_despite_kills_*[aiomysql]",
    "examples/test_cut_over.py::test_spring_service_moves_over_*",
    "history/sql/test_chaos.py::*",
    "history/test_chaos_*",
    "jvm/test_providers.py::test_demo_*",
    "jvm/test_providers.py::test_orderly_stops_*",
    "operations/test_demo_console.py::*",
    "scenarios/formats/test_kills.py::*-page]",
    "scenarios/subscriptions/*",
    "trigger/scenes/test_kill.py::test_dead_letter_interrupted_*_complete-*",
    "trigger/scenes/test_kill.py::test_requeued_*-before_*",
    "trigger/scenes/test_kill.py::test_requeued_*-after_c*",
    # Larger sizes
    "aio/test_threads.py::*[500-artemis]",
    "operations/test_console_page.py::test_page_handles_many_*",
    "operations/test_console_page.py::test_layout_*_during_updates",
    "scenarios/simulation/test_simulation.py::test_random_schedules_*00]",
    # The same checks through another API, client or provider, or with processes instead of threads
    "amqp/probing/test_probe.py::test_probe_results_match_*",
    "amqp/test_qpid_jms_interop.py::*",
    "cli/test_dead_letters_on_brokers.py::*[artemis]",
    "cli/test_probe.py::test_probe_measures_a_broker_without_a_profile",
    "cli/test_run_console.py::*_after_a_child_dies[sqlite*",
    "contrib/test_django.py::test_django_cases_and_example_tests_pass[sqlite]",
    "examples/test_web_shop.py::*_on_artemis",
    "history/test_concurrent_claims.py::test_exactly_one_of_ten_processes_*",
    "history/test_rolling_update.py::*_of_another_version[*-sqlite]",
    "jms/test_signals.py::test_interrupts_do_not_strand_messages[scripted-*",
    "jvm/cuts/test_cuts.py::*[weblogic-*",
    "jvm/test_first_start.py::test_same_steps_*[openwire]",
    "jvm/test_providers.py::test_cli_commands_*",
    "jvm/test_providers.py::test_conformance_*[openwire]",
    "jvm/test_providers.py::test_kills_and_restarts_*[openmq]",
    "jvm/test_providers.py::test_kills_and_restarts_*[openwire]",
    "jvm/test_providers.py::test_probe_*",
    "jvm/test_providers.py::test_worker_on_sqs_*",
    "jvm/test_qpid_jms.py::*",
    "jvm/vendors/test_vendors.py::*[ibm-javax]",
    "scenarios/explain/test_sentences.py::test_worker_does_what_each_line_says*",
    "scenarios/interop/*",
    "scenarios/replicas/test_queues.py::*",
    "scenarios/semantics/test_broker_semantics.py::*",
    "scenarios/semantics/test_embedded_triples.py::test_asyncio_in_memory_*",
    "scenarios/semantics/test_random_walk.py::test_asyncio_*",
    "scenarios/semantics/test_random_walk.py::test_random_walk_matches_model_on_artemis",
    "selector/test_against_artemis.py::*",
    "trigger/scenes/test_kill.py::*requeued*[sqlite-*",
    "trigger/scenes/test_kill.py::*_when_the_worker_is_killed[*-redis-switching]",
    "worker/test_shared_resources.py::test_200_sending_triggers_*[outbox]",
    "worker/test_shared_resources.py::test_worker_with_client_id_*[outbox]",
    # Installations and examples that examples/test_readmes.py also runs
    "cli/test_installation.py::*",
    "examples/test_examples.py::test_bank_example_*",
    "examples/test_examples.py::test_java_producer_*",
    "examples/test_fastapi_service.py::*",
    "examples/test_flask_shop.py::*",
    # Checks of the checks: planted faults, the benchmarks and the watchdog
    "scenarios/simulation/test_simulation.py::test_simulation_finds_planted_fault*",
    "benchmarks/test_bench.py::test_against_*",
    "benchmarks/test_bench.py::test_bench_prints_table_*",
    "benchmarks/test_bench.py::test_bench_starts_artemis_*",
    "ci/test_hang_watchdog.py::*",
    "scenarios/simulation/test_simulation.py::test_schedules_cover_*",
    *(
        f"acceptance/test_command.py::test_{name}_*"
        for name in ("hanging_scene", "new_redis", "queues_that", "unsuitable_argument")
    ),
    # Checks of one feature that start a Java runtime, a framework or an installation of their own
    "cli/test_dead_letters_memory.py::*",
    "contrib/test_alembic_plugin.py::*",
    "contrib/test_django.py::test_dropped_connection_*",
    "contrib/test_django.py::test_project_that_an_older_release_*",
    "docs/test_search.py::*",
    "examples/test_containers.py::*",
    "examples/test_readmes.py::*",
    "examples/test_replace_java_consumer.py::*_over_tls",
    "examples/test_shop_example.py::*",
    "examples/test_web_shop.py::test_service_starts_*",
    "examples/test_web_shop.py::test_web_shop_tests_*",
    *(
        f"jvm/ibm_mq/test_ibm_mq_double.py::*[{name}_cases]"
        for name in ("conventions", "election", "foreign_id", "isolation", "standby")
    ),
    "jvm/test_core_frame_limit.py::*",
    "jvm/test_providers.py::test_conformance_*[openmq]",
    *(f"jvm/test_session_refusals.py::*[{name}]" for name in ("OpenMq", "QpidJms")),
    "jvm/vendors/test_ibm_mq_timeout.py::*",
    "jvm/vendors/test_universal_messaging.py::*",
)
"""Patterns of tests that repeat a check at a larger size or through another client, that check a check, or that are costly."""

ALONE_PARTS = {
    "alone-scenes": ("acceptance/test_scenes.py::*kill*", "acceptance/test_scenes.py::*-replicas_*"),
    "alone-replicas": (
        "scenarios/replicas/*",
        "amqp/test_order_across_replicas.py::*",
        "history/test_rolling_update.py::*_elect_*",
    ),
    "alone-clusters": ("scenarios/chaos/test_scenes.py::*", "scenarios/partitions/*", "history/redis/test_failover.py::*"),
    "alone-services": ("scenarios/chaos/test_incidents.py::*", "scenarios/soak/*", "scenarios/subscriptions/*"),
    "alone-payments": ("scenarios/payments/*",),
    "alone-rest": (
        "amqp/test_stream_subscriptions.py::*_despite_kills*",
        "cli/test_demo.py::test_every_departure_*",
        "contrib/test_django.py::*_after_kills_and_restarts",
        "examples/test_billing.py::*_despite_kills_*",
        "history/sql/test_chaos.py::*",
        "history/test_chaos_*",
        "jvm/test_providers.py::test_kills_and_restarts_*",
        "operations/test_demo_console.py::*",
        "scenarios/explain/test_real_brokers.py::test_kill_*",
        "scenarios/interop/test_crash_with_new_history.py::*",
    ),
}
"""Patterns of the scenes that kill workers or elect replicas in real time. On a crowded machine, a worker that stalls looks dead.

A test that ends a process at a fixed point of its program does not depend on time, and is not listed.
"""

JAVA_PROVIDERS = ("cluster", "core", "ibm_mq", "openmq", "openwire", "qpid_jms", "strict_core", "weblogic", "wildfly")
PARTS = {
    **ALONE_PARTS,
    "long-java-scenes": tuple(f"acceptance/test_scenes.py::*[{provider}-*" for provider in JAVA_PROVIDERS),
    "long-other-scenes": ("acceptance/*",),
    "long-cuts-ibm-mq": ("jvm/cuts/*[ibm_mq-*",),
    "long-cuts-weblogic": ("jvm/cuts/*[weblogic-*",),
    "long-cuts-classic": ("jvm/cuts/*",),
    "long-java": ("jvm/*",),
    "long-backends": ("amqp/*", "conformance/*", "embedded/*"),
    "long-scenarios": ("scenarios/*",),
    "long-histories": ("history/*", "outbox/*", "trigger/*"),
    "long-examples": ("benchmarks/*", "docs/*", "examples/*"),
    "long-rest": (),
}
"""Patterns that divide the long tests. A test belongs to the first part that matches it, or else to the rest."""


def matches(test_id: str, patterns: tuple[str, ...]) -> bool:
    return any(fnmatchcase(test_id, f"tests/{pattern}".replace("[", "[[]")) for pattern in patterns)


def originals(test_id: str) -> Iterator[str]:
    """Yield the ids of the cases that this case would repeat."""
    function, bracket, parameters = test_id.partition("[")
    for variant, original in VARIANTS.items():
        replaced, count = re.subn(rf"(?<!\w){variant}(?=_url|[-\]])", original, parameters, count=1)
        if count:
            yield function + bracket + replaced


def is_repetition(test_id: str, all_ids: set[str]) -> bool:
    if matches(test_id, ON_EVERY_VARIANT):
        return False
    return matches(test_id, LONG_RUNS) or not all_ids.isdisjoint(originals(test_id))


def part_of(test_id: str) -> str:
    return next((part for part, patterns in PARTS.items() if matches(test_id, patterns)), "long-rest")


def sample_indexes(cases: int, size: int) -> set[int]:
    """Choose `size` of the cases. The step shares no factor with their number, so that every parameter of the test varies."""
    step = next(step for step in count(round(cases * 0.6)) if math.gcd(step, cases) == 1)
    return {number * step % cases for number in range(min(size, cases))}


def outside_long_sample(test_ids: Iterable[str]) -> set[str]:
    """Return the cases that the plain run leaves out. Each test begins its sample elsewhere, so that all stores occur."""
    cases_by_test = defaultdict(list)
    for test_id in sorted(test_ids):
        if not matches(test_id, WITH_EVERY_CASE):
            cases_by_test[test_id.partition("[")[0]].append(test_id)
    left_out = set()
    for test, cases in cases_by_test.items():
        start = zlib.crc32(test.encode())
        sample = {cases[(start + index) % len(cases)] for index in sample_indexes(len(cases), LONG_SAMPLE)}
        left_out |= set(cases) - sample
    return left_out


def is_expensive(item: pytest.Item) -> bool:
    return bool(item.get_closest_marker("real") or item.get_closest_marker("slow"))


def pytest_addoption(parser: pytest.Parser) -> None:
    parser.addoption("--part", choices=list(PARTS), help="run only this part of the long tests")
    parser.addoption("--all-cases", action="store_true", help="take no sample of a test's cases")


@pytest.hookimpl(wrapper=True)
def pytest_pycollect_makeitem(collector: pytest.Collector) -> Generator[None, object, object]:
    """Apply `slow_except` while a test has all its cases, so that no selection, such as `--last-failed`, changes the sample."""
    items = yield
    marker = items[0].get_closest_marker("slow_except") if isinstance(items, list) and items else None
    if marker is not None and not collector.config.getoption("all_cases", False):
        cases = [item for item in items if not is_expensive(item)]
        sample = sample_indexes(len(cases), *marker.args)
        for index, case in enumerate(cases):
            if index not in sample:
                case.add_marker(pytest.mark.slow)
                case.add_marker(pytest.mark.full)
    return items


def pytest_ignore_collect(collection_path: Path, config: pytest.Config) -> bool | None:
    """Keep a quick run from importing the files that have no quick test."""
    if config.option.markexpr == QUICK and collection_path.match("test_*.py"):
        return bool(NO_QUICK_TESTS.search(collection_path.read_text(encoding="utf-8"))) or None
    return None


@pytest.hookimpl(tryfirst=True)  # before `-m` selects by marker
def pytest_collection_modifyitems(config: pytest.Config, items: list[pytest.Item]) -> None:
    if config.option.markexpr == QUICK:
        return
    expensive = {item.nodeid: item for item in items if is_expensive(item)}
    all_ids = set(expensive)
    for test_id, item in expensive.items():
        item.extra_keyword_matches.update(SELECTABLE_FIXTURES.intersection(item.fixturenames))
        needs_second_broker = SECOND_BROKERS.intersection(item.fixturenames) or SECOND_BROKER_CASE.search(test_id)
        if needs_second_broker or is_repetition(test_id, all_ids):
            item.add_marker(pytest.mark.full)
        if part_of(test_id) in ALONE_PARTS:
            item.add_marker(pytest.mark.alone)
    if not config.getoption("all_cases", False):
        for test_id in outside_long_sample(test_id for test_id, item in expensive.items() if not item.get_closest_marker("full")):
            expensive[test_id].add_marker(pytest.mark.full)
    if part := config.getoption("part", None):
        items[:] = [item for item in items if part_of(item.nodeid) == part]
