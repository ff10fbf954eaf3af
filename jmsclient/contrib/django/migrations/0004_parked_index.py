"""Adds the index that lists parked messages, without blocking running workers."""

from typing import Any

from django.db import migrations

from jmsclient.contrib.django.database import VENDORS
from jmsclient.history.sql.dialect import dialect_named
from jmsclient.history.sql.statements import PARKED_INDEX


def create(apps: Any, schema_editor: Any) -> None:
    connection = schema_editor.connection
    if connection.vendor in VENDORS:
        with connection.cursor() as cursor:
            if PARKED_INDEX not in connection.introspection.get_constraints(cursor, "jmsclient_entries"):
                cursor.execute(dialect_named(connection.vendor).add_parked_index)


class Migration(migrations.Migration):
    atomic = False  # for CREATE INDEX CONCURRENTLY
    dependencies = (("jmsclient", "0003_mysql_tables"),)
    operations = (migrations.RunPython(create, migrations.RunPython.noop),)
