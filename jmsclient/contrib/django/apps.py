"""The app's configuration."""

from __future__ import annotations

from django.apps import AppConfig
from django.core import checks
from django.db.models.signals import post_migrate

from jmsclient.contrib.django.checks import check_settings
from jmsclient.contrib.django.testing import reset_test_tables
from jmsclient.system.shell import set_program


class JmsClientConfig(AppConfig):
    name = "jmsclient.contrib.django"
    label = "jmsclient"

    def ready(self) -> None:
        set_program("python manage.py jmsclient")
        checks.register(check_settings)
        post_migrate.connect(reset_test_tables, sender=self)
