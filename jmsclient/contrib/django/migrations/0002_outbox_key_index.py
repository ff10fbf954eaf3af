"""Adds the index that finds refused and held outbox messages by key."""

from typing import Any

from django.db import migrations

from jmsclient.contrib.django.database import create_tables


def create(apps: Any, schema_editor: Any) -> None:
    create_tables(schema_editor.connection)


class Migration(migrations.Migration):
    dependencies = (("jmsclient", "0001_initial"),)
    operations = (migrations.RunPython(create, migrations.RunPython.noop),)
