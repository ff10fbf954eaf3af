"""Tests that a generated URL or settings file gives a value or one of the library's errors, and never shows its password."""

import pytest

from tests.support.fuzzing.runner import SECONDS, fuzz
from tests.support.fuzzing.settings_files import check_settings_file, settings_file
from tests.support.fuzzing.urls import broker_url, check_broker_url, check_history_url, history_url

pytestmark = [pytest.mark.timeout(0)] if SECONDS else []


def test_broker_urls():
    fuzz(broker_url, check_broker_url, inputs=1500)


def test_history_urls():
    fuzz(history_url, check_history_url, inputs=500)


def test_settings_files():
    fuzz(settings_file, check_settings_file, inputs=300)
