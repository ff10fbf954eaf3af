"""The `--rule` option, which selects tests by their `rule` marker."""

import pytest


def pytest_addoption(parser: pytest.Parser) -> None:
    parser.addoption("--rule", action="append", default=[], metavar="NUMBER", help="run only the tests of a rule, such as TR-62")


def pytest_collection_modifyitems(config: pytest.Config, items: list[pytest.Item]) -> None:
    if not (wanted := {number.upper().partition(".")[0] for number in config.getoption("rule")}):
        return
    config.hook.pytest_deselected(items=[item for item in items if not wanted & _rules(item)])
    items[:] = [item for item in items if wanted & _rules(item)]


def _rules(item: pytest.Item) -> set[str]:
    of_published_check = getattr(getattr(item, "function", None), "rules", ())
    return {*of_published_check, *(number for marker in item.iter_markers("rule") for number in marker.args)}
