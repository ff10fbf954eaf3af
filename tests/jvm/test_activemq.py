"""Behaviour that is specific to the Java clients of ActiveMQ Classic and Artemis."""

from contextlib import contextmanager
from pathlib import Path

import pytest

from tests.jvm.deployment import Deployment
from tests.support.brokers.classic import Classic
from tests.support.brokers.fixtures import started
from tests.support.brokers.jms_providers import ArtemisCore, ClassicOpenWire

pytestmark = [pytest.mark.real, pytest.mark.timeout(600)]


class RefusingArtemis(ArtemisCore):
    """Artemis, on which a send to a `readonly.` queue is forbidden, and a send to a full queue fails.

    An `unbounded.` queue has no default limit on a consumer's prefetch. A `paged.` queue pages from 100 kB.
    """

    def prepare(self):
        super().prepare()
        rights = "".join(f'<permission type="{right}" roles="amq"/>' for right in ("createAddress", "createDurableQueue"))
        setting = f'<security-settings><security-setting match="readonly.#">{rights}</security-setting>'
        window = "<default-consumer-window-size>-1</default-consumer-window-size>"
        unbounded = f'<address-settings><address-setting match="unbounded.#">{window}</address-setting>'
        paging = "<max-size-bytes>100000</max-size-bytes><page-size-bytes>50000</page-size-bytes>"
        paged = f'<address-setting match="paged.#">{paging}<address-full-policy>PAGE</address-full-policy></address-setting>'
        self.edit_settings({"<address-settings>": unbounded + paged, "<security-settings>": setting, "BLOCK": "FAIL"})


def run_cases(name, url, folder, **variables):
    cases = Path(__file__).with_name("in_process") / name
    with Deployment(url, folder, **variables) as shop:
        return shop.python("-m", "pytest", "-q", "--tb=short", "--noconftest", "-p", "no:cacheprovider", cases)


def test_classic_cases_pass(tmp_path):
    broker = Classic(tmp_path)
    broker.prepare()
    assert "skipped" not in run_cases("classic_cases.py", "", tmp_path, BROKER_JARS=broker.classpath)


def test_artemis_cases_pass(tmp_path, tmp_path_factory):
    with contextmanager(started)(RefusingArtemis, tmp_path_factory) as broker:
        assert "skipped" not in run_cases("artemis_cases.py", broker.url, tmp_path)


def test_shared_send_cases_pass(tmp_path, tmp_path_factory):
    with contextmanager(started)(ClassicOpenWire, tmp_path_factory) as broker:
        assert "skipped" not in run_cases("shared_send_cases.py", broker.url, tmp_path, BROKER_GROUP=str(broker.process_group))
