"""Correlation ids and group ids that IBM's client refuses, because no hexadecimal digits follow `ID:`."""

import re
import struct

import pytest

from jmsclient import Delivery, MessageFormatError, Worker
from jmsclient.history import open_history
from tests.jvm.ibm_mq.fixtures import URL, put
from tests.support.waiting import wait_until

FOREIGN = "ID:shop-41873-1:1"
ADVICE = re.escape('"ID:" + data.hex()')


@pytest.mark.parametrize(
    "options",
    [
        *({"correlation_id": value} for value in (FOREIGN, "ID:abc", b"\x01\x02")),
        *({"properties": {"JMSXGroupID": value}} for value in (FOREIGN, "ID:abc")),
    ],
)
def test_refusal_says_how_to_write_a_binary_id(manager, connection, options):
    with pytest.raises(MessageFormatError, match=ADVICE):
        connection.send("OUT", "tea", **options)
    assert manager.depth("OUT") == 0


@pytest.mark.parametrize("group", ["ID:", "ID:0aFF", "id:text", "text", 2**40])
def test_valid_ids_are_sent(manager, connection, group):
    connection.send("OUT", "tea", correlation_id="ID:" + b"\x01\xff".hex(), properties={"JMSXGroupID": group})
    assert bytes(manager.get("OUT").md().getCorrelId()) == b"\x01\xff".ljust(24, b"\0")


@pytest.mark.parametrize("settings", [{}, {"transacted": True}, {"outbox": True}], ids=str)
def test_order_with_a_foreign_id_runs_once_and_fails_alone(manager, tmp_path, settings):
    url = f"sqlite:{tmp_path / 'history.db'}"
    worker, runs = Worker(URL, history=url), []

    @worker.trigger("IN", **settings)
    def book(reference: str, delivery: Delivery):
        runs.append(reference)
        delivery.send("OUT", "invoice", correlation_id=reference)

    for reference in (references := ["first", FOREIGN, "last"]):
        put("IN", reference)
    with worker:
        wait_until(lambda: manager.depth("OUT") == 2)
    assert (runs, manager.depth("DLQ")) == (references, 1 if "transacted" in settings else 0)
    with open_history(url) as history:
        assert [parked.reason for parked in history.in_doubt()] == ([] if settings else ["send_in_doubt"])


def put_in_group(queue, text, group):
    """Put a text with an MQRFH2 header, as a native sender would."""
    folders = [b"<mcd><Msd>jms_text</Msd></mcd>", f"<jms><Gid>{group}</Gid></jms>".encode()]
    padded = [folder + b" " * (-len(folder) % 4) for folder in folders]
    data = b"".join(struct.pack(">i", len(folder)) + folder for folder in padded)
    header = struct.pack(">4s4i8s2i", b"RFH ", 2, 36 + len(data), 273, 1208, b"MQSTR   ", 0, 1208)
    put(queue, header + data + text.encode(), Format="MQHRF2  ", Encoding=273)


@pytest.mark.parametrize("transacted", [False, True])
def test_dead_letter_keeps_a_foreign_group_id_and_frees_the_queue(manager, session, transacted):
    worker, runs = Worker(URL), []

    @worker.trigger("IN", transacted=transacted)
    def book(order: str):
        runs.append(order)
        if order == "bad":
            raise ValueError(order)

    put_in_group("IN", "bad", FOREIGN)
    put("IN", "good")
    with worker:
        wait_until(lambda: runs == ["bad", "good"])
    [letter] = session.create_browser("DLQ")
    assert (letter.body, letter.properties["JMSXGroupID"]) == ("bad", FOREIGN)
