"""What arrives if the sends of several received messages share a batch, on the IBM MQ double."""

import re

import jpype

from jmsclient import Delivery, Worker
from tests.jvm.ibm_mq.fixtures import URL, put
from tests.support.waiting import wait_until


def arrived(manager, queue="OUT"):
    return [re.search(rb"\[(.+)\]", bytes(stored.data())[-20:])[1].decode() for stored in iter(lambda: manager.get(queue), None)]


def test_oversized_message_keeps_back_the_earlier_sends_of_its_order(manager):
    worker, sizes = Worker(URL, history=None), []

    @worker.trigger("ORDERS", batch=3, batch_wait=10)
    def split(deliveries: list[Delivery]):
        sizes.append(len(deliveries))
        for delivery in deliveries:
            order = delivery.message.text
            delivery.send("OUT", f"[{order}1]")
            delivery.send("OUT", f"[{order}2]{'MARK' * (order == 'a')}")

    jpype.JClass("Faults").add("send", "OUT", 2030, "MARK")
    for order in "abc":
        put("ORDERS", order)
    with worker:
        wait_until(lambda: manager.depth("OUT") >= 4 and manager.depth("DLQ") == 1)
    assert sizes[0] == 3
    assert arrived(manager) == ["b1", "b2", "c1", "c2"]
