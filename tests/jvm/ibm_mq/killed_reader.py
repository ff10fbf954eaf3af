"""Reads the feed until both buffers are full, and dies by SIGKILL. Run it with `consumer`, or with `trigger` and a history's URL.

The double's queues die with this process. So it first ends its connections as the queue manager would, and prints JSON.
"""

import json
import os
import signal
import sys

import jpype

from jmsclient import connect
from tests.jvm.ibm_mq.feed import PRICES, Reader, put_prices
from tests.jvm.ibm_mq.fixtures import URL, take_texts

LAST_SEEN = PRICES[5]
LEASE = 0.5


def main(kind, history=None):
    connection, reader = connect(URL), Reader(LAST_SEEN)
    put_prices()
    if kind == "trigger":
        worker = reader.worker(history=history, non_persistent="read_ahead", lease=LEASE)
        worker.start()
        reader.wait_for_full_buffers(lambda: worker.triggers["prices"].buffer["fetched"])
    else:
        consumer = reader.consumer(connection.create_session())
        reader.wait_for_full_buffers(lambda: consumer.read_ahead.fetched)
    jpype.JClass("IbmMqDouble").dropConnections()
    in_client = jpype.JClass("ReadAheadBuffer").discarded.get()
    print(json.dumps({"seen": reader.seen, "left": take_texts("PRICES"), "in_client": in_client}), flush=True)
    os.kill(os.getpid(), signal.SIGKILL)


if __name__ == "__main__":
    main(*sys.argv[1:])
