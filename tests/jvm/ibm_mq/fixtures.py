"""A pytest plugin with the fixtures and helpers for the `*_cases.py` files in this folder."""

import jpype
import pytest

from jmsclient import connect
from tests.support.brokers.ibm_mq_double import URL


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


def put(queue, data, **fields):
    """Put a message as a program without JMS would, and return its MQMD. `fields` are named as in the MQMD, such as `Report`."""
    double = jpype.JClass("IbmMqDouble")
    descriptor = double.descriptor()
    for name, value in fields.items():
        getattr(descriptor, f"set{name}")(value)
    double.put(queue, descriptor, data.encode() if isinstance(data, str) else data)
    return descriptor
