"""Compares a running worker with `specification.py`. To play a failed cell alone, paste it into `EXAMPLES`."""

from __future__ import annotations

from collections.abc import Callable, Iterable
from contextlib import AbstractContextManager
from functools import partial
from itertools import combinations, product
from pathlib import Path

import pytest

from jmsclient.history.document_history import DocumentHistory
from tests.scenarios.classification.cells import VALUES, all_cells, is_possible, pairwise_sample, sample
from tests.scenarios.classification.harness import CellPlayer
from tests.scenarios.classification.histories import local_history, redis_history
from tests.scenarios.classification.specification import Cell, expect_all

pytestmark = pytest.mark.rule("TR-30")

QUICK_CHUNKS = 4
FULL_CHUNKS = 40
REDIS_CHUNKS = 4
EXAMPLES = {
    "resolver_precedes_run_after_crash": Cell(entry="abandoned", resolver="duplicate", in_doubt="run"),
    "resolver_precedes_run_after_data_loss": Cell(history="cautious", delivery_count=2, resolver="duplicate", in_doubt="run"),
    "resolver_waits_for_lease": Cell(entry="just_crashed", resolver="new", in_doubt="acknowledge", in_progress="in_doubt"),
    "abandoned_retry_skips_resolver": Cell(entry="abandoned", resolver="duplicate", in_doubt="run", abandoned="retry"),
    "copy_of_parked_message_does_not_run": Cell(entry="parked", in_doubt="run"),
    "copy_of_parked_message_is_not_dead_lettered": Cell(entry="parked", in_doubt="dead_letter"),
    "requeued_other_body_runs_once": Cell(history="memory", entry="completed", body="other", in_doubt="run", key="message_id"),
    "requeued_checked_body_runs_once": Cell(entry="completed", body="other", in_doubt="dead_letter", body_check=True),
    "run_after_crash_is_in_doubt": Cell(entry="abandoned", in_doubt="run"),
    "run_after_data_loss_is_in_doubt": Cell(history="cautious", delivery_count=2, in_doubt="run"),
    "run_without_history_is_in_doubt": Cell(history="none", delivery_count=2, in_doubt="run"),
    "run_during_outage_replaces_earlier_entry": Cell(history="unavailable", entry="retrying", history_unavailable="run"),
    "run_during_outage_is_recorded_beside_its_outbox": Cell(
        history="unavailable", history_unavailable="run", form="shared_transaction"
    ),
    "bypassed_dead_letter_is_parked": Cell(entry="requeued", delivery_count=2, non_persistent="bypass", persistent=False),
    "resolvers_duplicate_is_answered": Cell(entry="abandoned", resolver="duplicate", on_duplicate=True),
}


def check(cells: Iterable[Cell], history_for: Callable[[Cell], AbstractContextManager[DocumentHistory]]) -> None:
    """Play the cells, and fail with a list of all steps that differ from the specification."""
    differences = []
    for cell in cells:
        try:
            with history_for(cell) as history:
                observed = CellPlayer(cell, history).play()
        except Exception as error:
            error.add_note(str(cell))
            raise
        differences += [
            f"{cell}, {step}:\n  expected {expected}\n  observed {observed.get(step)}"
            for step, expected in expect_all(cell).items()
            if observed.get(step) != expected
        ]
    if differences:
        pytest.fail("\n".join(differences), pytrace=False)


@pytest.mark.parametrize("name", EXAMPLES)
@pytest.mark.slow_except(3)
def test_example_matches_specification(name: str, tmp_path: Path) -> None:
    check([EXAMPLES[name]], partial(local_history, tmp_path))


@pytest.mark.parametrize("chunk", range(QUICK_CHUNKS))
@pytest.mark.slow_except(1)
def test_sample_matches_specification(chunk: int, tmp_path: Path) -> None:
    check(pairwise_sample()[chunk::QUICK_CHUNKS], partial(local_history, tmp_path))


@pytest.mark.slow
@pytest.mark.full
@pytest.mark.parametrize("chunk", range(FULL_CHUNKS))
def test_every_cell_matches_specification(chunk: int, tmp_path: Path) -> None:
    check(all_cells()[chunk::FULL_CHUNKS], partial(local_history, tmp_path))


@pytest.mark.real
@pytest.mark.full
@pytest.mark.parametrize("chunk", range(REDIS_CHUNKS))
def test_sample_on_redis_matches_specification(chunk: int, redis_url: str) -> None:
    cells = [cell for cell in (*EXAMPLES.values(), *sample(800)) if cell.is_durable and cell.form != "shared_transaction"]
    check(cells[chunk::REDIS_CHUNKS], partial(redis_history, redis_url))


def test_table_has_every_possible_pair_of_values() -> None:
    columns = dict(zip(VALUES, zip(*all_cells(), strict=True), strict=True))
    bases = [Cell(entry=entry, resolver="new", in_doubt="run") for entry in ("none", "completed")]
    for first, second in combinations(VALUES, 2):
        missing = set(product(VALUES[first], VALUES[second])) - set(zip(columns[first], columns[second], strict=True))
        cells = [base._replace(**{first: one, second: other}) for one, other in missing for base in bases]
        assert not list(filter(is_possible, cells))
