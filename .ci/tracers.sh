#!/usr/bin/env bash
# Runs workers under the real ddtrace and opentelemetry-instrument. Arguments go to pytest.
# The tracers are kept in .venv-tracers. Only the workers run there, because ddtrace would load itself into pytest.
set -euo pipefail
cd "$(dirname "${BASH_SOURCE[0]}")/.."

venv=.venv-tracers
packages=(
    ddtrace==4.16.1
    opentelemetry-distro==0.66b3
    opentelemetry-instrumentation-logging==0.66b3
    opentelemetry-exporter-otlp-proto-http==1.45.3
)

installation() {
    echo "${packages[*]}"
    cat pyproject.toml
}

if ! installation | cmp --silent - "$venv/installed"; then
    .venv/bin/python -m venv --clear "$venv"
    "$venv/bin/pip" install --quiet --disable-pip-version-check --only-binary :all: --editable '.[django]' "${packages[@]}"
    installation >"$venv/installed"
fi

export JMSCLIENT_TEST_TRACERS_PYTHON=$PWD/$venv/bin/python
exec .venv/bin/pytest --numprocesses=2 tests/scenarios/tracers/tracer_cases.py "$@"
