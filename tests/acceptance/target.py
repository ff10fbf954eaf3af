"""The server and the destinations that the scenes run on."""

import re
import secrets
from dataclasses import dataclass, field
from itertools import chain
from urllib.parse import quote, unquote

from jmsclient import ConfigurationError, Queue, Topic
from jmsclient.destination import parse_destination
from jmsclient.history.registry import without_secrets
from jmsclient.transport.registry import parse_failover_urls
from jmsclient_jvm.errors import find_secrets

SPECIAL_QUEUES = {
    "exclusive": "an exclusive queue",
    "limited": "a queue that admits one consumer",
    "purged": "a queue that is purged without consumers",
    "waiting": "a queue that waits for two consumers",
    "rebalancing": "a queue that rebalances its groups",
    "small": "a small queue that blocks its senders",
    "forbidden": "a queue that refuses every send",
    "missing": "the name of a queue that the broker does not create",
    "expiry": "the broker's expiry queue",
}
"""The kinds of queue that only an administrator can set up."""


@dataclass(frozen=True, kw_only=True, repr=False)
class Target:
    """A server under test. There is no repr, because the URLs may contain secrets."""

    url: str
    queues: tuple[str, ...]
    topic: str | None = None
    java_url: str | None = None
    """How a Java program reaches the same queues, if `url` does not use a Java client."""
    other_node_url: str | None = None
    """Another node of the same cluster, to which the senders connect."""
    history_url: str | None = None
    """Without one, each scene has a new SQLite file."""
    special_queues: dict[str, str] = field(default_factory=dict)
    """The names of queues, by their keys in `SPECIAL_QUEUES`."""
    redelivery_delay: float = 0.0
    """The seconds for which the queues withhold a returned message. The runner measures it."""
    environment: dict[str, str] = field(default_factory=dict)
    prefix: str = field(default_factory=lambda: f"acceptance{secrets.token_hex(2)}")
    """The prefix of this run's durable subscriptions and history namespaces."""

    @property
    def own_queues(self):
        """The queues that must be empty at the start, and that a clean-up empties."""
        special = (name for kind, name in self.special_queues.items() if kind not in ("forbidden", "missing", "expiry"))
        return [*self.queues, *special]

    def check(self):
        """Check the URL and the names, without connecting. Raises JmsClientError."""
        parse_failover_urls(self.url)
        queues = [parse_destination(name) for name in self.queues]
        if len(queues) != 3 or len({queue.name for queue in queues if isinstance(queue, Queue)}) != 3:
            raise ConfigurationError("QUEUES must name three different queues, as in QUEUES=TEST.A,TEST.B,TEST.C")
        if not (self.special_queues.keys() <= SPECIAL_QUEUES.keys() and all(self.special_queues.values())):
            raise ConfigurationError(f"SPECIAL must have the form KIND=QUEUE,KIND=QUEUE; the kinds are {', '.join(SPECIAL_QUEUES)}")
        queues += map(parse_destination, self.special_queues.values())
        if len({queue.name for queue in queues if isinstance(queue, Queue)}) != len(queues):
            raise ConfigurationError("SPECIAL must name a different queue for each kind, and none of QUEUES")
        topics = [parse_destination(self.topic)] if self.topic else []
        if topics and not isinstance(topics[0], Topic):
            raise ConfigurationError("TOPIC must name a topic, as in TOPIC=TEST.T")
        for destination in queues + topics:
            if re.search(r"[*>#,]", destination.name):
                raise ConfigurationError(f"{destination.name} may stand for several destinations; give a name without wildcards")

    def hide_secrets(self, text):
        """Return the text without the URLs and their passwords."""
        text = text.replace(self.url, "URL")
        for endpoint in parse_failover_urls(self.url).endpoints:
            for secret in find_secrets(endpoint.password, endpoint.parameters):
                text = text.replace(quote(secret, safe=""), "***").replace(secret, "***")
        if self.history_url:
            text = text.replace(self.history_url, without_secrets(self.history_url))
            for secret in filter(None, chain(*re.findall(r"//[^:/]*:(.+)@|password=([^&]+)", self.history_url))):
                text = text.replace(secret, "***").replace(unquote(secret), "***")
        return text
