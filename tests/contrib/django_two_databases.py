"""A Django project with two databases. It prints each step, and each `outside_transaction` event."""

import django
from django.conf import settings
from django.core.management import call_command
from django.db import OperationalError, connections, transaction

from jmsclient import events

sqlite = {"ENGINE": "django.db.backends.sqlite3"}
settings.configure(
    INSTALLED_APPS=["jmsclient.contrib.django"],
    DATABASES={"default": sqlite | {"NAME": "default.db"}, "archive": sqlite | {"NAME": "archive.db"}},
)
django.setup()
from jmsclient.contrib.django import DjangoHistory, outbox  # noqa: E402

call_command("migrate", verbosity=0)
events.subscribe(lambda event: event.name == "outside_transaction" and print("warned", event.fields["database"]))
archive = connections["archive"].cursor()
archive.execute("CREATE TABLE orders (id)")
with DjangoHistory() as history:
    for statement in ("SELECT 1", "INSERT INTO orders VALUES (1)", "DELETE FROM orders"):
        print(statement.split()[0])
        with history.transaction(None):
            archive.execute(statement)
    archive.execute("PRAGMA query_only = ON")
    try:
        with history.transaction(None):
            archive.execute("DELETE FROM orders")
    except OperationalError:
        print("not an outage")
for alias in ("default", "archive"):
    print(alias)
    with transaction.atomic(alias):
        outbox.send("orders", "tea")
