#!/usr/bin/env bash
# Runs `make demo test` as an ordinary user on a Debian 13 that has only Python and make. Arguments go to make.
# It needs root, mmdebstrap, micromamba and `make setup`. The system is temporary, and gets the files that Git does not ignore.
set -euo pipefail
cd "$(dirname "${BASH_SOURCE[0]}")/.."
umask 022

system=$(mktemp -d /var/tmp/jmsclient-debian.XXXXXX)
trap 'rm -rf --one-file-system "$system"' EXIT
chmod 755 "$system"
clone="/home/user/a clone"

mirror=$(.venv/bin/python -B -c 'from tests.support.brokers.rabbitmq4 import _mirror; print(_mirror())')
unshare --mount mmdebstrap --quiet --variant=minbase --include=make,python3-venv trixie "$system" "$mirror"
rm -f "$system/usr/bin/openssl"  # Python's packages bring it along
echo "127.0.0.1 localhost $HOSTNAME" >"$system/etc/hosts"
chroot "$system" useradd --create-home user
.venv/bin/python -B -c 'import pathlib, sys
from tests.support.readme_shell import copy_repository
copy_repository(pathlib.Path(sys.argv[1]))' "$system$clone"
chroot "$system" chown -R user: /home/user

# The wheels are downloaded outside the system, which lacks this machine's settings for pip. pip evaluates markers for the
# interpreter that runs it, so that must have the system's version.
python=$(.venv/bin/python -B -c 'from tests.support.brokers.launching import conda_prefix; print(conda_prefix("python", "3.13"))')
"$python/bin/python" -m venv "$system/srv/downloader"
"$system/srv/downloader/bin/pip" download --quiet --only-binary :all: --dest "$system/srv/wheels" \
    --constraint .ci/constraints.txt --requirement .ci/constraints.in '.[test]'

# The mounts end with their namespace, before the system is deleted.
unshare --mount --mount-proc="$system/proc" sh -ec '
    mount -t tmpfs tmpfs "$0/dev/shm"
    mount -t devpts -o newinstance,ptmxmode=666 devpts "$0/dev/pts"
    ulimit -Sn 1024
    exec chroot --userspec=user:user "$0" "$@"' "$system" \
    env --ignore-environment --chdir="$clone" HOME=/home/user PATH=/usr/bin:/bin PIP_NO_INDEX=1 PIP_FIND_LINKS=/srv/wheels \
    make demo test VERSIONS=tested "$@"
