"""Creates the history and outbox tables. Tables that a `SqlHistory` has already created keep their rows."""

from typing import Any

from django.db import migrations

from jmsclient.contrib.django.database import VENDORS, create_tables

TABLES = ("entries", "parked", "clock", "notices", "outbox", "outbox_leases")


def create(apps: Any, schema_editor: Any) -> None:
    create_tables(schema_editor.connection)


def drop(apps: Any, schema_editor: Any) -> None:
    if schema_editor.connection.vendor in VENDORS:
        with schema_editor.connection.cursor() as cursor:  # on MySQL, the editor refuses DDL in RunPython
            for table in TABLES:
                cursor.execute(f"DROP TABLE IF EXISTS jmsclient_{table}")


class Migration(migrations.Migration):
    initial = True
    operations = (migrations.RunPython(create, drop),)
