# Installs the pinned libraries for Python and JavaScript. Source it from the root of the repository, with `here` set to
# this folder.
# shellcheck shell=bash disable=SC2154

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

# Without cached bytecode, every worker takes seconds to start.
unset PYTHONDONTWRITEBYTECODE
export NODE_PATH=$packages/node_modules PYTHONPATH=$here:$PYTHONPATH PYTHONPYCACHEPREFIX=$tools/pycache
