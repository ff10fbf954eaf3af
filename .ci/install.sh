#!/bin/sh
# Installs the project from wheels into a virtual environment, and creates that if necessary. The Makefile calls it.
# Usage: install.sh PYTHON VENV EXTRAS VERSIONS
# VERSIONS is `tested` (those in constraints.txt), `newest`, or empty for the tested versions with the newest as a fallback.
set -eu
trap 'exit 130' INT  # pip reports Ctrl-C as a failure, which must not start the fallback
python=$1 venv=$2 extras=$3 versions=$4
constraints=.ci/constraints.txt
log=$venv/install.log

fail() {
    echo "make: $*" >&2
    exit 1
}

create_environment() {
    [ -n "$python" ] || fail "no Python 3.11 or later found; install one, or give PYTHON=/path/to/python"
    echo "making $venv with $python, once"
    if [ -x "$python" ]; then set -- "$python"; else eval "set -- $python"; fi  # a path with spaces, or a command
    rm -f "$venv"/bin/python*  # a failed attempt leaves links to its interpreter, which venv would keep
    "$@" -m venv "$venv" || fail "$python cannot make a virtual environment; on Debian: apt-get install python3-venv"
}

install() {
    "$venv/bin/pip" install --disable-pip-version-check --only-binary :all: "$@"
}

# Unlike pip's options, these variables also pin the build backend, in old and new versions of pip.
install_tested() (
    export PIP_CONSTRAINT="$constraints ${PIP_CONSTRAINT:-}" PIP_BUILD_CONSTRAINT="$constraints ${PIP_BUILD_CONSTRAINT:-}"
    install --editable ".$extras" "$@"
)

install_newest() {
    install --upgrade --upgrade-strategy eager --editable ".$extras"
}

[ -x "$venv/bin/pip" ] || create_environment
echo "installing jmsclient$extras into $venv, which can take a few minutes"
case $versions in
    tested) install_tested ;;
    newest) install_newest ;;
    "") install_tested --no-input >"$log" 2>&1 || {
        echo "the tested versions cannot be installed (see $log), so the newest versions are installed instead"
        install_newest
    } ;;
    *) fail "VERSIONS=$versions: expected tested or newest" ;;
esac

# From Python 3.15 on, the extras leave lupa out.
case $extras in *acceptance* | *dev* | *test*)
    "$venv/bin/python" -c 'import lupa' 2>/dev/null || install --no-input lupa >>"$log" 2>&1 ||
        echo "no wheel of lupa can be installed for this Python, so the tests that need Lua in fakeredis will be skipped"
esac
