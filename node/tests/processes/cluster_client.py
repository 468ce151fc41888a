"""Writes and reads through redis-py's cluster client, which goes to the owners of each key. The port of any node is the argument."""

import sys
import time

from redis.cluster import RedisCluster

port = int(sys.argv[1])
NUMBERS = range(1000)

for protocol in (2, 3):
    client = RedisCluster(host="127.0.0.1", port=port, protocol=protocol, decode_responses=True)
    assert len(client.get_primaries()) == 5, client.get_nodes()
    # Single commands are slow on five unoptimised nodes, so most keys are written in a pipeline.
    for number in NUMBERS[:100]:
        assert client.set(f"key:{number}", number)
    with client.pipeline() as pipeline:
        for number in NUMBERS[100:]:
            pipeline.set(f"key:{number}", number)
        assert all(pipeline.execute())
    with client.pipeline() as pipeline:
        for number in NUMBERS:
            pipeline.get(f"key:{number}")
        assert pipeline.execute() == [str(number) for number in NUMBERS]
    keys = [f"key:{number}" for number in NUMBERS]
    assert client.mget_nonatomic(keys) == [str(number) for number in NUMBERS]
    assert client.mset({"{tag}a": 1, "{tag}b": 2}) and client.mget("{tag}a", "{tag}b") == ["1", "2"]
    assert client.delete("{tag}a", "{tag}b") == 2
    # What concerns all keys is asked of all nodes.
    assert set(client.scan_iter(match="key:*", count=100)) == set(keys)

    info = client.cluster_info()
    assert info["cluster_state"] == "ok" and info["cluster_slots_ok"] == "16384", info
    nodes = client.cluster_nodes()
    assert len(nodes) == 5 and sum(len(node["slots"]) for node in nodes.values()) > 0, nodes
    shards = client.cluster_shards()
    slots = 0
    for shard in shards:
        # redis-py puts the ends of a range together in one of the protocols only.
        ends = [end for ends in shard["slots"] for end in (ends if isinstance(ends, tuple) else [ends])]
        slots += sum(ends[1::2]) - sum(ends[::2]) + len(ends) // 2
    assert slots == 16384 and all(len(shard["nodes"]) == 3 for shard in shards), shards
    slot = client.keyslot("key:7")
    assert client.cluster_keyslot("key:7") == slot
    assert client.cluster_countkeysinslot(slot) >= 1 and "key:7" in client.cluster_get_keys_in_slot(slot, 100)

    replicas = RedisCluster(host="127.0.0.1", port=port, protocol=protocol, decode_responses=True, read_from_replicas=True)
    for number in range(100):
        # Replication is asynchronous. The caller ends this script if a value never arrives.
        while (value := replicas.get(f"key:{number}")) is None:
            time.sleep(0.01)
        assert value == str(number)
    replicas.close()
    client.close()
