#!/usr/bin/env bash
# Runs a selection of tests on the lowest version of each direct dependency that pyproject.toml allows. Arguments go to pytest.
# It needs Redis, PostgreSQL and MariaDB, as the other real tests do. The environment is kept in .venv-lowest.
set -euo pipefail
cd "$(dirname "${BASH_SOURCE[0]}")/.."

venv=.venv-lowest
# The lowest versions have no wheels for the newest Python.
python=${PYTHON:-$(command -v python3.11 || command -v python3)}

pip_setting() {
    "$venv/bin/pip" config list | sed -n "s/^\(:env:\|global\|install\)\.$1='\(.*\)'$/\2/p" | head -n 1
}

install() {
    "$python" -m venv --clear "$venv"
    "$venv/bin/pip" install --quiet --disable-pip-version-check uv
    # uv does not read pip's settings.
    local index certificates extras
    index=$(pip_setting index-url)
    certificates=$(pip_setting cert)
    [ -z "$index" ] || export UV_DEFAULT_INDEX=${UV_DEFAULT_INDEX:-$index}
    [ -z "$certificates" ] || export SSL_CERT_FILE=${SSL_CERT_FILE:-$certificates}
    # `peers` and `bench` hold only the libraries that the benchmarks compare with.
    extras=$("$venv/bin/python" -c '
import tomllib
with open("pyproject.toml", "rb") as file:
    print(",".join(tomllib.load(file)["project"]["optional-dependencies"].keys() - {"peers", "bench"}))')
    # The test client of older Starlette releases needs httpx instead of httpx2.
    "$venv/bin/uv" pip install --quiet --python "$venv" --resolution lowest-direct --only-binary :all: \
        --editable ".[$extras]" 'httpx>=0.27'
    cp pyproject.toml "$venv/"
}

cmp --silent pyproject.toml "$venv/pyproject.toml" || (install)

folders=(tests/{cli,contrib,decoders,examples,exporters,history,outbox,selector,trigger/declaration,web,worker})
# Parts of the names of test files and tests.
selection=(
    # lark
    test_evaluation.py test_edge_cases.py test_errors.py
    # click, rich and watchfiles
    test_bad_input.py test_empty_results.py test_history.py test_in_doubt_bulk.py test_output.py test_send.py test_send_lines.py
    drop_needs_confirmation concurrency_option_overrides reload_lets_the_handler_finish
    # Starlette, uvicorn, FastAPI, aiohttp, Prometheus and OpenTelemetry
    test_server.py test_mount.py test_frameworks.py test_metrics.py test_tracing.py
    # jmespath, pydantic and msgspec
    test_order_by_expressions.py test_typed_bodies.py
    # javaobj-py3 and pydantic-xml
    test_java_object.py test_xml_bodies.py
    # Redis
    test_error_classification.py test_compact.py
    # psycopg, PyMySQL and SQLAlchemy
    entry_commits_with_the_applications handler_receives_transaction unanswered_handler_statement outbox_takes_every_kind
    test_orm.py tls
    # async SQLAlchemy with psycopg, asyncpg and aiomysql
    work_commits_with_its_entry session_is_flushed handlers_wait_for_a_free_connection timeout_rolls_back
    # Django
    'django_cases_and_example_tests_pass and postgresql'
)
printf -v expression '(%s) or ' "${selection[@]}"

# A missing server fails the tests instead of skipping them. Byte code is cached, because the tests start many Python processes.
export JMSCLIENT_REQUIRE_REAL=1 PYTHONDONTWRITEBYTECODE=
# Old releases use deprecated names of their own dependencies, which are the newest.
exec "$venv/bin/pytest" --numprocesses=2 -o cache_dir="$venv/pytest-cache" -W ignore::DeprecationWarning \
    -m 'not full' --all-cases -k "${expression% or }" "${folders[@]}" "$@"
