"""Resolvers that mypy must accept or refuse. It reports an `ignore` comment that has no error to hide."""

from functools import cache, partial
from typing import Any

from jmsclient import Message, ResolverRequest, Status, Worker


def plain(request: ResolverRequest, table: str = "orders") -> Status:
    return Status.NEW


def explained(request: object) -> Status | tuple[Status, str | None]:
    return Status.NEW, None


async def awaited(request: ResolverRequest) -> tuple[Status, str]:
    return Status.NEW, "no row"


def untyped(*arguments: Any) -> Any:
    return Status.NEW


class Ledger:
    async def __call__(self, request: ResolverRequest) -> Status:
        return Status.NEW

    def find(self, request: ResolverRequest) -> tuple[Status] | tuple[Status, int, str]:
        return (Status.NEW,)


def was_billed(request: ResolverRequest) -> bool:
    return False


async def was_sent(request: ResolverRequest) -> bool:
    return False


def by_body(order: dict[str, int]) -> Status:
    return Status.NEW


async def by_all(order: str, message: Message, request: ResolverRequest) -> Status:
    return Status.NEW


def by_nothing() -> Status:
    return Status.NEW


def declare(worker: Worker) -> None:
    worker.trigger("orders", resolver=None)
    worker.trigger("orders", resolver=plain)
    worker.trigger("orders", resolver=explained)
    worker.trigger("orders", resolver=by_body)
    worker.trigger("orders", resolver=by_all)
    worker.trigger("orders", resolver=awaited)
    worker.trigger("orders", resolver=untyped)
    worker.trigger("orders", resolver=Ledger())
    worker.trigger("orders", resolver=Ledger().find)
    worker.trigger("orders", resolver=cache(plain))
    worker.trigger("orders", resolver=partial(plain, table="bills"))
    worker.trigger("orders", resolver=partial(awaited))
    worker.trigger("orders", resolver=lambda request: Status.NEW if request.message.body else (Status.IN_DOUBT, "empty"))

    worker.trigger("orders", resolver=was_billed)  # type: ignore[arg-type]
    worker.trigger("orders", resolver=was_sent)  # type: ignore[arg-type]
    worker.trigger("orders", resolver=by_nothing)  # type: ignore[arg-type]
    worker.join(["a", "b"], "or", "order", resolver=was_billed)  # type: ignore[arg-type]
