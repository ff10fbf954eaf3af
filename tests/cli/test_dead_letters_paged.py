"""The commands and the console reach the messages that an Artemis withholds while it pages, or say how to reach them."""

import json
import secrets
import time
from types import SimpleNamespace

import pytest

from jmsclient import Queue, connect
from jmsclient.cli.main import main
from jmsclient.cli.send_saved import copy_sender
from jmsclient.message.copies import faithful_copy
from jmsclient.message.dead_letter import FAILED_AT, KEY, ORIGINAL_DESTINATION, REASON, SERVICE
from jmsclient.operations.action_results import DONE
from jmsclient.operations.console.dead_letter_index import identify
from jmsclient.operations.console.dead_letter_keys import DeadLetterKeys
from jmsclient.operations.console.dead_letter_repairs import settle_dead_letters
from jmsclient.operations.dead_letter_queue import DeadLetterQueue
from jmsclient.operations.paged_queues import PagedQueue

pytestmark = [pytest.mark.real, pytest.mark.timeout(300)]
COUNT = 60
ALL = list(range(COUNT))
PAGING = {"maxSizeBytes": 20_000, "pageSizeBytes": 10_000, "maxReadPageBytes": 60_000, "prefetchPageBytes": 60_000}


class Shop:
    """A paged error queue, of which the broker delivers about a third."""

    def __init__(self, connection, url, capsys):
        self.connection, self.url, self.capsys = connection, url, capsys
        self.orders = f"orders{secrets.token_hex(4)}"
        self.failed = f"{self.orders}.failed"
        connection.administration._control.call("broker", "addAddressSettings", self.failed, json.dumps(PAGING))
        for number in ALL:
            self.fail(number)

    def fail(self, number):
        record = {ORIGINAL_DESTINATION: f"queue:///{self.orders}", SERVICE: "default", FAILED_AT: time.time(), KEY: f"A-{number}"}
        self.connection.send(self.failed, "x" * 3000, properties=record | {REASON: ("even", "odd")[number % 2], "n": number})

    def browse(self, queue):
        with self.connection.create_session() as session:
            return list(session.create_browser(queue))

    def numbers(self, queue):
        return sorted(message.properties["n"] for message in self.browse(queue))

    def run(self, line):
        return main(f"{line} --url {self.url}".split()), self.capsys.readouterr().err


@pytest.fixture
def shop(shipped_artemis, capsys):
    with connect(shipped_artemis.url) as connection:
        yield Shop(connection, shipped_artemis.url, capsys)


@pytest.fixture
def without_management(monkeypatch):
    monkeypatch.setattr(PagedQueue, "_statistics", lambda _: None)


@pytest.mark.parametrize("command", ["retry", "drop --yes"])
@pytest.mark.parametrize(("selection", "taken"), [("A-1 A-58", [1, 58]), ("--reason odd", ALL[1::2]), ("--all", ALL)])
def test_command_takes_withheld_dead_letters(shop, command, selection, taken):
    assert shop.run(f"dead-letters {command} {selection} --queue {shop.failed}")[0] == 0
    assert shop.numbers(shop.failed) == [number for number in ALL if number not in taken]
    assert shop.numbers(shop.orders) == (taken if command == "retry" else [])
    assert not shop.connection.administration.statistics(shop.failed).consumption_paused


@pytest.mark.usefixtures("without_management")
def test_whole_queue_is_requeued_without_management(shop):
    assert shop.run(f"dead-letters retry --all --queue {shop.failed}")[0] == 0
    assert (shop.numbers(shop.failed), shop.numbers(shop.orders)) == ([], ALL)


@pytest.mark.usefixtures("without_management")
@pytest.mark.parametrize("command", ["retry", "drop --yes"])
def test_unreachable_dead_letter_stays_with_advice(shop, command):
    code, error = shop.run(f"dead-letters {command} A-58 --queue {shop.failed}")
    assert (code, "destinations move --id" in error) == (1, True)
    assert (shop.numbers(shop.failed), shop.numbers(shop.orders)) == (ALL, [])


def test_copy_that_fails_before_the_deletion_is_kept(shop, monkeypatch):
    def fail_again_and_delete(paged, messages):
        with DeadLetterQueue(shop.connection, Queue(shop.orders)) as orders:
            (copy,) = orders.find(lambda _: True, 1)
            content = faithful_copy(copy.content, f"queue:///{shop.failed}", str, {FAILED_AT: time.time(), REASON: "again"})
            with copy_sender(shop.connection, print) as send:
                send(Queue(shop.failed), [content])
        return delete(paged, messages)

    delete = PagedQueue.delete
    monkeypatch.setattr(PagedQueue, "delete", fail_again_and_delete)
    assert shop.run(f"dead-letters retry A-59 --queue {shop.failed}")[0] == 0
    assert (shop.numbers(shop.failed), shop.browse(shop.failed)[-1].properties[REASON]) == (ALL, "again")


@pytest.mark.parametrize("retry_by", ["ada", None])
def test_console_takes_a_withheld_dead_letter(shop, retry_by):
    deployment = SimpleNamespace(connection=lambda: shop.connection, destination=Queue, histories=dict, name="default")
    key, _ = identify(shop.failed, shop.browse(shop.failed)[-1])
    assert list(
        settle_dead_letters(
            deployment, shop.failed, [key], dropped_keys=DeadLetterKeys(deployment, "ada", keep=False), retry_by=retry_by
        )
    ) == [(key, DONE)]
    assert (shop.numbers(shop.failed), shop.numbers(shop.orders)) == (ALL[:-1], ALL[-1:] if retry_by else [])


@pytest.mark.parametrize("options", ["--all", "--count 1"])
def test_receive_names_a_withheld_match(shop, options):
    code, error = shop.run(f"receive {shop.failed} --selector n=58 {options}")
    assert (code, "destinations move --id" in error) == (1, True)


def test_receiving_all_empties_the_queue(shop):
    assert (shop.run(f"receive {shop.failed} --all")[0], shop.numbers(shop.failed)) == (0, [])


def test_java_client_names_withheld_messages(shop, shipped_artemis, jmsclient):
    result = jmsclient("receive", shop.failed, "--selector", "n=58", "--all", "--url", shipped_artemis.java_url)
    assert (result.returncode, "destinations move --id" in result.stderr) == (1, True)
