#!/usr/bin/env bash
# Runs redis-py's own tests, unchanged, against one node. See README.md beside this file.
set -euo pipefail
here=$(cd "$(dirname "$0")" && pwd)
version=${REDIS_PY_VERSION:-8.2.1}
work=${REDIS_PY_WORK:-$here/../../../../target/redis-py}
rumour=${RUMOUR:-$here/../../../../target/debug/rumour}
port=${REDIS_PY_PORT:-7456}
[ -x "$rumour" ] || { echo "there is no $rumour: run cargo build -p rumour, or set RUMOUR" >&2; exit 2; }
mkdir -p "$work"
cd "$work"

[ -f "redis-$version.tar.gz" ] || pip download --quiet --no-deps --no-binary :all: "redis==$version"
[ -d "redis-$version" ] || tar xzf "redis-$version.tar.gz"
if [ ! -x venv/bin/pytest ]; then
    python3 -m venv venv
    venv/bin/pip install --quiet "redis==$version" pytest pytest-asyncio pytest-timeout numpy packaging
fi
# Beside the tests must lie no `redis` folder: the installed package is what is tested.
rm -rf suite
mkdir suite
cp -r "redis-$version/tests" "redis-$version/pyproject.toml" suite/

rm -f cluster.key
"$rumour" keygen --out cluster.key
"$rumour" run --name redis-py --key-file cluster.key --listen 127.0.0.1:0 --redis "127.0.0.1:$port" --admin off \
    >node.log 2>&1 &
node=$!
trap 'kill "$node" 2>/dev/null || true' EXIT
for _ in $(seq 100); do
    (exec 3<>"/dev/tcp/127.0.0.1/$port") 2>/dev/null && break
    sleep 0.1
done

cd suite
# These tests ignore --redis-url and connect to fixed ports, where another server may be listening.
others="test_client_setinfo or test_module_loadex or test_psync or test_sync or TestPubSubRedisDown or (test_module and not test_module_list)"
others+=" or test_subscriber_mode_rejects_regular_command_after_ssubscribe"
# test_commands.py covers every data type, as well as SORT and DUMP. The asynchronous client adds further tests of streams.
url=redis://127.0.0.1:$port/0
../venv/bin/python -m pytest tests/test_{commands,function,hash,lock,pubsub,scripting,asyncio/test_commands}.py \
    --redis-url="$url" --redis-mod-url="$url" -m "not onlycluster" -k "not ($others) and (test_x or not test_asyncio)" \
    --quiet --timeout 30 --no-header --tb=line -p no:cacheprovider --junitxml=../report.xml "$@" >../pytest.log 2>&1 || true
kill -0 "$node"
python3 "$here/report.py" ../report.xml
