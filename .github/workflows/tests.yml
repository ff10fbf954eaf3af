name: Quick tests

on:
  push:
    branches: [main]
  pull_request:

permissions:
  contents: read

jobs:
  test:
    strategy:
      fail-fast: false
      matrix:
        os: [ubuntu-latest, macos-latest, windows-latest]
        python: ["3.11", "3.15"]
        include:  # how a loop ends is read from the interpreter, so each version counts
          - { os: ubuntu-latest, python: "3.12" }
          - { os: ubuntu-latest, python: "3.13" }
          - { os: ubuntu-latest, python: "3.14" }
    runs-on: ${{ matrix.os }}
    timeout-minutes: 30
    steps:
      - uses: actions/checkout@v5
      - uses: actions/setup-python@v6
        with:
          python-version: ${{ matrix.python }}
          cache: pip
      - run: python -m pip install --only-binary ":all:" -c .ci/constraints.txt -e ".[test]"
      # Without a wheel of lupa, the tests that need Lua are skipped.
      - if: matrix.python == '3.15'
        run: python -m pip install --only-binary ":all:" lupa
        continue-on-error: true
      - if: runner.os == 'Linux'
        run: python -m pytest -n auto -m "not real and not slow"
      # The other tests rely on fork, /proc or POSIX signals to inject faults.
      - if: runner.os != 'Linux'
        run: python -m pytest "@tests/portable.txt" -m "not real"
      - run: python -m jmsclient demo
