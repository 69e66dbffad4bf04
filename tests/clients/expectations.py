"""What libraries rely on besides the replies on keys. The arguments are the addresses of nodes."""

import sys
import time
from concurrent.futures import ThreadPoolExecutor

import redis

NODES = [redis.from_url(f"redis://{node}?protocol=2", decode_responses=True, socket_timeout=60) for node in sys.argv[1:]]
NEAR, FAR = NODES[0], NODES[-1]


def node(number):
    return NODES[number % len(NODES)]


def connect(client, *command):
    connection = client.connection_pool.make_connection()
    return connection, call(connection, *command)


def call(connection, *command):
    connection.send_command(*command)
    return connection.read_response()


def tracking(*options):
    """A connection that tracks keys, and one that gets its invalidations."""
    target, number = connect(NEAR, "CLIENT", "ID")
    call(target, "SUBSCRIBE", "__redis__:invalidate")
    return connect(NEAR, "CLIENT", "TRACKING", "ON", "REDIRECT", number, *options)[0], target


def blocked(*command):
    connection, number = connect(NEAR, "CLIENT", "ID")
    connection.send_command(*command)
    eventually(lambda: NEAR.client_list(client_id=[number])[0]["flags"] == "b")
    return connection, number


def eventually(is_so):
    end = time.monotonic() + 60
    while not is_so():
        assert time.monotonic() < end
        time.sleep(0.005)


def messages_follow_their_writes():
    listeners = [connect(client, "SUBSCRIBE", "room")[0] for client in (NEAR, node(1), FAR)]

    def write(number):
        name, client = str(number), node(number % 3)
        if number % 2:
            script = "redis.call('rpush', KEYS[1], ARGV[1]) return redis.call('publish', KEYS[1], ARGV[1])"
            return client.eval(script, 1, "room", name)
        transaction = client.pipeline().rpush("room", name)
        if number % 4:
            transaction.ping()
        return transaction.publish("room", name).execute()[-1]

    with ThreadPoolExecutor(9) as pool:
        assert set(pool.map(write, range(450))) == {3}
    written = NEAR.lrange("room", 0, -1)
    for listener in listeners:
        assert [listener.read_response()[2] for _ in written] == written


def scripts_count_receivers_and_reach_many_channels():
    listener, _ = connect(FAR, "PSUBSCRIBE", "user:*")
    script = "local n = 0 for i = 1, 1100 do n = n + redis.call('publish', ARGV[1] .. i, ARGV[2]) end return n"
    assert [NEAR.eval(script, 0, prefix, "x" * 2000) for prefix in ("nobody:", "user:")] == [0, 1100]
    assert [listener.read_response()[2] for _ in range(1100)] == [f"user:{number}" for number in range(1, 1101)]


def one_connection_has_many_channels():
    listener, _ = connect(FAR, "PING")
    for first in range(0, 100_000, 10_000):
        listener.send_command("SUBSCRIBE", *range(first, first + 10_000))
        assert [listener.read_response()[2] for _ in range(10_000)][-1] == first + 10_000
    assert NEAR.publish("99999", "hello") == 1
    listener.disconnect()


def a_key_is_invalidated_when_it_expires_and_no_sooner():
    client, target = tracking()
    FAR.set("brief", 1, px=400)
    if call(client, "GET", "brief"):
        assert target.read_response()[2] == ["brief"] and not FAR.exists("brief")


def a_lock_is_renewed_without_invalidations():
    client, target = tracking("OPTOUT", "NOLOOP")
    FAR.set("lock", "mine")
    renew = "redis.call('get', KEYS[1]) redis.call('pexpire', KEYS[1], 60000) return redis.call('get', KEYS[1])"
    for _ in range(20):
        assert call(client, "EVAL", renew, 1, "lock") == "mine"
    assert call(target, "PING") == ["pong", ""]
    FAR.delete("lock")
    assert target.read_response()[2] == ["lock"]


def prefixes_are_tracked_without_reads():
    client, target = tracking("BCAST", "PREFIX", "page:", "NOLOOP")
    for number in range(20):
        call(client, "SET", "page:own", number)
        node(number).mset({"other": number, f"page:{number}": 1})
        assert target.read_response()[2] == [f"page:{number}"]
    FAR.set("page:brief", 1, px=300)
    assert [target.read_response()[2] for _ in ("set", "expired")] == [["page:brief"]] * 2
    FAR.flushall()
    assert target.read_response()[2] is None


def waiters_are_served_in_order():
    waiters = [blocked("BLPOP", *keys, 0) for keys in (["jobs"], ["urgent", "jobs"]) * 4]
    assert NEAR.info("clients")["blocked_clients"] == 8
    assert NEAR.client_unblock(waiters[0][1]) and waiters[0][0].read_response() is None
    waiters[1][0].disconnect()
    eventually(lambda: NEAR.info("clients")["blocked_clients"] == 6)
    FAR.set("jobs", "no list")
    FAR.pipeline().delete("jobs").rpush("jobs", "gone at once").delete("jobs").execute()
    FAR.rpush("staged", *range(7))
    FAR.rename("staged", "jobs")
    assert [waiter.read_response() for waiter, _ in waiters[2:]] == [["jobs", str(number)] for number in range(6)]
    assert FAR.lrange("jobs", 0, -1) == ["6"]
    waiter, number = blocked("BZPOPMIN", "ranked", 0)
    NEAR.client_unblock(number, error=True)
    try:
        raise AssertionError(waiter.read_response())
    except redis.ResponseError as error:
        assert "unblocked" in str(error)


def scripts_know_the_name_of_valkey_and_never_wait():
    if not NEAR.info("server")["redis_version"].startswith("7.0"):
        assert NEAR.eval("return server.call('incr', KEYS[1])", 1, "named") == 1
        for pop in ("blpop", "bzpopmin"):
            assert NEAR.eval("return redis.call(ARGV[1], KEYS[1], 0)", 1, "empty", pop) is None


for check in (
    messages_follow_their_writes,
    scripts_count_receivers_and_reach_many_channels,
    a_key_is_invalidated_when_it_expires_and_no_sooner,
    a_lock_is_renewed_without_invalidations,
    prefixes_are_tracked_without_reads,
    waiters_are_served_in_order,
    scripts_know_the_name_of_valkey_and_never_wait,
    one_connection_has_many_channels,
):
    check()
print("all passed")
