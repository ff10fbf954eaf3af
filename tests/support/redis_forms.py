"""URLs for the forms in which a Redis history stores completed ids: full, compact, or switching as in a rolling deploy."""

import os
from itertools import cycle

FORMS = ("full", "compact", "switching")
ALL_FORMS = os.environ.get("JMSCLIENT_TEST_REDIS_FORMS") == "all"
"""Whether the slow kill tests run in every form."""


class SwitchingUrl(str):
    """A URL that `worker_url` gives `compact=yes` for every second worker, starting with the first."""

    def __init__(self, url):
        self.forms = cycle([redis_url_in_form(url, "compact"), url])


def redis_url_in_form(url, form):
    return {"full": str, "switching": SwitchingUrl, "compact": _with_compact}[form](url)


def worker_url(url):
    """Return the URL for the next worker process. Any other argument is returned unchanged."""
    return next(url.forms) if isinstance(url, SwitchingUrl) else url


def _with_compact(url):
    return f"{url}{'&' if '?' in url else '?'}compact=yes"
