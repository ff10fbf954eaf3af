"""Workers pay claims through a faulty bank with `delivery.once`, while they are killed and frozen, and a person decides.

`-s` prints the counts of each trial. JMSCLIENT_TEST_PAYMENTS_SEED chooses other faults.
"""

import os

import pytest

from tests.scenarios.payments.bank import FAULTS
from tests.scenarios.payments.trial import Plan, Trial
from tests.support.brokers.fixtures import started
from tests.support.brokers.jms_providers import ArtemisCore

pytestmark = [pytest.mark.real, pytest.mark.timeout(900)]
SEED = int(os.environ.get("JMSCLIENT_TEST_PAYMENTS_SEED", "1"))
SHORT = Plan(claims=24, kills=1, freezes=1, outages=1)
LONG = Plan(claims=200, kills=8, freezes=2, outages=2)


@pytest.fixture(scope="module")
def core(tmp_path_factory):
    yield from started(ArtemisCore, tmp_path_factory)


@pytest.fixture
def run_trial(request, tmp_path):
    def run(plan, broker, history, handler, in_doubt):
        url = request.getfixturevalue("core").url if broker == "core" else request.getfixturevalue(f"{broker}_url")
        amqp = url.replace("artemis", "amqp", 1).partition("?")[0] if broker == "core" else url
        servers = {"broker": url, "amqp": amqp, "history": request.getfixturevalue(f"{history}_url")}
        with Trial(tmp_path, plan, seed=SEED, handler=handler, in_doubt=in_doubt, **servers) as trial:
            result = trial.run()
        print(f"\n{broker}, {history}, {handler}, in_doubt={in_doubt}, seed {SEED}: {result}")
        assert all(result.reactions[fault.name] for fault in FAULTS)
        return result

    return run


def assert_each_claim_is_paid_once_and_has_its_letter(result):
    assert (result.paid_twice, result.unpaid, result.lost_letters) == ([], [], [])
    assert result.decisions.keys() >= {"--done", "--not-done"}


def test_step_pays_each_claim_once_and_loses_no_letter(run_trial):
    assert_each_claim_is_paid_once_and_has_its_letter(run_trial(SHORT, "artemis", "redis", "plain", "park"))


@pytest.mark.full
@pytest.mark.parametrize(
    ("broker", "history", "handler", "in_doubt"),
    [
        ("artemis", "redis", "async", "run"),
        ("artemis", "postgresql", "plain", "run"),
        ("core", "redis", "plain", "run"),
        ("core", "postgresql", "async", "park"),
        ("rabbitmq42", "redis", "plain", "park"),
        ("rabbitmq42", "postgresql", "async", "run"),
    ],
)
def test_step_pays_200_claims_once_and_loses_no_letter(run_trial, broker, history, handler, in_doubt):
    result = run_trial(LONG, broker, history, handler, in_doubt)
    assert_each_claim_is_paid_once_and_has_its_letter(result)
    assert result.failures_after_paying


@pytest.mark.full
def test_trial_finds_double_payments_and_lost_letters_without_steps(run_trial):
    result = run_trial(LONG, "artemis", "redis", "without steps", "park")
    assert result.paid_twice
    assert result.lost_letters
