# Developers and CI run the same targets. `make setup` needs Python 3.11 or later and network access, but no compiler.

.SHELLFLAGS := -eu -c
.DELETE_ON_ERROR:

# The system's Python 3.11, if it can make a virtual environment. It is optimised, unlike pyenv's default build.
SYSTEM_PYTHON = $(shell /usr/bin/python3.11 -c 'import ensurepip, sys; print(sys.executable)' 2>/dev/null)
# The first working interpreter of version 3.11 or later. Override it with `make setup PYTHON=/path/to/python`.
PYTHON ?= $(shell for python in $(SYSTEM_PYTHON) python3.11 python3 python3.12 python3.13 python3.14 python3.15; do \
	if $$python -c 'import sys; sys.exit(sys.version_info < (3, 11))' >/dev/null 2>&1; then echo $$python; break; fi; done)
VENV := .venv
BIN := $(VENV)/bin
# The versions to install: `tested` or `newest`. By default, the newest are a fallback for the tested ones.
VERSIONS :=

# Each target installs its dependencies on first use, and a stamp file records the level: the library alone, the `test` extra or
# the `dev` extra. A higher level satisfies the lower ones. `make acceptance` needs only its own extra and a history's driver, which `dev` includes.
STAMP := $(VENV)/.installed
QUICK_STAMP := $(firstword $(wildcard $(STAMP)) $(VENV)/.installed-test)
DEMO_STAMP := $(firstword $(wildcard $(QUICK_STAMP)) $(VENV)/.installed-library)
JVM_STAMP := $(firstword $(wildcard $(STAMP)) $(VENV)/.installed-jvm)
HISTORIES_STAMP := $(firstword $(wildcard $(STAMP)) $(VENV)/.installed-histories)
$(VENV)/.installed-jvm: EXTRAS := [acceptance]
$(VENV)/.installed-histories: EXTRAS := [mysql,postgresql,redis]
$(VENV)/.installed: EXTRAS := [dev]
$(VENV)/.installed-test: EXTRAS := [test]

# Options for `make demo`. An empty value selects the default.
SEED ?=
BROKER ?=
HISTORY ?=
KEEP ?=

# Extra arguments for pytest, the benchmarks, the chaos run or the soak run, such as `make test ARGS="tests/trigger -x"`.
ARGS ?=

# Slow tests and tests that need a real server run only if JMSCLIENT_REQUIRE_REAL=1.
QUICK := $(if $(filter 1,$(JMSCLIENT_REQUIRE_REAL)),,1)
# The number of test processes fits the machine, unless this variable or `ARGS="-n 4"` sets it.
PROCESSES = $(or $(PYTEST_XDIST_AUTO_NUM_WORKERS),$$($(BIN)/python -m tests.support.capacity))
# Systems other than Linux run the portable tests, unless ARGS names tests.
PORTABLE = $(if $(filter Linux,$(shell uname -s))$(filter tests tests/% examples/%,$(ARGS)),,@tests/portable.txt)

.PHONY: help setup lock demo acceptance test check lint docs pages bench chaos soak simulate jar support-jar format clean

help:  ## list the targets
	@grep -hE '^[a-z]+:.*## ' $(MAKEFILE_LIST) | sed -E 's/:.*## /\t/' | expand -t 12

setup: $(STAMP)  ## create .venv with all development tools

$(VENV)/.installed $(VENV)/.installed-test $(VENV)/.installed-jvm $(VENV)/.installed-histories $(VENV)/.installed-library: pyproject.toml .ci/constraints.txt
	@sh .ci/install.sh "$(PYTHON)" '$(VENV)' '$(EXTRAS)' '$(VERSIONS)'
	@# pip does not compile an editable project. Without this, every process of the first test run would compile it and the tests.
	@$(if $(filter [dev] [test],$(EXTRAS)),PYTHONDONTWRITEBYTECODE= $(BIN)/pytest --collect-only >/dev/null || true)
	@touch $@

lock: $(DEMO_STAMP)  ## pin the newest versions of all dependencies in .ci/constraints.txt
	$(BIN)/pip install --quiet --disable-pip-version-check --upgrade uv
	$(BIN)/uv pip compile pyproject.toml .ci/constraints.in --extra dev --extra acceptance --universal --python-version 3.11 \
		--upgrade --only-binary :all: --quiet --no-annotate --custom-compile-command 'make lock' --output-file .ci/constraints.txt

demo: $(if $(value HISTORY),$(QUICK_STAMP),$(DEMO_STAMP))  ## announce 2,699 departures once each while the worker is killed three times
	@# Not echoed: a broker's URL may have a password.
	@$(BIN)/jmsclient demo $(if $(SEED),--seed '$(SEED)') $(if $(BROKER),--broker '$(BROKER)') \
		$(if $(HISTORY),--history '$(HISTORY)') $(if $(KEEP),--keep '$(KEEP)')

# The values are passed unexpanded and through the environment, because a password may contain `$` or quotes.
unexport URL QUEUES TOPIC HISTORY SPECIAL
acceptance: export ACCEPTANCE_URL := $(value URL)
acceptance: export ACCEPTANCE_QUEUES := $(value QUEUES)
acceptance: export ACCEPTANCE_TOPIC := $(value TOPIC)
acceptance: export ACCEPTANCE_SCENES := $(value SCENES)
acceptance: export ACCEPTANCE_HISTORY := $(value HISTORY)
acceptance: export ACCEPTANCE_SPECIAL := $(value SPECIAL)
acceptance: $(JVM_STAMP) $(if $(value HISTORY),$(HISTORIES_STAMP))  ## test workers on your own server: URL=... QUEUES=A,B,C [TOPIC=T] [HISTORY=URL]
	@$(BIN)/python -m tests.acceptance

# The tests start many Python processes, so byte code is cached even if PYTHONDONTWRITEBYTECODE is set.
test: export PYTHONDONTWRITEBYTECODE :=
# The quick tests keep their many small databases in memory, if /dev/shm has 2 GB free and allows programs.
test: export TMPDIR ?= $(if $(QUICK),$(shell findmnt -bno AVAIL,TARGET,OPTIONS /dev/shm 2>/dev/null | awk '$$1 > 2e9 && !/noexec/ {print $$2; exit}'))
test: $(if $(QUICK),$(QUICK_STAMP),$(STAMP))  ## run the quick tests (no servers); JMSCLIENT_REQUIRE_REAL=1 runs all tests
	@$(if $(PORTABLE),echo 'running only the portable tests (tests/portable.txt) because the others need Linux')
	$(BIN)/pytest --numprocesses=$(PROCESSES) $(if $(QUICK),-m 'not real and not slow') $(PORTABLE) $(ARGS)

check: lint test  ## run lint and the quick tests; do this before each commit

lint: $(STAMP)  ## check formatting, lint rules, types and import rules
	$(BIN)/ruff format --check
	$(BIN)/ruff check
	$(BIN)/mypy
	$(BIN)/lint-imports

types-%: $(STAMP)  # check the types for another platform, such as win32 or darwin
	$(BIN)/mypy --platform $* --cache-dir .mypy_cache/$*

docs: $(STAMP)  ## build the documentation in docs/_build/html; warnings are errors
	$(BIN)/sphinx-build --fail-on-warning --keep-going --quiet -b html docs docs/_build/html

pages: $(STAMP)  ## refresh the generated parts of the manual: listings, commands and the API summary
	$(BIN)/python docs/listings.py
	$(BIN)/python docs/cli_reference.py
	$(BIN)/python docs/api_reference.py

bench: $(STAMP)  ## run the benchmarks, print speed ratios and write bench.jsonl
	$(BIN)/python tests/benchmarks/bench.py $(ARGS)

chaos: $(STAMP)  ## run workers through failovers of RabbitMQ, Artemis, Redis and PostgreSQL, and the guide's service through incidents
	$(BIN)/python -m tests.scenarios.chaos $(ARGS)

soak: $(STAMP)  ## run a service under live traffic, and look for losses and leaks: [ARGS="--minutes 30 --only openwire"]
	$(BIN)/python -m tests.scenarios.soak $(ARGS)

simulate: SCHEDULES ?= $(if $(AGAINST),2000,$(if $(LIVENESS),300,1000000))
simulate: $(QUICK_STAMP)  ## simulate a million random fault schedules (overnight); SEED=N replays one, AGAINST=COMMIT compares, LIVENESS=1 plays long outages
ifneq ($(AGAINST),)
	$(BIN)/python -m tests.scenarios.simulation.against '$(AGAINST)' $(if $(SEED),--seed $(SEED),--schedules $(SCHEDULES))
else
	$(BIN)/python -m tests.scenarios.simulation$(if $(LIVENESS),.liveness) $(if $(SEED),--seed $(SEED),--first $$(date +%s)000 --schedules $(SCHEDULES) --processes 0)
endif

# The jar is committed, so that installing needs no compiler. Build it with JDK 17, because a test compares it with such a build.
jar:  ## rebuild the JVM backend's reader.jar; needs a JDK
	cd backends/jmsclient_jvm/java && javac --release 11 -d build *.java && \
		jar --create --no-manifest --file reader.jar *.java -C build . && rm -r build

support-jar:  ## rebuild the JVM backend's support.jar; needs a JDK and Maven
	cd backends/jmsclient_jvm/java/support && \
		mvn -q -B org.apache.maven.plugins:maven-dependency-plugin:3.6.1:copy -Dartifact=org.slf4j:slf4j-api:2.0.16 -DoutputDirectory=lib && \
		javac --release 11 -cp 'lib/*' -d build *.java && \
		jar --create --no-manifest --file ../support.jar *.java META-INF -C build . && rm -r build lib

format: $(STAMP)  ## format the code and apply lint fixes
	$(BIN)/ruff check --fix --quiet || true
	$(BIN)/ruff format

clean:  ## delete build output and caches, but keep .venv
	rm -rf build dist docs/_build .mypy_cache .ruff_cache .pytest_cache .hypothesis .import_linter_cache bench.jsonl
