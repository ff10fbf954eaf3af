"""Label the parcels that a Java program sends. See README.md."""

from dataclasses import dataclass

from jmsclient import Delivery, Int, MessageKind, Worker


@dataclass
class Parcel:
    id: int
    city: str


worker = Worker()  # jmsclient.toml names the history


@worker.trigger("parcels")
def label(parcel: Parcel, delivery: Delivery) -> None:
    delivery.send(
        delivery.message.reply_to or "labels",
        {"parcel": Int(parcel.id), "text": f"To {parcel.city}"},
        kind=MessageKind.MAP,
    )
