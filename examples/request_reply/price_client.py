"""Request a price and wait for the reply: `python price_client.py tea`."""

import sys

import jmsclient


class PriceClient:
    """Requests prices. Any number of threads can share one client."""

    def __init__(self, connection: jmsclient.Connection) -> None:
        self._connection = connection

    def cents(self, article: str, timeout: float = 30.0) -> int | None:
        """Return the price, or None if unknown. May raise RequestTimeoutError."""
        reply = self._connection.request("price-requests", article, timeout=timeout)
        return (reply.get_body(dict) or {}).get("cents")


if __name__ == "__main__":
    with jmsclient.connect() as connection:
        print(PriceClient(connection).cents(sys.argv[1]))
