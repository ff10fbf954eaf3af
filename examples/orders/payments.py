"""A stand-in for the client library of a payment provider."""

from decimal import Decimal

CARD_LIMIT = Decimal(1000)


class UnavailableError(Exception):
    """The request was never sent, so a retry is safe. requests' ConnectionError does not prove that."""


class NoAnswerError(Exception):
    """The request timed out or its connection was cut, so the provider may have charged."""


class CardDeclinedError(Exception):
    """The provider refused the payment, so a retry would not help."""


def charge(customer: str, amount: Decimal) -> None:
    if amount > CARD_LIMIT:
        raise CardDeclinedError("the amount is over the card's limit")
    print(f"charged {customer} {amount}", flush=True)
