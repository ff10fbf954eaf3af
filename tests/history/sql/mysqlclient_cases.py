"""The cases that need mysqlclient. `test_mysqlclient.py` runs them."""

import fcntl
import socket
from contextlib import closing
from urllib.parse import unquote, urlsplit
from uuid import uuid4

import django
import MySQLdb
import pytest
from django.conf import settings
from django.db.utils import ConnectionHandler

from jmsclient.contrib.django.database import time_limit
from jmsclient.errors import HistoryUnavailableError
from jmsclient.history import SqlHistory
from jmsclient.history.sql.drivers import driver_of
from jmsclient.history.sql.watchdog import Watchdog
from tests.support.servers.firewall import Firewall
from tests.support.servers.mariadb import connect, create_engine

ORDERS = "queue:///orders"


@pytest.fixture
def firewall(mysql_url):
    with Firewall(mysql_url) as firewall:
        yield firewall


@pytest.mark.parametrize("has_engine", [False, True])
def test_history_replaces_a_silent_connection(firewall, has_engine):
    source = create_engine(firewall.url) if has_engine else lambda: connect(firewall.url)
    with SqlHistory(source, namespace=uuid4().hex) as history:
        assert history.claim(ORDERS, "1").claimed
        firewall.drop_connections()
        with pytest.raises(HistoryUnavailableError, match="did not respond"):
            history.lookup(ORDERS, "1")
        assert history.claim(ORDERS, "2").claimed


@pytest.mark.parametrize(("is_open", "statement"), [(True, b"DO 17"), (False, b"DO 17"), (False, b"ISOLATION LEVEL")])
def test_django_gives_up_a_silent_connection_even_during_its_setup(firewall, is_open, statement):
    if not settings.configured:
        settings.configure()
        django.setup()
    parts = urlsplit(firewall.url)
    login = {"HOST": parts.hostname, "PORT": parts.port, "USER": parts.username, "PASSWORD": unquote(parts.password or "")}
    database = {"ENGINE": "django.db.backends.mysql", "NAME": parts.path[1:], "OPTIONS": {"ssl_mode": "DISABLED"}, **login}
    with closing(ConnectionHandler({"default": database})["default"]) as connection:
        if is_open:
            connection.ensure_connection()
        firewall.drop_at = statement
        with pytest.raises(HistoryUnavailableError, match="did not respond"), time_limit(connection, Watchdog(), 2):
            connection.cursor().execute("DO 17")


def test_descriptor_of_a_lost_connection_is_left_to_its_new_owner(firewall):
    sender, receiver = socket.socketpair()
    with sender, receiver, connect(firewall.url) as connection:
        descriptor = connection.fileno()
        driver = driver_of(connection)
        firewall.reset_connections()
        with pytest.raises(MySQLdb.OperationalError):
            driver.execute("DO 1")
        with socket.socket(fileno=fcntl.fcntl(sender, fcntl.F_DUPFD, descriptor)) as new_owner:
            assert new_owner.fileno() == descriptor
            driver.disconnect()
            driver_of(connection).disconnect()
            new_owner.sendall(b"x")
        assert receiver.recv(1) == b"x"
