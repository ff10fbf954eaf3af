"""A Django project with two databases. It prints each step, and each `outside_transaction` event."""

import django
from django.conf import settings
from django.core.handlers.base import BaseHandler
from django.core.management import call_command
from django.db import OperationalError, connections, transaction

from jmsclient import ConfigurationError, events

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


def send():
    outbox.send("orders", "tea")


def run_view(name, view):
    try:
        view()
    except ConfigurationError:
        name += " refused"
    with connections["default"].cursor() as cursor:
        print(name, cursor.execute("SELECT count(*) FROM jmsclient_outbox").fetchone()[0])


run_view("default", transaction.atomic("default")(send))
run_view("archive", transaction.atomic("archive")(send))
run_view("cancel", transaction.atomic("archive")(lambda: outbox.cancel("17")))
run_view("both", transaction.atomic("default")(transaction.atomic("archive")(send)))
connections["archive"].settings_dict["ATOMIC_REQUESTS"] = True
run_view("request", BaseHandler().make_view_atomic(send))
connections["default"].settings_dict["ATOMIC_REQUESTS"] = True
run_view("on_commit", BaseHandler().make_view_atomic(lambda: transaction.on_commit(send)))
