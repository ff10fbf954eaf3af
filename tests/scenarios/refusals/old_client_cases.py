"""A core client that cannot report every refusal."""

from jmsclient import connect


def test_old_client_sends_and_warns_once_at_its_first_send(shop):
    with connect(shop.url) as connection:
        producer = connection.create_session().create_producer(shop.invoices)
        assert shop.events() == []
        for _ in range(2):
            producer.send_many(["a", "b"])
    assert (shop.count(shop.invoices), shop.events()) == (4, ["refusals_unreported"])
