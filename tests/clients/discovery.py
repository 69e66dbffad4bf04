"""redis-py in cluster and Sentinel mode: PORT SENTINEL_PORT... The first Sentinel's node dies before the input ends."""

import sys

import redis

port, *sentinels = map(int, sys.argv[1:])
for protocol in (2, 3):
    cluster = redis.RedisCluster("127.0.0.1", port, password="secret", protocol=protocol)
    assert cluster.pipeline().set("py:a", 1).set("py:b", 2).incr("py:a").execute() == [True, True, 2]
    assert cluster.eval("return redis.call('get', KEYS[1])", 1, "py:b") == b"2"
    assert sorted(cluster.scan_iter("py:*")) == [b"py:a", b"py:b"]
    for key in ("123456789", "{user}:1", "{}x", "a{{b}}", "{a"):
        assert cluster.cluster_keyslot(key) == cluster.keyslot(key)
    assert cluster.cluster_info()["cluster_state"] == "ok"
    assert list(cluster.cluster_nodes()) == [f"127.0.0.1:{port}"] and len(cluster.cluster_shards()) == 1

addresses = [("127.0.0.1", own) for own in sentinels]
sentinel = redis.Sentinel(addresses, sentinel_kwargs={"password": "secret"}, password="secret")
primary = sentinel.master_for("mymaster")
assert primary.incr("py:count") == 1 and sentinel.slave_for("mymaster").get("py:count") == b"1"
print("ready", flush=True)
sys.stdin.read()
assert primary.incr("py:count") == 2
