"""A Flask view saves an order, and a worker in another process writes exactly one invoice for it."""

from flask import Flask, abort, request
from models import Invoice, Order, engine
from sqlalchemy.orm import Session

from jmsclient import Worker
from jmsclient.history import SqlHistory
from jmsclient.outbox import Outbox

app = Flask(__name__)
history = SqlHistory(engine, namespace="shop", create=False)  # Alembic creates the tables
outbox = Outbox(history)
worker = Worker(name="shop", history=history, outbox=outbox)  # uses JMSCLIENT_URL


@app.post("/orders")
def place_order() -> tuple[dict[str, int], int]:
    with Session(engine) as session, session.begin():
        order = Order(cents=request.get_json()["cents"])
        session.add(order)
        session.flush()  # assigns the id
        placed = {"id": order.id, "cents": order.cents}
        outbox.send("orders", placed, connection=session)
        if order.cents > 100_000:
            abort(422)  # rolls back the order and its message
    return placed, 201


@worker.trigger("orders")
def bill(order: dict[str, int], session: Session) -> None:
    session.add(Invoice(order_id=order["id"], cents=order["cents"]))
    print(f"billing order {order['id']}", flush=True)
