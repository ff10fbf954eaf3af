import os

from sqlalchemy import Column, Integer, MetaData, Table, Text, create_engine

engine = create_engine(os.environ.get("DATABASE_URL", "sqlite:///parcels.db"))
orders = Table(
    "orders",
    MetaData(),
    Column("id", Integer, primary_key=True),
    Column("customer", Text),
    Column("address", Text),
)

if __name__ == "__main__":
    orders.create(engine, checkfirst=True)
