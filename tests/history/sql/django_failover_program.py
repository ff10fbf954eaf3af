"""Completes a message in a Django transaction, waits for a line, and claims a redelivery. Argument: the database's port."""

import sys
from contextlib import suppress

import django
from django.conf import settings
from django.core.management import call_command

from jmsclient.errors import HistoryUnavailableError
from jmsclient.history import Claim, Complete

database = {"ENGINE": "django.db.backends.postgresql", "HOST": "127.0.0.1", "PORT": sys.argv[1], "USER": "app", "NAME": "postgres"}
settings.configure(INSTALLED_APPS=["jmsclient.contrib.django"], DATABASES={"default": database})
django.setup()
from jmsclient.contrib.django import DjangoHistory  # noqa: E402

call_command("migrate", verbosity=0)
with DjangoHistory(operation_timeout=30) as history:
    token = history.claim("orders", "1").token
    input("claimed\n")
    with history.transaction(Complete(trigger="orders", id="1", token=token)):
        pass
    input("completed\n")
    replies = []
    while not replies:
        with suppress(HistoryUnavailableError):
            replies = history.exchange([Claim(trigger="orders", id="2", token=token, delivery_count=2)])
    print("claimed" if replies[0].done else "doubted")
