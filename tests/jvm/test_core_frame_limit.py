"""Artemis refuses a message above its core frame limit only by closing the connection."""

from contextlib import contextmanager

import pytest

from tests.jvm.deployment import PROGRAMS, Deployment
from tests.support.brokers.fixtures import started
from tests.support.brokers.jms_providers import ArtemisCore

pytestmark = [pytest.mark.real, pytest.mark.rule("TR-82"), pytest.mark.timeout(600)]


def test_outbox_message_above_the_limit_is_sent_apart_and_named(tmp_path_factory, tmp_path):
    with contextmanager(started)(ArtemisCore, tmp_path_factory) as broker:
        printed = Deployment(broker.url, tmp_path).python(PROGRAMS / "oversized_outbox.py", "property")
    assert printed.splitlines()[-1] == "first last"
