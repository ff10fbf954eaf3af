"""Runs a trigger's decoder, and validates its result against a parameter's annotation."""

from __future__ import annotations

from collections.abc import Callable
from datetime import date, time, timedelta
from decimal import Decimal
from typing import Any
from uuid import UUID

from jmsclient.decoders.data_converter import DataConverter
from jmsclient.decoders.type_decoder import Decoder, TypeDecoder
from jmsclient.errors import MessageFormatError, describe_error
from jmsclient.message import Message
from jmsclient.message.limits import MessageLimitError
from jmsclient.message.validation_errors import describe_validation
from jmsclient.system.fork import call_contained

_PLAIN_TYPES = (dict, list, str, bytes, int, float, type(None), Decimal, UUID, date, time, timedelta)


def is_plain_data(value: object) -> bool:
    """Return whether a decoder's result is data to validate, and not an object of the application or a list of such objects."""
    return all(isinstance(item, _PLAIN_TYPES) for item in value) if isinstance(value, list) else isinstance(value, _PLAIN_TYPES)


def decoded_argument(decode: Decoder, hint: Any, *, for_key: bool) -> Callable[[Message, object], Any]:
    """Return the argument that passes a message's decoded body to a parameter with this annotation."""
    convert = DataConverter(hint).convert
    read = decode_for_key if for_key else _call_decoder

    def argument(message: Message, _: object) -> Any:
        body = read(decode, message)
        # If `by_type` has chosen `dict` or `str`, a union must not turn the body into one of its other members.
        if not is_plain_data(body) or (isinstance(decode, TypeDecoder) and decode.chooses_type(message)):
            return body
        return convert(body, message)

    return argument


def decode_for_key(decode: Decoder, message: Message) -> Any:
    """Return the decoder's result, which the two keys of a message share. Raises MessageFormatError if the decoder raises."""
    results = getattr(message.arrival, "key_bodies", None)
    if results is None:
        return _call_decoder(decode, message)
    if id(decode) not in results:
        try:
            results[id(decode)] = _call_decoder(decode, message)
        except MessageFormatError as error:  # store no traceback, which would keep the partly decoded body alive
            results[id(decode)] = (MessageLimitError if isinstance(error, MessageLimitError) else MessageFormatError)(str(error))
            raise
    if isinstance(result := results[id(decode)], MessageFormatError):
        raise result
    return result


def _call_decoder(decode: Decoder, message: Message) -> Any:
    try:
        return call_contained(decode, message)
    except Exception as error:
        if (problem := describe_validation(error)) is None:
            if isinstance(error, MessageFormatError):
                raise
            raise MessageFormatError(
                f"the body is invalid: decode raised {type(error).__name__}: {describe_error(error)}"
            ) from error
    raise MessageFormatError(f"the body is invalid: {problem}")  # without its cause, whose traceback would show values
