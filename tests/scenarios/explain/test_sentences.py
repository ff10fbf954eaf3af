"""Every sentence of `jmsclient explain` is what a running worker does, and every loss, repeat and block has its mark."""

from __future__ import annotations

import random
from dataclasses import replace

import pytest

from jmsclient.cli.config_checks import check_start
from jmsclient.cli.explanation.fates import Subject
from jmsclient.cli.explanation.lines import line_of
from jmsclient.cli.explanation.sentences import PHRASES, Sentence, say
from jmsclient.cli.explanation.situations import SITUATIONS
from jmsclient.options import DefaultReadAhead
from tests.scenarios.explain.configurations import allowed_pairs, configurations, describe, pairs_of
from tests.scenarios.explain.provocations import ONLY_ON_REAL_BROKERS, ONLY_ON_REDIS, PROOFS, UNSAID
from tests.scenarios.explain.rig import Rig

QUICK_LINES = 2 * len(SITUATIONS)


def subjects_of(configuration, folder):
    """Return the subjects of a persistent and a non-persistent message."""
    with Rig(configuration, folder).opened() as rig:
        [declaration] = check_start(rig.create_worker())
    usual = Subject(declaration, configuration["grace"], DefaultReadAhead.UNKNOWN)
    return [usual, replace(usual, persistent=False)]


def prove(configuration, subject, situation, folder):
    """Provoke each sentence of one line, and return the differences between the line and the worker."""
    line = line_of(subject, situation)
    statements = {statement.sentence: statement for statement in situation.statements(subject)}
    trials = [(statement, provoke) for sentence, statement in statements.items() for provoke in PROOFS.get(sentence, ())]
    unsaid = UNSAID.get(situation.name, {}) if statements else {}
    trials += [(say(sentence), provoke) for sentence, provoke in unsaid.items() if sentence not in statements]
    differences = []
    for statement, provoke in trials:
        case = f"{statement.sentence.name}, {'persistent' if subject.persistent else 'non-persistent'}"
        with Rig(configuration, folder, persistent=subject.persistent).opened() as rig:
            try:
                seen = provoke(rig, statement)
            except AssertionError as error:
                error.add_note(f"{case}: {line.text}\n{describe(configuration)}\n{rig.log()}")
                raise
            if statement.sentence in statements and seen.outcome not in statement.fate.outcomes:
                differences.append(f"{case}: saw {seen.outcome.name}, but the line says: {line.text}\n{rig.log()}")
            if unmarked := seen.marks - set(line.marks):
                differences.append(f"{case}: the line lacks the mark {', '.join(unmarked)}: {line.text}\n{rig.log()}")
    return differences


def is_repetition(subject, situation):
    """Return whether a line says the same about a non-persistent message as about a persistent one."""
    usual = replace(subject, persistent=True)
    return not subject.persistent and list(situation.statements(subject)) == list(situation.statements(usual))


@pytest.mark.slow
@pytest.mark.parametrize("repetitions", [pytest.param(False, id="own"), pytest.param(True, id="repeated", marks=pytest.mark.full)])
@pytest.mark.parametrize("number", range(len(configurations())))
def test_worker_does_what_each_line_says(number, repetitions, tmp_path):
    configuration = configurations()[number]
    differences = [
        difference
        for subject in subjects_of(configuration, tmp_path)
        for situation in SITUATIONS
        if is_repetition(subject, situation) == repetitions
        for difference in prove(configuration, subject, situation, tmp_path)
    ]
    assert not differences, "\n\n".join([describe(configuration), *differences])


@pytest.mark.parametrize("seed", range(QUICK_LINES))
@pytest.mark.slow_except(6)
def test_worker_does_what_a_sample_of_lines_says(seed, tmp_path):
    situation = SITUATIONS[seed % len(SITUATIONS)]
    shuffled = random.Random(seed).sample(configurations(), len(configurations()))
    configuration, subject = next(
        (configuration, subject)
        for configuration in shuffled
        for subject in subjects_of(configuration, tmp_path)[seed // len(SITUATIONS) :]
        if list(situation.statements(subject))
    )
    differences = prove(configuration, subject, situation, tmp_path)
    assert not differences, "\n\n".join([describe(configuration), *differences])


def test_at_most_sixty_configurations_cover_every_pair():
    covered = set().union(*map(pairs_of, configurations()))
    assert [pair for pair in allowed_pairs() if frozenset(pair.items()) not in covered] == []
    assert len(configurations()) <= 60


def test_every_sentence_is_provoked(tmp_path):
    statements = [
        statement
        for configuration in configurations()
        for subject in subjects_of(configuration, tmp_path)
        for situation in SITUATIONS
        for statement in situation.statements(subject)
        if PROOFS.get(statement.sentence)
    ]
    assert set(Sentence) - {statement.sentence for statement in statements} == {*ONLY_ON_REAL_BROKERS, *ONLY_ON_REDIS}
    certain_fates = [each.fate.outcomes for each in statements if "{fate}" in each.sentence.template]
    assert {outcomes[0] for outcomes in certain_fates if len(outcomes) == 1} == set(PHRASES)
