"""Create the history and the outbox."""

from jmsclient.contrib.alembic import create_tables, drop_tables

revision = "0001"
down_revision = None


def upgrade() -> None:
    create_tables(version=2)


def downgrade() -> None:
    drop_tables(version=2)
