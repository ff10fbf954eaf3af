"""Replace PaymentService.java. JMSCLIENT_URL names the broker, and JMSCLIENT_HISTORY the service's PostgreSQL database."""

from dataclasses import dataclass
from datetime import date, datetime
from decimal import Decimal

from jmsclient import Delivery, Worker, WorkerOptions
from jmsclient.decoders import by_type, jackson
from jmsclient.history import HistoryTransaction


@dataclass
class Payment:
    booking_no: int
    net_amount: Decimal
    value_date: date


@dataclass
class Refund(Payment):
    pass


@dataclass
class Rate:
    rate_no: int
    valid_from: datetime


worker = Worker(name="billing", options=WorkerOptions(client_id="billing"))
bookings = by_type({"payment": jackson(Payment), "refund": jackson(Refund)}, property="_type")


@worker.trigger("payments", decode=bookings, outbox=True, suspend_after=10)
def book(payment: Payment, transaction: HistoryTransaction, delivery: Delivery) -> None:
    amount = -payment.net_amount if isinstance(payment, Refund) else payment.net_amount
    row = payment.booking_no, str(amount), str(payment.value_date)
    transaction.connection.execute("INSERT INTO bookings VALUES (%s, %s, %s, 'python')", row)

    request = delivery.message  # reply as @SendTo does
    target, request_id = request.reply_to or "receipts", request.correlation_id or request.message_id
    delivery.send(target, {"bookingNo": payment.booking_no}, correlation_id=request_id, properties={"_type": "receipt"})


@worker.trigger("topic:///rates", subscription="rates", adopt="unshared", decode=jackson(Rate), suspend_after=10)
def store(rate: Rate, transaction: HistoryTransaction) -> None:
    row = rate.rate_no, round(rate.valid_from.timestamp() * 1000)
    transaction.connection.execute("INSERT INTO rates VALUES (%s, %s, 'python')", row)
