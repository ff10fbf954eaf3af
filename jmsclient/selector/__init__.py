"""Implements message selectors (Jakarta Messaging 3.1 section 3.8). Read `compiled.py` first.

Points that the specification leaves open are decided as follows:

- An exact number, whether a literal or a property, is a Java long and wraps at 64 bits.
- The result of a division by zero is unknown.
- Values of different types are neither equal nor unequal, so `size <> 'big'` is false if size is a number.
- For a value that is not a string, LIKE is false and IN is unknown.
- Conditions may be nested 100 levels deep.
"""

from jmsclient.selector.compiled import Selector, compile_selector

__all__ = ["Selector", "compile_selector"]
