<?php
// failover.php PORT: writes in cluster mode until its input ends, and prints the longest time without success.

$client = new RedisCluster(null, ["127.0.0.1:$argv[1]"], 1, 1);
$client->incr('php');
echo "ready\n";
$last = microtime(true);
$longest = 0;
for ($none = null, $input = [STDIN]; !stream_select($input, $none, $none, 0, 20000); $input = [STDIN]) {
    try {
        if ($client->incr('php') === false || $client->get('php') === false) {
            continue;
        }
    } catch (RedisClusterException | RedisException) {
        continue;
    }
    $longest = max($longest, microtime(true) - $last);
    $last = microtime(true);
}
echo max($longest, microtime(true) - $last), "\n";
