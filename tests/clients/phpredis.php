<?php
// Locking sessions and scans of phpredis, in six processes that are spread over the nodes: HOST:PORT...

declare(strict_types=1);

require __DIR__ . '/workers.php';

const VISITS = 50;
const ENTRIES = 2000;

ini_set('session.save_handler', 'redis');
ini_set('redis.session.locking_enabled', '1');
ini_set('redis.session.lock_expire', '600');
ini_set('redis.session.lock_wait_time', '5000');
ini_set('redis.session.lock_retries', '12000');

/** Adds to a number in the session, and returns the sum. */
function visit(int $node, int $more): int
{
    session_save_path('tcp://' . address($node));
    session_id('shared');
    session_start();
    $visits = $_SESSION['visits'] = ($_SESSION['visits'] ?? 0) + $more;
    session_write_close();
    return $visits;
}

together('concurrent requests of one session', function (int $number): void {
    for ($visit = 0; $visit < VISITS; $visit++) {
        visit($number + $visit, 1);
    }
});
together('the session has all visits and a TTL', function (int $number): void {
    expect('visits', PROCESSES * VISITS, visit($number, 0));
    expect('it expires', true, client($number)->ttl('PHPREDIS_SESSION:shared') > 0);
});

$names = array_map(fn (int $number) => sprintf('entry:%04d', $number), range(1, ENTRIES));
$writer = client(0);
$writer->mSet(array_fill_keys($names, '1'));
$writer->hMSet('hash', array_fill_keys($names, '1'));
$writer->sAdd('set', ...$names);
$writer->zAdd('ranking', ...array_merge(...array_map(fn (string $name) => [1, $name], $names)));
$writer->close();

together('SCAN, HSCAN, SSCAN and ZSCAN end with all entries', function (int $number) use ($names): void {
    $client = client($number);
    $scans = [
        'SCAN' => fn (&$cursor) => $client->scan($cursor, 'entry:*', 50),
        'HSCAN' => fn (&$cursor) => $client->hScan('hash', $cursor),
        'SSCAN' => fn (&$cursor) => $client->sScan('set', $cursor),
        'ZSCAN' => fn (&$cursor) => $client->zScan('ranking', $cursor),
    ];
    foreach ($scans as $name => $next) {
        [$cursor, $seen] = [null, []];
        for ($pages = 0; ($page = $next($cursor)) !== false; $pages++) {
            expect("$name ends", true, $pages < ENTRIES);
            $seen += array_is_list($page) ? array_flip($page) : $page;
        }
        expect("entries of $name", ENTRIES, count($seen));
        expect("missed by $name", [], array_diff($names, array_keys($seen)));
    }
});
echo "all passed\n";
