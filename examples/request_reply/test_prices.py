"""Run with `pytest examples/request_reply`. No broker is needed."""

from collections.abc import Iterator

import pytest
from price_client import PriceClient
from price_service import worker

import jmsclient
from jmsclient.testing import Jms


@pytest.fixture
def client(jms: Jms) -> Iterator[PriceClient]:
    with jmsclient.connect(jms.url) as connection:
        yield PriceClient(connection)


def test_each_request_gets_its_reply(jms: Jms, client: PriceClient) -> None:
    jms.run(worker)
    assert [client.cents(article) for article in ("tea", "coffee", "gold")] == [450, 520, None]


def test_late_reply_is_not_matched_to_the_next_request(jms: Jms, client: PriceClient) -> None:
    with pytest.raises(jmsclient.RequestTimeoutError):
        client.cents("tea", timeout=0.3)
    (request,) = jms.sent("price-requests")
    assert request.reply_to is not None
    jms.send(request.reply_to, {"cents": 450}, correlation_id=request.message_id)
    jms.run(worker)
    assert client.cents("coffee") == 520
