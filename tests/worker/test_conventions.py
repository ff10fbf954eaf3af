"""Workers follow Python's conventions: factories, URL objects and lifespans without a parameter."""

import functools
import sys
from contextlib import asynccontextmanager, contextmanager
from uuid import uuid4

import pytest
import yarl
from pydantic import AmqpDsn, AnyUrl, SecretStr
from sqlalchemy import make_url

from jmsclient import ConfigurationError, Worker, connect
from jmsclient.cli.loader import load_worker
from jmsclient.history import open_history
from jmsclient.outbox import Outbox
from jmsclient.transport.registry import parse_url
from jmsclient.urls.objects import url_text
from jmsclient_amqp.connection.settings import parse_endpoint

APP = """
from jmsclient import Worker

worker = Worker(name="plain")

def create(region="all", *, debug=False):
    return Worker(name=f"{region}-{debug}")

def book(order): ...
def forget(): ...
async def later(): ...
def fail(): raise KeyError("REGION")
"""


@pytest.fixture
def load(tmp_path, monkeypatch):
    name = f"app_{uuid4().hex}"
    (tmp_path / f"{name}.py").write_text(APP, encoding="utf-8")
    monkeypatch.setattr(sys, "path", list(sys.path))
    yield lambda attribute: load_worker(f"{name}:{attribute}", str(tmp_path))
    sys.modules.pop(name, None)


@pytest.mark.parametrize(
    ("attribute", "name"), [("create", "all-False"), ("create()", "all-False"), ("create('e.u', debug=True)", "e.u-True")]
)
def test_factory_is_called(load, attribute, name):
    assert load(attribute).name == name


@pytest.mark.parametrize(
    ("attribute", "text"),
    [
        ("book", "missing a required argument: 'order'; its workers: worker"),
        ("forget", "returned a NoneType"),
        ("later", "is an async function"),
        ("fail", r"failed: KeyError: 'REGION' \(.*line 12"),
        ("create(region)", "literal arguments"),
        ("create(", "literal arguments"),
        ("worker()", "remove the parentheses"),
    ],
)
def test_unusable_factory_is_explained(load, attribute, text):
    with pytest.raises(ConfigurationError, match=text):
        load(attribute)


@pytest.mark.parametrize("kind", [AnyUrl, yarl.URL, SecretStr])
def test_url_objects_name_brokers_and_histories(kind, tmp_path):
    url, history = kind(f"embedded:{uuid4().hex}"), kind(f"sqlite:{tmp_path.as_posix()}/history.db")
    worker = Worker(url, history=history)
    worker.trigger("orders")(lambda: worker.request_stop())
    worker.trigger("returns", history=kind("memory:"))(lambda: None)
    with connect(url) as connection, worker:
        connection.send("orders", "tea")
        assert worker.wait(30)
    with open_history(history) as opened, Outbox(history) as outbox:
        assert (opened.statistics(), outbox.backlog()) == ({"completed": 1}, [])


@pytest.mark.parametrize("kind", [AmqpDsn, yarl.URL, SecretStr])
@pytest.mark.parametrize("url", ["amqp://ada:p%40ss%2F@host?insecure_plain=yes", "amqps://ada:secret@host:5000/shop"])
def test_url_object_keeps_its_password_and_settings(kind, url):
    endpoint, expected = parse_url(url_text(kind(url))), parse_url(url)
    assert (endpoint.password, parse_endpoint(endpoint)) == (expected.password, parse_endpoint(expected))


def test_lifespan_may_take_no_parameter(jms):
    entered = []

    @contextmanager
    def plain():
        yield entered.append("plain")

    @asynccontextmanager
    async def asynchronous():
        yield entered.append("async")

    @contextmanager
    def optional(worker=None):
        yield entered.append(type(worker).__name__)

    for lifespan in (plain, asynchronous, optional, functools.wraps(plain)(lambda worker: plain())):
        worker = Worker(lifespan=lifespan)
        worker.trigger("orders")(lambda: None)
        jms.run(worker)
        jms.stop()
    assert entered == ["plain", "async", "Worker", "plain"]


def test_sqlalchemy_url_is_refused_with_advice():
    with pytest.raises(ConfigurationError, match=r"SQLAlchemy's URL object; pass SqlHistory\(engine\).*as a string"):
        open_history(make_url("sqlite://"))
