"""The server and the destinations that the scenes run on."""

import re
import secrets
from dataclasses import dataclass, field
from urllib.parse import quote

from jmsclient import ConfigurationError, Queue, Topic
from jmsclient.destination import parse_destination
from jmsclient.transport.registry import parse_failover_urls
from jmsclient_jvm.errors import find_secrets


@dataclass(frozen=True, kw_only=True, repr=False)
class Target:
    """A server under test. There is no repr, because the URLs may contain secrets."""

    url: str
    queues: tuple[str, ...]
    topic: str | None = None
    java_url: str | None = None
    """How a Java program reaches the same queues, if `url` does not use a Java client."""
    forbidden_queue: str | None = None
    """A queue that refuses every send. Without one, the scenes send to a deleted temporary queue."""
    special_queues: dict[str, str] = field(default_factory=dict)
    """Queues with settings that only an administrator can choose, by their descriptions in `scenes/groups.py`."""
    environment: dict[str, str] = field(default_factory=dict)
    subscription: str = field(default_factory=lambda: f"acceptance{secrets.token_hex(2)}")
    """The prefix of this run's durable subscriptions."""

    def check(self):
        """Check the URL and the names, without connecting. Raises JmsClientError."""
        parse_failover_urls(self.url)
        queues = [parse_destination(name) for name in self.queues]
        if len(queues) != 3 or len({queue.name for queue in queues if isinstance(queue, Queue)}) != 3:
            raise ConfigurationError("QUEUES must name three different queues, as in QUEUES=TEST.A,TEST.B,TEST.C")
        topics = [parse_destination(self.topic)] if self.topic else []
        if topics and not isinstance(topics[0], Topic):
            raise ConfigurationError("TOPIC must name a topic, as in TOPIC=TEST.T")
        for destination in queues + topics:
            if re.search(r"[*>#,]", destination.name):
                raise ConfigurationError(f"{destination.name} may stand for several destinations; give a name without wildcards")

    def hide_secrets(self, text):
        """Return the text without the URL and its passwords."""
        text = text.replace(self.url, "URL")
        for endpoint in parse_failover_urls(self.url).endpoints:
            for secret in find_secrets(endpoint.password, endpoint.parameters):
                text = text.replace(quote(secret, safe=""), "***").replace(secret, "***")
        return text
