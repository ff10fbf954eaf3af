"""Creates the tables on MySQL and MariaDB, where the earlier migrations of older releases did nothing."""

from typing import Any

from django.db import migrations

from jmsclient.contrib.django.database import create_tables


def create(apps: Any, schema_editor: Any) -> None:
    create_tables(schema_editor.connection)


class Migration(migrations.Migration):
    dependencies = (("jmsclient", "0002_outbox_key_index"),)
    operations = (migrations.RunPython(create, migrations.RunPython.noop),)
