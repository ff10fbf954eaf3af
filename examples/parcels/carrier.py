from typing import Any

import httpx2

from jmsclient import Done, NoEffectError, NotDone, TransientNoEffectError, resolved_by

URL = "https://carrier.example.com"
client = httpx2.Client(base_url=URL, timeout=5)


def find(path: str, request: dict[str, Any]) -> Done[str] | NotDone:
    answer = client.get(path, params={"id": request["id"]})
    found = answer.raise_for_status().json()
    return Done(found[0]["reference"]) if found else NotDone()


@resolved_by(find, after=600)
def post(path: str, request: dict[str, Any]) -> str:
    try:
        answer = client.post(path, json=request)
    except (httpx2.ConnectError, httpx2.ConnectTimeout, httpx2.PoolTimeout) as error:
        raise TransientNoEffectError(f"nothing was sent: {error!r}") from error
    if answer.status_code in (401, 429):  # no single shipment causes these
        raise TransientNoEffectError(f"not now: status {answer.status_code}")
    if answer.status_code in (400, 402, 403, 422):
        raise NoEffectError(f"the carrier refused: status {answer.status_code}")
    return str(answer.raise_for_status().json()["reference"])


def is_up() -> bool:
    return httpx2.get(f"{URL}/status", timeout=5).is_success
