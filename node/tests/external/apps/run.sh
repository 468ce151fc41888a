#!/usr/bin/env bash
# Runs applications built on real libraries against three nodes. See README.md beside this file.
# Usage: run.sh BINARY [SCENARIO...], where BINARY is rumour, or the word `redis` to test the scenarios themselves
set -euo pipefail
if [ $# -eq 0 ] || { [ "$1" != redis ] && [ ! -x "$1" ]; }; then
    echo "usage: $0 BINARY [SCENARIO...], with a binary such as target/debug/rumour, or the word redis" >&2
    exit 2
fi
server=$1
[ "$server" = redis ] || server=$(realpath "$server")
here=$(realpath "$(dirname "$0")")
cd "$here/../../../.."
source .ci/tools

mapfile -t pins <"$here/requirements.txt"
use_wheels "${pins[@]}"

packages=$tools/npm/$(cksum <"$here/package-lock.json" | cut -d ' ' -f 1)
if [ ! -e "$packages/complete" ]; then
    echo "installing from npm into target/tools: the packages of $here/package.json"
    mkdir -p "$packages"
    cp "$here"/package{,-lock}.json "$packages"
    (cd "$packages" && npm ci --ignore-scripts --no-audit --no-fund --loglevel=error && touch complete)
fi

export NODE_PATH=$packages/node_modules PYTHONPATH=$here:$PYTHONPATH PYTHONPYCACHEPREFIX=$tools/pycache
exec python3 "$here/run.py" "$server" target/apps "${@:2}"
