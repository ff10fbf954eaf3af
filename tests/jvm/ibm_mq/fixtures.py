"""A pytest plugin with the fixtures and helpers for the `*_cases.py` files in this folder."""

from types import SimpleNamespace

import jpype
import pytest

from jmsclient import connect
from jmsclient_jvm.profiles import ibm_mq_inquiry
from jmsclient_jvm.profiles.ibm_mq import IbmMqProfile
from tests.support.brokers.ibm_mq_double import URL

QUICK_URL = f"{URL}&poll_interval=0.05"
"""A drain or a close waits for the running poll, which this URL shortens."""


@pytest.fixture
def manager():
    """Yield the Java class IbmMqDouble, reset to empty queues and no injected failures."""
    connect(URL).close()  # starts Java
    double = jpype.JClass("IbmMqDouble")
    double.reset()
    yield double
    double.token = None


@pytest.fixture
def connection(manager):
    with connect(URL) as connection:
        yield connection


@pytest.fixture
def session(connection):
    return connection.create_session()


@pytest.fixture
def backout(manager):
    """Return the Java class Backout. `backout.define("ORDERS", 3, "ORDERS.BACKOUT")` sets a queue's BOTHRESH and BOQNAME."""
    return jpype.JClass("Backout")


@pytest.fixture
def client_buffer(manager):
    """Return the Java class ReadAheadBuffer, with the settings and counters of the client's read ahead."""
    return jpype.JClass("ReadAheadBuffer")


@pytest.fixture
def inquiries(backout, client_buffer, monkeypatch):
    """Let later connections read BOTHRESH and DEFREADA from the double, which IBM's classes for Java cannot reach."""
    constants = jpype.JClass("com.ibm.mq.constants.MQConstants")

    def access_queue(queue, _):
        def inquire(selectors, values, _):
            attributes = {
                constants.MQIA_BACKOUT_THRESHOLD: backout.threshold(queue),
                constants.MQIA_DEF_READ_AHEAD: client_buffer.defreada.get(queue) or constants.MQREADA_NO,
            }
            values[0] = attributes.get(selectors[0], constants.MQIAV_NOT_APPLICABLE)

        return SimpleNamespace(inquire=inquire, close=lambda: None)

    def connected(profile, connection, original=IbmMqProfile.connected):
        original(profile, connection)
        profile._is_direct = True

    monkeypatch.setattr(ibm_mq_inquiry, "_connect", lambda *_: SimpleNamespace(accessQueue=access_queue, disconnect=lambda: None))
    monkeypatch.setattr(IbmMqProfile, "connected", connected)


def take_texts(queue):
    """Remove and return the messages of a queue that `put` has filled with texts."""
    double = jpype.JClass("IbmMqDouble")
    return [bytes(stored.data()).decode() for stored in iter(lambda: double.get(queue), None)]


def put(queue, data, **fields):
    """Put a message as a program without JMS would, and return its MQMD. `fields` are named as in the MQMD, such as `Report`."""
    double = jpype.JClass("IbmMqDouble")
    descriptor = double.descriptor()
    for name, value in fields.items():
        getattr(descriptor, f"set{name}")(value)
    double.put(queue, descriptor, data.encode() if isinstance(data, str) else data)
    return descriptor
