"""A bulk retry leaves the dead letters that are In Doubt, and a drop frees the key, in the command and in the console."""

import json

import pytest

from jmsclient import Message, Queue
from jmsclient.cli.main import main
from jmsclient.errors import HistoryUnavailableError
from jmsclient.operations import dropped_keys
from jmsclient.operations.browse import browse_queue
from jmsclient.operations.console.keys import MessageKey
from jmsclient.operations.dead_letters import peek_messages, record_of
from tests.support.browser import click_link, wait_for_text
from tests.support.shop import BEARER, Shop
from tests.support.waiting import wait_until

pytestmark = [pytest.mark.rule("TR-70"), pytest.mark.slow]


@pytest.fixture
def shop(open_shop, tmp_path, monkeypatch):
    """Return a shop with the dead letters `bug`, which has failed, and `late-1` and `late-2`, which are In Doubt."""
    book = Shop.book

    def book_or_time_out(self, message: Message):
        if "late" in message.body and not self.bug_fixed:
            raise ValueError("no answer") from TimeoutError()
        book(self, message)

    monkeypatch.setattr(Shop, "book", book_or_time_out)
    shop = open_shop(f"embedded:?store={tmp_path / 'broker.db'}", in_doubt="dead_letter")
    shop.send("late-1", "late-2", late=True)
    shop.send("bug", fails="value")
    wait_until(lambda: shop.history.statistics().get("completed") == 3)
    shop.bug_fixed = True
    return shop


def command(shop, *words, namespace=True):
    return main(["dead-letters", *words, "--url", shop.url, "--history", shop.history_url, *["--namespace", shop.name] * namespace])


def letters(shop):
    return sorted(letter.properties["uuid"] for letter in peek_messages(shop.connection, Queue("DLQ"), 10))


def keys(shop):
    groups = shop.reasons(len(letters(shop)))
    return {row["id"]: row["key"] for group in groups for row in shop.get("dead-letters", reason=group["reason"])["items"]}


@pytest.mark.parametrize("selection", [["--all"], ["--reason", "ValueError"], ["--from", "orders", "--limit", "1"]])
def test_bulk_retry_leaves_letters_in_doubt_until_it_asks_for_them(shop, capsys, selection):
    assert command(shop, "retry", *selection) == 0
    assert ("left 2 In Doubt" in capsys.readouterr().err, letters(shop)) == (True, ["late-1", "late-2"])
    assert (command(shop, "retry", "late-1"), letters(shop)) == (0, ["late-2"])
    assert (command(shop, "retry", "--reason", "in_doubt"), letters(shop)) == (0, [])
    wait_until(lambda: sorted(shop.booked) == ["bug", "late-1", "late-2"])


def test_consoles_bulk_retry_leaves_letters_in_doubt_until_it_asks_for_them(shop):
    group = max(shop.reasons(3), key=lambda group: group["count"])
    whole_group, by_id = {"reason": group["reason"], "until": group["last"]}, keys(shop)
    for result in (shop.act("retry", **whole_group), shop.act("retry", *by_id.values())):
        assert (result["left_in_doubt"], result["whole"], result["refused"]) == (2, False, [])
        assert "2 left In Doubt" in result["text"]
    assert letters(shop) == ["late-1", "late-2"]
    assert (shop.act("retry", by_id["late-1"])["whole"], letters(shop)) == (True, ["late-2"])
    assert (shop.act("retry", in_doubt=True, **whole_group)["whole"], letters(shop)) == (True, [])


@pytest.mark.real
def test_page_asks_again_before_it_retries_letters_in_doubt(shop, visit):
    page = visit(shop.address)
    click_link(page, "Dead letters")
    page.get_by_role("button", name="Retry all 2").click()
    page.get_by_role("dialog").get_by_role("button", name="Retry", exact=True).click()
    wait_for_text(page, "Left 2 messages In Doubt")
    assert len(letters(shop)) == 3
    page.get_by_role("button", name="Retry anyway").click()
    wait_for_text(page, "The listed messages were")
    assert letters(shop) == ["bug"]


def test_console_says_that_a_resend_runs_only_if_the_drop_has_forgotten_the_key(shop):
    shop.act("drop", *keys(shop).values())
    promises = {}
    for key in ("late-1", "bug"):
        [found] = shop.get("find", q=key)["items"]
        promises[key] = "a resend runs" in " ".join([*(step["text"] for step in found["steps"]), *found["gaps"]])
    assert promises == {"late-1": False, "bug": True}


@pytest.mark.parametrize(
    "drop",
    [
        lambda shop: command(shop, "drop", "--all", "--yes"),
        lambda shop: command(shop, "drop", "--from", "orders", "--yes", namespace=False),
        lambda shop: shop.act("drop", *keys(shop).values()),
    ],
    ids=["command", "command without a namespace", "console"],
)
def test_resend_runs_after_a_drop_unless_the_letter_was_in_doubt(shop, drop):
    drop(shop)
    assert letters(shop) == []
    in_doubt, failed = shop.history.report("book", ["late-1", "bug"])
    assert [(each.state, each.decision.kind) for each in (in_doubt, failed)] == [("dropped", "drop")] * 2
    assert (in_doubt.decision.by, "a resend does not run" in in_doubt.note) == (failed.decision.by, True)
    assert "a resend runs" in failed.note
    shop.send("late-1", late=True)
    shop.send("bug", fails="value")
    wait_until(lambda: shop.booked)
    assert (shop.booked, shop.worker.triggers["book"].counters["duplicate"]) == (["bug"], 1)


def test_dropped_letter_in_doubt_is_found_as_dropped_until_a_saved_copy_runs(shop):
    letter = next(each for each in peek_messages(shop.connection, Queue("DLQ"), 10) if each.properties["uuid"] == "late-1")
    assert command(shop, "drop", "late-1", "--yes") == 0
    assert [report.state for report in shop.history.report("book", ["late-1", "late-2"])] == ["dropped", "dead-lettered"]
    assert shop.get("find", q="late-1")["items"][0]["state"] == "dropped"
    shop.bug_fixed = False
    shop.connection.send("orders", letter)
    wait_until(lambda: shop.history.report("book", ["late-1"])[0].state == "dead-lettered")


def test_late_answer_names_the_drop_that_came_first(shop):
    shop.act("drop", keys(shop)["bug"])
    assert shop.act("new", str(MessageKey("parked", "bug", "book", "uuid")))["text"].endswith("ada has decided: drop.")


def test_drop_keeps_the_key_of_a_message_that_has_succeeded_since(shop):
    (letter,) = (letter for letter in peek_messages(shop.connection, Queue("DLQ"), 10) if not record_of(letter).is_in_doubt)
    shop.connection.send("orders", letter)
    wait_until(lambda: shop.history.lookup_many("book", [("bug", "uuid")])[0].outcome == "done")
    assert command(shop, "drop", "bug", "--yes") == 0
    assert shop.history.lookup_many("book", [("bug", "uuid")])[0].outcome == "done"


def test_letter_stays_if_its_key_cannot_be_forgotten(shop, monkeypatch):
    def fail(*arguments):
        raise HistoryUnavailableError("the history is down")

    monkeypatch.setattr(dropped_keys, "_look_up", fail)
    assert command(shop, "drop", "bug", "--yes") != 0
    assert "bug" in letters(shop)


def test_drop_without_a_history_says_that_the_key_stays(shop, capsys):
    assert main(["dead-letters", "drop", "--from", "orders", "--yes", "--url", shop.url]) == 0
    assert "the drop keeps 1 key" in capsys.readouterr().err


def resend_runs(shop):
    shop.send("bug", fails="value")
    wait_until(lambda: shop.booked or shop.worker.triggers["book"].counters["duplicate"])
    return shop.booked == ["bug"]


@pytest.mark.parametrize("keep", [False, True])
def test_command_counts_the_keys_before_and_after_a_drop(shop, capsys, keep):
    options = ["--keep-keys"] * keep
    before = "with --keep-keys, the drop keeps 1 key" if keep else "the drop forgets 1 key, so that a resend runs"
    assert command(shop, "drop", "--all", "--dry-run", *options) == 0
    assert (before in capsys.readouterr().err, len(letters(shop))) == (True, 3)
    assert command(shop, "drop", "--all", "--yes", *options) == 0
    said = capsys.readouterr().err
    assert (before in said, "--keep-keys" in said, said.splitlines()[-1]) == (
        True,
        True,
        "forgot 0 keys" if keep else "forgot 1 key",
    )
    assert [report.state for report in shop.history.report("book", ["bug"])] == ["dropped"]
    assert (letters(shop), resend_runs(shop)) == ([], not keep)


@pytest.mark.real
@pytest.mark.parametrize("keep", [False, True])
def test_page_counts_the_keys_before_and_after_a_drop(shop, visit, keep):
    key = keys(shop)["bug"]
    page = visit(shop.address)
    page.goto(f"{shop.address}#/find/bug/{key.replace('%', '%25')}")
    page.get_by_role("button", name="Drop").click()
    dialog = page.get_by_role("dialog")
    wait_for_text(dialog, "This forgets 1 key, so that a resend runs.")
    dialog.get_by_label("Keep the keys").set_checked(keep)
    dialog.get_by_role("button", name="Drop").click()
    wait_for_text(page.get_by_role("status"), "Kept 1 key" if keep else "Forgot 1 key")
    assert resend_runs(shop) is not keep


@pytest.mark.parametrize("shares_store", [True, False])
def test_console_forgets_another_services_key_or_says_that_it_cannot(shop, open_shop, tmp_path, shares_store):
    other = open_shop(shop.url, queue="other", **({} if shares_store else {"history": f"sqlite:{tmp_path / 'other.db'}"}))
    other.reasons(3)
    [row] = other.get("find", q="bug")["items"]
    preview = json.loads(other.http("api/drop-preview", BEARER, json.dumps({"act": "drop", "on": [row["key"]]})).text)
    assert preview == {"keys": int(shares_store), "exact": True, "unreached": int(not shares_store)}
    assert ("Did not find 1 key of another service" in other.act("drop", row["key"])["text"]) is not shares_store
    assert resend_runs(shop) is shares_store


def test_list_finds_a_part_of_an_error(shop, capsys):
    for text, expected in (("O ANSW", ["late-1", "late-2"]), ("valueerror: val", ["bug"]), (".*", [])):
        assert command(shop, "list", "--grep", text, "--format", "json") == 0
        assert [json.loads(line)["uuid"] for line in capsys.readouterr().out.splitlines()] == expected


def test_list_fails_for_an_unreadable_history_but_not_for_a_missing_one(shop, tmp_path, capsys):
    path = tmp_path / "other.db"
    options = ["--url", shop.url, "--history", f"sqlite:{path}"]
    assert main(["dead-letters", "list", *options]) == 0
    assert main(["dead-letters", "retry", "--from", "other", *options]) == 1
    path.write_bytes(b"not a database" * 500)
    capsys.readouterr()
    assert main(["dead-letters", "list", *options]) == 1
    assert "bug" in capsys.readouterr().out


def test_list_fails_if_the_broker_hides_the_end_of_a_queue(shop, monkeypatch):
    def browse_in_part(connection, queue, on_partial):
        yield from browse_queue(connection, queue, on_partial)
        on_partial("DLQ may have more")

    monkeypatch.setattr("jmsclient.operations.dead_letters.browse_queue", browse_in_part)
    assert (command(shop, "list"), command(shop, "list", "--limit", "1")) == (1, 0)
