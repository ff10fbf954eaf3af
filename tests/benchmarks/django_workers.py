"""The two sides of the Django row in bench_distant_sql.py. Each adds one row per order exactly once, and prints its rate."""

import json
import sys
import threading
import time
from types import SimpleNamespace
from urllib.parse import urlsplit
from uuid import uuid4

import django
import psycopg
from django.conf import settings
from django.core.management import call_command
from django.db import connection, models, transaction

from jmsclient import Message, connect
from jmsclient.history import HistoryTransaction

BROKER = "embedded:django"
WARM_UP_ORDERS = 20


def run_jmsclient(number, book):
    from jmsclient.contrib.django import DjangoWorker

    worker, done = DjangoWorker(discover=False), threading.Event()

    @worker.trigger("orders")
    def handle(order: dict, atomic: HistoryTransaction):
        book(order["id"])
        if order["id"] == number - 1:
            done.set()

    with connect(BROKER) as broker:
        orders = [Message({"id": index}, properties={"uuid": str(index)}) for index in range(number)]
        broker.create_session().create_producer("orders").send_many(orders)
        with worker:
            assert done.wait(300)


def run_by_hand(number, book):
    for index in range(number):
        with transaction.atomic(), connection.cursor() as cursor:
            cursor.execute("INSERT INTO inbox VALUES (%s) ON CONFLICT DO NOTHING", [str(index)])
            if cursor.rowcount:
                book(index)


def measure(job, name):
    url = urlsplit(job.database)
    database = {"NAME": name, "USER": url.username, "HOST": url.hostname, "PORT": url.port, "CONN_MAX_AGE": 600}
    settings.configure(
        INSTALLED_APPS=["jmsclient.contrib.django"],
        DATABASES={"default": {"ENGINE": "django.db.backends.postgresql", **database}},
        JMSCLIENT={"URL": BROKER},
    )
    django.setup()

    class Invoice(models.Model):
        number = models.AutoField(primary_key=True)
        order_id = models.IntegerField()

        class Meta:
            app_label = "bench"

    call_command("migrate", verbosity=0)
    with connection.schema_editor() as editor:
        editor.create_model(Invoice)
        editor.execute("CREATE TABLE inbox (id VARCHAR(100) PRIMARY KEY)")
    times = []

    def book(order_id):
        times.append(time.perf_counter())
        Invoice.objects.create(order_id=order_id)

    (run_jmsclient if job.side == "jmsclient" else run_by_hand)(WARM_UP_ORDERS + job.number + 1, book)
    assert Invoice.objects.count() == len(times) == WARM_UP_ORDERS + job.number + 1
    connection.close()
    return job.number / (times[-1] - times[WARM_UP_ORDERS])


def main():
    job, name = SimpleNamespace(**json.loads(sys.argv[1])), f"django_{uuid4().hex}"
    with psycopg.connect(job.database, autocommit=True) as server:
        server.execute(f"CREATE DATABASE {name}")
        try:
            print(measure(job, name))
        finally:
            server.execute(f"DROP DATABASE {name} WITH (FORCE)")


if __name__ == "__main__":
    main()
