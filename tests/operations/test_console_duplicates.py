"""The console and `top` count a trigger's duplicates, and warn if it skips nearly everything (OP-9)."""

import io

import pytest
from rich.console import Console

from jmsclient.cli.top_view import render_overview
from jmsclient.operations.console.problems import find_problems
from jmsclient.operations.console.process_snapshot import ProcessSnapshot
from jmsclient.operations.console.triggers import TriggerMetrics
from jmsclient.worker.status import status_of
from jmsclient.worker.worker import current_run
from tests.support.waiting import wait_until

pytestmark = pytest.mark.rule("OP-9")
WARNING = "book skipped 29 of 30 recent messages as duplicates"


@pytest.fixture
def wrong_key(open_shop):
    shop = open_shop(id_from=lambda message: message.body["item"])
    shop.stop_serving()  # so that one sample covers all messages
    shop.send(*(f"order-{number}" for number in range(30)))
    trigger = shop.worker.triggers["book"]
    wait_until(lambda: (trigger.totals["completed"], trigger.totals["duplicate"]) == (1, 29))
    shop.serve("0")
    return shop


@pytest.fixture
def observe(shop):
    """Return a function that takes the counts of each process, and returns the trigger's duplicates and the problems' titles."""
    metrics, overview, status = TriggerMetrics(), shop.get("now"), status_of(current_run(shop.worker))
    (trigger,) = status["triggers"]

    def observe(*counts):
        statuses = [status | {"run": str(run), "triggers": [trigger | each]} for run, each in enumerate(counts)]
        (row,) = metrics.rows([ProcessSnapshot(each, 0.0) for each in statuses])
        return row["duplicates"], [problem.title for problem in find_problems(overview | {"triggers": [row]}, [])]

    return observe


def duplicates_in_top(overview):
    screen = Console(width=80, file=io.StringIO(), record=True)
    screen.print(render_overview(overview))
    headings, row, *_ = screen.export_text().partition("\n\ntrigger")[2].splitlines()
    return row[: f"trigger{headings}".index("dups") + len("dups")].split()[-1]


def test_trigger_that_skips_everything_is_reported(wrong_key):
    overview = wrong_key.get("now")
    assert (overview["headline"], overview["problems"][0]["title"]) == ("1 warning", WARNING)
    assert duplicates_in_top(overview) == "29"


def test_warning_follows_the_recent_messages(observe):
    assert observe({"finished": 1000, "duplicates": 500}) == (500, [])
    assert observe({"finished": 1019, "duplicates": 519}) == (519, [])
    assert observe({"finished": 1030, "duplicates": 529}) == (529, [WARNING])
    assert observe({"finished": 1030, "duplicates": 529}) == (529, [WARNING])
    assert observe({"finished": 1050, "duplicates": 529}) == (529, [])


def test_duplicates_are_summed_over_the_processes(observe):
    assert observe({"finished": 30, "duplicates": 29}, {"finished": 30, "duplicates": 1}) == (30, [])


@pytest.mark.real
def test_page_shows_the_count_and_the_warning(wrong_key, visit):
    page = visit(wrong_key.address)
    page.get_by_role("listitem").filter(has_text=WARNING).get_by_text("Details").click()
    page.get_by_text("Skipped 29 duplicates since the workers started.").wait_for()
    headings, cells = (page.locator("table.triggers tr").nth(index).locator("th, td").all_inner_texts() for index in (0, 1))
    assert cells[headings.index("Duplicates")] == "29"
