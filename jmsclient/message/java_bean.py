"""Defines the dict that `java_object` returns for a bean."""

from typing import Any


class JavaBean(dict[str, Any]):
    """The fields of a Java bean or record. It equals a plain dict with the same items."""

    java_class: str = ""
    """The full name of the bean's class, such as `com.example.Ledger$Debit`."""
