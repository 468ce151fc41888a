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
source "$here/libraries.sh"
exec python3 "$here/run.py" "$server" target/apps "${@:2}"
