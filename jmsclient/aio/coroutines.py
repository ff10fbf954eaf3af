"""Re-exports `coroutine_function` for the asyncio API."""

from jmsclient.concurrency.coroutines import coroutine_function

__all__ = ["coroutine_function"]
