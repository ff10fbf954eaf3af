import httpx2

from jmsclient import Router, TransientError

router = Router()
client = httpx2.Client(base_url="https://archive.example.com", timeout=10)


def is_up() -> bool:
    return client.get("/status").is_success


@router.trigger(
    "invoices",
    error_destination="invoices.failed",
    id_from="body.id",
    in_doubt="run",
    retry=5,
    on_retry_failure="suspend",
    monitor=is_up,
)
def store(invoice: dict[str, object]) -> None:
    try:
        answer = client.put(f"/invoices/{invoice['id']}", json=invoice)
    except httpx2.TransportError as error:
        raise TransientError(f"no answer: {error!r}") from error
    if answer.status_code in (401, 429, 502, 503, 504):
        raise TransientError(f"the archive answered {answer.status_code}")
    answer.raise_for_status()
