"""Tests that a key which the history cannot store fails only its own message, although the store refuses the whole request."""

import pytest

from jmsclient import Message, Worker
from jmsclient.errors import HistoryDataError
from jmsclient.history.memory import MemoryHistory
from tests.support.waiting import wait_until


class AsciiHistory(MemoryHistory):
    """Refuses a request that has any other character in a key, like a database with a narrow encoding."""

    def exchange(self, commands):
        self._check(command.trigger + command.id for command in commands)
        return super().exchange(commands)

    def lookup_many(self, trigger, ids):
        self._check([trigger])
        return super().lookup_many(trigger, ids)

    def _check(self, keys):
        if not all(map(str.isascii, keys)):
            raise HistoryDataError("a character is outside the encoding")


def worker_of(backend, name, keys, ran):
    backend.deliver("orders", [Message(key, properties={"uuid": key}) for key in keys])
    worker = Worker(backend.url, history=AsciiHistory())

    @worker.trigger("orders", name=name, batch=len(keys), batch_wait=5, error_destination="errors")
    def book(orders: list[str]):
        ran.extend(orders)

    return worker


@pytest.mark.parametrize(("keys", "refused"), [("€abcd", "€"), ("abcd€", "€"), ("a£bc€d", "£€")], ids=["first", "last", "two"])
def test_refused_keys_are_dead_lettered_and_the_others_run_in_order(backend, keys, refused):
    ran = []
    with worker_of(backend, "book", keys, ran):
        wait_until(lambda: len(backend.settlements) == len(keys))
    letters = sorted((content.body(), content.properties()["JMS_jmsclient_reason"]) for content in backend.waiting("errors"))
    assert ("".join(ran), letters) == ("abcd", [(key, "history_refused") for key in refused])


def test_refused_trigger_name_dead_letters_nothing(backend, events):
    ran = []
    with worker_of(backend, "café", "ab", ran):
        wait_until(lambda: backend.waiting("errors") or any("rename the trigger" in event.text for event in events))
    assert (ran, backend.waiting("errors"), len(backend.waiting("orders"))) == ([], [], 2)
