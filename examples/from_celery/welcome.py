"""Send each new user one welcome mail. See README.md."""

from dataclasses import dataclass

from jmsclient import MessageProducer, Retry, TransientError, Worker

worker = Worker()  # jmsclient.toml names the history


@dataclass
class User:
    name: str
    address: str


def send_mail(address: str, text: str) -> None:
    print(f"to {address}: {text}")


# After any other ConnectionError, the server may have accepted the mail.
@worker.trigger("welcome", concurrency=4, retry=Retry(5, on=(ConnectionRefusedError, TransientError)))
def welcome(user: User) -> None:
    send_mail(user.address, f"Welcome, {user.name}!")


def sign_up(producer: MessageProducer, user: User) -> None:
    producer.send(user, destination="welcome", properties={"uuid": user.address})
