"""Through Qpid JMS, a subscription on Artemis whose selector is misread keeps its backlog, and no new one is created."""

import json
import secrets
import subprocess
import sys

import pytest

from jmsclient import connect
from tests.support.brokers.jms_providers import QPID_JMS_CLIENT, fetch, jvm_url

pytestmark = [pytest.mark.real, pytest.mark.slow, pytest.mark.timeout(600)]
RECEIVE = """
import sys, jmsclient
url, name, *selectors = sys.argv[1:]
with jmsclient.connect(url, request_timeout=120) as connection:
    session = connection.create_session()
    for number, selector in enumerate(selectors):
        try:
            print(session.create_shared_durable_consumer(f"topic:///{name}", f"{name}{number}", selector).receive(30).text)
        except jmsclient.InvalidSelectorError:
            print("refused")
"""


def test_existing_subscription_starts_with_a_warning_and_a_new_one_is_refused(artemis):
    name = f"t{secrets.token_hex(4)}"
    existing, new = [f" JMSPriority > 6 OR {name} ", f"{name} <> b"], [f"JMSPriority > 7 OR {name}", f"{name} <> c"]
    with connect(artemis.url) as connection:
        for number, selector in enumerate(existing):
            queue = {"name": f"{name}{number}:global", "address": name, "routing-type": "MULTICAST", "filter-string": selector}
            connection.administration._control.call("broker", "createQueue", json.dumps(queue | {"auto-create-address": True}))
        connection.send(f"topic:///{name}", "kept", properties={name: True, "b": False})
    factory = {"factory": "org.apache.qpid.jms.JmsConnectionFactory", "set.remoteURI": f"amqp://127.0.0.1:{artemis.port}"}
    url = jvm_url(artemis, {"classpath": fetch(QPID_JMS_CLIENT), **factory})
    command = [sys.executable, "-c", RECEIVE, url, name, *existing, *new]
    done = subprocess.run(command, capture_output=True, text=True, check=False)
    assert done.stdout.split() == ["kept", "kept", "refused", "refused"], done.stderr
    assert done.stderr.count("Write the selector as") == 2
