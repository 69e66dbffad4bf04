<?php
// Laravel's queue with 5,000 waiting and 5,000 due jobs of 2 kB: HOST:PORT... One pop moves all that are due.

declare(strict_types=1);

require 'Illuminate/Queue/autoload.php';
require 'Illuminate/Redis/autoload.php';
require __DIR__ . '/workers.php';

[$host, $port] = explode(':', address(0));
$container = new Illuminate\Container\Container();
$redis = new Illuminate\Redis\RedisManager($container, 'phpredis', ['default' => ['host' => $host, 'port' => (int) $port]]);
$queue = new Illuminate\Queue\RedisQueue($redis, 'backlog');
$queue->setContainer($container);

pcntl_alarm(300);
// Most of the backlog is loaded in bulk, with Laravel's payloads.
$payloads = fn (array $numbers, string $padding): array => array_map(
    fn (int $number): string => $this->createPayload('Note', 'queues:backlog', str_pad("$number", 2_000, $padding)),
    $numbers,
);
$loader = client(0);
foreach (array_chunk(range(1, 4_800), 200) as $numbers) {
    $loader->rPush('queues:backlog', ...$payloads->call($queue, $numbers, '.'));
    $loader->rPush('queues:backlog:notify', ...array_fill(0, count($numbers), 1));
    $due = array_map(fn (string $payload): array => [time() - 60, $payload], $payloads->call($queue, $numbers, '-'));
    $loader->zAdd('queues:backlog:delayed', ...array_merge(...$due));
}
foreach (range(4_801, 5_000) as $number) {
    $queue->push('Note', str_pad("$number", 2_000, '.'));
    $queue->later(-60, 'Note', str_pad("$number", 2_000, '-'));
}
expect('the first job', 1, (int) $queue->pop()->payload()['data']);
expect('waiting jobs', 9_999, client(1)->lLen('queues:backlog'));
expect('all jobs', 10_000, $queue->size());
echo "all passed\n";
