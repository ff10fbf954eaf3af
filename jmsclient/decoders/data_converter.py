"""Converts a decoder's plain data to a body type, and warns once if a union has to guess."""

from __future__ import annotations

from functools import cache
from typing import Any

from jmsclient.decoders.java_unions import JavaPlan
from jmsclient.errors import MessageFormatError
from jmsclient.message import Message
from jmsclient.message.annotations import resolve_alias
from jmsclient.message.java_bean import JavaBean
from jmsclient.message.json_text import has_fields, values_in
from jmsclient.message.misread_types import hidden_members
from jmsclient.message.typed_bodies import body_error, is_java_object, value_converter
from jmsclient.message.typed_fields import FieldError


class DataConverter:
    """Converts to one type. It warns at a message, because only a decoder's result shows whether a union has to guess."""

    def __init__(self, hint: Any) -> None:
        self._hint = dict if resolve_alias(hint) in (dict[str, Any], dict[str, object]) else resolve_alias(hint)
        self._convert = value_converter(hint)
        self._convert_java = JavaPlan(self._refuse_guess).converter(self._hint)
        self._hidden = cache(lambda: hidden_members(self._hint))

    def convert(self, data: Any, message: Message) -> Any:
        """Convert the data that a decoder read from this message. Raises MessageFormatError."""
        if (type(data) is JavaBean or is_java_object(message.content)) and isinstance(data, dict | list):
            return self.convert_java(data)
        is_chosen_by_decoder = self._hidden() and any(map(has_fields, values_in(data)))
        return self._convert(data) if is_chosen_by_decoder else self.unless_guessed(self._convert(data))

    def convert_java(self, data: Any) -> Any:
        """Convert Java's values, which nested models get as they are instead of as JSON. Raises MessageFormatError."""
        try:
            return self._convert_java(data)
        except FieldError as error:
            raise body_error(error, self._hint) from error.__cause__

    def unless_guessed(self, body: Any) -> Any:
        """Return a converted body. Raise MessageFormatError if it has a union's member that may have been sent as another."""
        if hidden := self._hidden():
            for value in values_in(body):
                if type(value) in hidden:
                    raise MessageFormatError(hidden[type(value)])
        return body

    def _refuse_guess(self, hint: Any) -> None:
        """Raise MessageFormatError if Java's names do not choose among the look-alike members in this part of the type."""
        if self._hidden() and (problems := hidden_members(hint)):
            raise MessageFormatError(next(iter(problems.values())))
