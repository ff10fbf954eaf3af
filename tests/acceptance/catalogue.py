"""Collects the scenes from the modules in `scenes/`.

A scene is a function that takes a `Stage`, and that returns with all queues empty. Its name is its row in the report.
If it ends in a documented fallback instead of its promise, it returns a description, and its result is "fallback".
"""

import importlib
from functools import partial
from pathlib import Path

_scenes = {}


def scene(function):
    """Declare the decorated function as a scene."""
    _scenes[function.__name__] = function
    return function


def also_transacted(function):
    """Declare a second scene, which calls the decorated function with `transacted=True`."""
    _scenes[f"{function.__name__}_when_transacted"] = partial(function, transacted=True)
    return function


def scenes(variants):
    """Declare a scene for each name in `variants`, which calls the decorated function with that name's keywords."""

    def declare(function):
        _scenes.update({name: partial(function, **keywords) for name, keywords in variants.items()})
        return function

    return declare


def all_scenes():
    """Return the scenes by name."""
    for file in sorted(Path(__file__).with_name("scenes").glob("*.py")):
        importlib.import_module(f"tests.acceptance.scenes.{file.stem}")
    return _scenes
