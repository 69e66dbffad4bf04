<?php
// Laravel's Redis queue with its defaults, as `runners.mjs`.

declare(strict_types=1);

require 'Illuminate/Queue/autoload.php';
require 'Illuminate/Redis/autoload.php';
require __DIR__ . '/workers.php';

use Illuminate\Container\Container;
use Illuminate\Queue\RedisQueue;
use Illuminate\Redis\RedisManager;

define('NAME', 'jobs-' . getmypid());

function queue(int $node): RedisQueue
{
    [$host, $port] = explode(':', address($node));
    $container = new Container();
    $redis = new RedisManager($container, 'phpredis', ['default' => ['host' => $host, 'port' => (int) $port]]);
    $queue = new RedisQueue($redis, NAME);
    $queue->setContainer($container);
    return $queue;
}

function work(RedisQueue $queue): never
{
    while (true) {
        $job = $queue->pop();
        // Laravel takes an error of its script for an empty queue.
        expect('the error of a pop', null, $queue->getConnection()->client()->getLastError());
        if ($job === null) {
            usleep(20_000);
        } else {
            fwrite(STDOUT, "done {$job->payload()['data']}\n");
            $job->delete();
        }
    }
}

foreach ([0, 1] as $node) {
    if (pcntl_fork() === 0) {
        work(queue($node));
    }
}
[$queue, $longest] = [queue(0), 0];
foreach (range(0, (int) getenv('JOBS') - 1) as $number) {
    $start = hrtime(true);
    $queue->push('Note', $number);
    $longest = max($longest, hrtime(true) - $start);
}
fwrite(STDOUT, 'longest ' . intdiv($longest, 1_000_000) . "\n");
pcntl_wait($status);
exit("a worker has quit\n");
