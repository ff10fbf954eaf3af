"""Lookups that mypy must accept or refuse. It reports an `ignore` comment that has no error to hide."""

from dataclasses import dataclass
from typing import assert_type

from jmsclient import Delivery, Done, NotDone, resolved_by


@dataclass
class Receipt:
    reference: str


def find(order: int) -> Done[Receipt] | NotDone:
    return Done(Receipt("R1")) if order else NotDone()


async def find_async(order: int) -> Done[None] | None:
    return Done() if order else None


def find_without_result(order: int) -> Done[Receipt]:
    return Done()  # type: ignore[return-value]


def exists(order: int) -> bool:
    return bool(order)


@resolved_by(find, after=600)
def pay(order: int) -> Receipt:
    return Receipt(str(order))


@resolved_by(find_async, after=600)
async def notify(order: int) -> None: ...


class Provider:
    def find(self, order: int) -> Done[str] | NotDone:
        return NotDone()

    @resolved_by(find, after=600)
    def pay(self, order: int) -> str:
        return str(order)


async def handle(delivery: Delivery) -> None:
    assert_type(delivery.once("pay", pay, 17), Receipt)
    assert_type(delivery.once("pay", Provider().pay, 17), str)
    assert_type(await delivery.once("notify", notify, 17), None)
    delivery.once("pay", pay, "17")  # type: ignore[call-overload]


def other_arguments(order: str) -> Receipt:
    return Receipt(order)


def other_result(order: int) -> str:
    return str(order)


resolved_by(find, after=600)(other_arguments)  # type: ignore[arg-type]
resolved_by(find, after=600)(other_result)  # type: ignore[arg-type]
resolved_by(find, after=600)(notify)  # type: ignore[arg-type]
resolved_by(exists, after=600)  # type: ignore[arg-type]
resolved_by(find)  # type: ignore[call-overload]
