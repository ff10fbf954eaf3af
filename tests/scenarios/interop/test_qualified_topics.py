"""A send to Artemis's `topic:///TOPIC::QUEUE` reaches that subscription or is refused, and creates no queue."""

import json
import secrets
import subprocess
import sys

import pytest

from jmsclient import connect
from tests.support.brokers.artemis import CLERK, VISITOR
from tests.support.brokers.jms_providers import ARTEMIS_CLIENT, QPID_JMS_CLIENT, fetch, jvm_url

pytestmark = [pytest.mark.real, pytest.mark.slow, pytest.mark.timeout(600), pytest.mark.rule("IF-26")]
SUBSCRIPTION = {"routing-type": "MULTICAST"}
TARGETS = {
    "subscription": SUBSCRIPTION,
    "subscription with a filter": SUBSCRIPTION | {"filter-string": "x IS NULL"},
    "queue": {"routing-type": "ANYCAST"},
    "subscription of another topic": SUBSCRIPTION | {"address": "elsewhere.topic"},
    "missing": None,
}
STORED = ("subscription", "subscription with a filter")
SEND = """
import sys, jmsclient
with jmsclient.connect(sys.argv[1], request_timeout=120) as connection:
    for topic in sys.argv[2:]:
        try:
            connection.send(topic, "rate")
            print("sent")
        except jmsclient.InvalidDestinationError:
            print("refused")
"""


def url_of(artemis, client, user):
    url = artemis.url
    if client == "qpid_jms":
        factory = {"factory": "org.apache.qpid.jms.JmsConnectionFactory", "set.remoteURI": f"amqp://127.0.0.1:{artemis.port}"}
        url = jvm_url(artemis, {"classpath": fetch(QPID_JMS_CLIENT), **factory})
    elif client == "core":
        url = f"{url.replace('amqp:', 'artemis:', 1)}?classpath={fetch(ARTEMIS_CLIENT)}"
    return url.replace(artemis.user, user or artemis.user, 1)


@pytest.mark.parametrize(
    ("client", "user", "cases"),
    [
        ("amqp", None, [*TARGETS]),
        ("core", VISITOR, [*TARGETS]),
        ("qpid_jms", None, [*TARGETS]),
        ("amqp", VISITOR, [case for case in TARGETS if case != "missing"]),  # only a listing shows a missing queue
        ("qpid_jms", CLERK, STORED),
    ],
)
def test_send_is_stored_or_refused(artemis, client, user, cases):
    with connect(artemis.url) as connection:
        control, topic = connection.administration._control, f"t{secrets.token_hex(4)}"
        names = {case: f"{topic}-{number}" for number, case in enumerate(cases)}
        for case, name in names.items():
            if TARGETS[case]:
                definition = {"name": name, "address": topic, "auto-create-address": True, **TARGETS[case]}
                control.call("broker", "createQueue", json.dumps(definition))
        command = [
            sys.executable,
            "-c",
            SEND,
            url_of(artemis, client, user),
            *(f"topic:///{topic}::{name}" for name in names.values()),
        ]
        done = subprocess.run(command, capture_output=True, text=True, check=False)
        assert done.stdout.split() == ["sent" if case in STORED else "refused" for case in cases], done.stderr
        depths = {queue["name"]: int(queue["messageCount"]) for queue in control.list_all("listQueues") if topic in queue["name"]}
        assert depths == {name: int(case in STORED) for case, name in names.items() if TARGETS[case]}
