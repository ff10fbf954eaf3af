"""A message above a broker's size limit is refused permanently through each Java client, if the broker gives that reason."""

from contextlib import contextmanager

import pytest

from tests.jvm.deployment import PROGRAMS, Deployment
from tests.support.brokers.fixtures import started
from tests.support.brokers.jms_providers import ArtemisCore, ClassicOpenWire, ElasticMq, OpenMq, QpidJms

pytestmark = [pytest.mark.real, pytest.mark.full, pytest.mark.timeout(600)]


class LimitedClassic(ClassicOpenWire):
    def environment(self):
        return {**super().environment(), "BROKER_OPTIONS": "?wireFormat.maxFrameSize=1048576"}


class LimitedOpenMq(OpenMq):
    def command(self):
        return [*super().command(), "-Dimq.autocreate.destination.maxBytesPerMsg=1m"]


class WideArtemis(ArtemisCore):
    """Artemis with a core frame limit above the limit of its journal."""

    def prepare(self):
        super().prepare()
        self.edit_settings({"protocols=": "coreMaxFrameSize=4194304;protocols="})


@pytest.mark.parametrize(
    ("kind", "part"),
    [(LimitedClassic, "body"), (LimitedOpenMq, "body"), (ElasticMq, "body"), (WideArtemis, "property"), (QpidJms, "property")],
)
def test_large_message_is_refused_and_holds_up_no_other(kind, part, tmp_path_factory, tmp_path):
    with contextmanager(started)(kind, tmp_path_factory) as broker:
        deployment = Deployment(broker.url, tmp_path, "orders", SQS_PORT=str(broker.port), AWS_EC2_METADATA_DISABLED="true")
        assert deployment.python(PROGRAMS / "oversized.py", part) == "refused\n"


@pytest.mark.parametrize(("kind", "outcome"), [(ArtemisCore, "in doubt"), (WideArtemis, "stored")])
def test_property_above_the_default_core_frame_limit_is_never_lost_silently(kind, outcome, tmp_path_factory, tmp_path):
    with contextmanager(started)(kind, tmp_path_factory) as broker:
        printed = Deployment(broker.url, tmp_path, "orders").python(PROGRAMS / "core_frames.py")
    assert printed.splitlines() == ["large body: stored", "120 KB property: stored", f"140 KB property: {outcome}", "small: stored"]
