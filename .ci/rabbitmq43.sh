#!/usr/bin/env bash
# Usage: .ci/rabbitmq43.sh FOLDER
# Installs RabbitMQ 4.3 into FOLDER, once, for JMSCLIENT_TEST_RABBITMQ42_PREFIX. It prefers conda-forge's package. Otherwise it
# unpacks that of Debian unstable in the same layout, which needs apt, patchelf and x86-64, and fails once Debian has moved on.
set -euo pipefail
prefix=$(realpath --canonicalize-missing "${1:?usage: .ci/rabbitmq43.sh FOLDER}")
version=$(cd "$(dirname "${BASH_SOURCE[0]}")/.." && python3 -c "from tests.support import versions; print(versions.RABBITMQ_NEWEST)")

# Runs apt-get with lists of its own, so that the machine's packages stay as they are.
unstable_apt() {
    apt-get -qq -o Dir::Etc::SourceList="$prefix/apt/sources.list" -o Dir::Etc::SourceParts=/nonexistent \
        -o Dir::State::Lists="$prefix/apt/lists" -o Dir::State::status="$prefix/apt/status" -o Dir::Cache="$prefix/apt" "$@"
}

unpack_from_debian() {
    local root=$prefix/root mirror package server program
    local erlang=$root/usr/lib/erlang libraries=$root/usr/lib/x86_64-linux-gnu
    mkdir -p "$prefix"/apt/{lists,archives}/partial "$prefix/lib"
    cd "$prefix"
    mirror=$(grep -rhE '^(deb|URIs:) ' /etc/apt/sources.list* | grep -oE '\S+://\S+/debian/?( |$)' | sed -n 1p)
    echo "deb [signed-by=/usr/share/keyrings/debian-archive-keyring.gpg] $mirror sid main" >apt/sources.list
    touch apt/status
    unstable_apt update
    unstable_apt install --download-only --no-install-recommends rabbitmq-server
    for package in apt/archives/*.deb; do dpkg-deb --extract "$package" "$root"; done
    rm -r apt

    server=$(echo "$root"/usr/lib/rabbitmq/lib/rabbitmq_server-*)
    [[ $server == *_server-"$version".* ]] || { echo "Debian unstable has ${server##*/}, not $version" >&2; exit 1; }
    ln -s "$server" lib/rabbitmq
    ln -s "$erlang"/erts-*/bin bin
    for program in beam.smp epmd erl_child_setup erlexec escript inet_gethost; do  # they need unstable's C library
        patchelf --set-interpreter "$libraries/ld-linux-x86-64.so.2" --force-rpath --set-rpath "$libraries" "bin/$program"
    done
    sed -i "s#ROOTDIR=/usr/lib/erlang#ROOTDIR=$erlang#" bin/erl
}

[ ! -e "$prefix/.complete" ] || exit 0
[ ! -e "$prefix" ] || { echo "$prefix holds no complete installation; remove it, or name a new folder" >&2; exit 1; }
trap '[ -e "$prefix/.complete" ] || rm -rf "$prefix"' EXIT
if ! micromamba create -qy -p "$prefix" --override-channels -c conda-forge "rabbitmq-server=$version" >/dev/null 2>&1; then
    echo "RabbitMQ $version cannot be installed from conda-forge; trying Debian unstable"
    rm -rf "$prefix"
    unpack_from_debian
fi
"$prefix/bin/erl" -noshell -eval 'ok = crypto:start(), halt().'  # fails if a library is missing
touch "$prefix/.complete"
