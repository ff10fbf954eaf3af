"""A core client that cannot report every refusal."""

import pytest

from jmsclient import JmsClientError, connect


def test_old_client_cannot_send(shop):
    with connect(shop.url) as connection, pytest.raises(JmsClientError, match=r"client 2\.28 or later"):
        connection.create_session().create_producer(shop.invoices).send_many(["a", "b"])
    assert shop.count(shop.invoices) == 0
