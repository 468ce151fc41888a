#!/usr/bin/env bash
# Runs real clients in Sentinel mode and behind HAProxy while nodes fail. See README.md beside this file.
# Usage: failover.sh BINARY, where BINARY is rumour, or the word `valkey` for Valkey with Sentinel
set -euo pipefail
if [ $# -ne 1 ] || { [ "$1" != valkey ] && [ ! -x "$1" ]; }; then
    echo "usage: $0 BINARY, with a binary such as target/debug/rumour, or the word valkey" >&2
    exit 2
fi
server=$1
[ "$server" = valkey ] || server=$(realpath "$server")
here=$(realpath "$(dirname "$0")")
cd "$here/../../../.."
source "$here/libraries.sh"

if ! has haproxy; then
    private_apt update
    unpack_packages haproxy
fi

use_conda ruby=4.0.6
use_valkey

# Debian 12 lacks redis-client. The package of Debian 13 is pure Ruby, and comes from the mirror that the system uses.
gems=$tools/gems
if [ ! -e "$gems/complete" ]; then
    echo "unpacking Debian 13's ruby-redis-client into target/tools"
    private_apt update
    # shellcheck disable=SC2016
    mirror=$(private_apt indextargets --format '$(REPO_URI)' 'Label: Debian' | sed -n 1p)
    [ -n "$mirror" ] || { echo "redis-client comes from Debian, and apt-get knows no Debian mirror" >&2 && exit 1; }
    rm -rf "$gems"
    mkdir -p "$gems/lists/partial"
    echo "deb [signed-by=/usr/share/keyrings/debian-archive-keyring.gpg] $mirror trixie main" >"$gems/sources.list"
    trixie=(-o Dir::Etc::SourceList="$gems/sources.list" -o Dir::Etc::SourceParts=/dev/null -o Dir::State::Lists="$gems/lists")
    private_apt "${trixie[@]}" update
    (cd "$gems" && private_apt "${trixie[@]}" download ruby-redis-client ruby-connection-pool)
    for package in "$gems"/*.deb; do dpkg-deb --extract "$package" "$gems"; done
    rm -r "$gems/lists"
    touch "$gems/complete"
fi

RUBYLIB=$(find "$gems" \( -name redis_client.rb -o -name connection_pool.rb \) -printf '%h\n' | paste -sd :)
export RUBYLIB
exec python3 "$here/failover.py" "$server" target/failover
