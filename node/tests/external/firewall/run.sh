#!/usr/bin/env bash
# Three nodes in a network of their own, with a firewall between them for a while: what is invalidated on either side stays hidden everywhere afterwards.
# Needs root, nftables and redis-cli. Usage: run.sh [BINARY]
set -euo pipefail
rumour=$(realpath "${1:-target/debug/rumour}")
if [ -z "${INSIDE:-}" ]; then
    INSIDE=1 exec unshare --net -- "$0" "$rumour"
fi
ip link set lo up
work=$(mktemp -d)
cd "$work"
nodes=()
trap 'kill "${nodes[@]}" 2>/dev/null || true; wait; rm -rf "$work"' EXIT

"$rumour" keygen --out cluster.key >/dev/null
seeds=()
for node in 0 1 2; do
    port=$((7100 + 10 * node))
    "$rumour" run --name "n$node" --key-file cluster.key --listen "127.0.0.1:$port" --redis "127.0.0.1:$((port + 1))" \
        --admin "127.0.0.1:$((port + 2))" "${seeds[@]}" >"$node.log" 2>&1 &
    nodes+=($!)
    seeds=(--seed 127.0.0.1:7100)
done

say() { redis-cli -p $((7101 + 10 * $1)) "${@:2}"; }
fail() {
    echo "$1" >&2
    tail -n 5 ./*.log >&2
    exit 1
}
# Waits until a command at each node prints this.
everywhere() {
    local expected=$1 node tries
    for node in 0 1 2; do
        for tries in $(seq 300); do
            [ "$(say "$node" "${@:2}" 2>&1)" = "$expected" ] && break
            [ "$tries" -lt 300 ] || fail "node $node: ${*:2} printed $(say "$node" "${@:2}"), not $expected"
            sleep 0.1
        done
    done
}

everywhere OK RUMOUR.SET ready yes
for key in $(seq 100); do
    echo "RUMOUR.SET page:$key old TAGS 2 left$((key % 2)) right$((key % 5))"
done | redis-cli -p 7101 >/dev/null
everywhere 101 DBSIZE

echo "cut: n0 | n1 n2"
nft add table inet cut
nft add chain inet cut input '{ type filter hook input priority 0; }'
nft add rule inet cut input udp sport 7100 udp dport '{ 7110, 7120 }' drop
nft add rule inet cut input udp sport '{ 7110, 7120 }' udp dport 7100 drop
sleep 5
# Neither side hears of what the other one does, nor of what is written there before.
say 0 RUMOUR.SET page:200 here TAGS 1 right1 >/dev/null
say 1 RUMOUR.SET page:300 there TAGS 1 left1 >/dev/null
sleep 2
say 0 RUMOUR.INVALIDATE TAG left1 >/dev/null
say 1 RUMOUR.INVALIDATE TAG right1 >/dev/null
say 2 RUMOUR.SET page:1 new TAGS 1 left1 >/dev/null
[ "$(say 0 EXISTS page:3 page:6 page:300)" = 1 ] || fail "n0 hides something else than its own side invalidated"
[ "$(say 2 EXISTS page:3 page:6 page:200)" = 1 ] || fail "n2 hides something else than its own side invalidated"

echo "healed"
nft delete table inet cut
# Left are those with an even number that is not 1 more than a multiple of 5, `ready`, and what was written afterwards.
everywhere 42 DBSIZE
everywhere "" GET page:200
everywhere "" GET page:300
everywhere new GET page:1
for node in 0 1 2; do
    [ "$(say "$node" EXISTS page:3 page:6 page:11 page:200 page:300)" = 0 ] || fail "n$node shows what was hidden"
done
echo "nothing hidden is served again"
