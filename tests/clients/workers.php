<?php
// What the PHP tests share. Their arguments are the nodes: HOST:PORT...

declare(strict_types=1);

const PROCESSES = 6;

// phpredis reports a session that it could not lock or write only as a notice.
set_error_handler(function (int $level, string $message): bool {
    throw new ErrorException($message, 0, $level);
}, E_WARNING | E_NOTICE);

function address(int $number): string
{
    $nodes = array_slice($_SERVER['argv'], 1);
    return $nodes[$number % count($nodes)];
}

function client(int $number): Redis
{
    [$host, $port] = explode(':', address($number));
    $client = new Redis();
    $client->connect($host, (int) $port);
    return $client;
}

/** Calls `$work` with the number of each process, in all of them at once. */
function together(string $what, callable $work): void
{
    for ($number = 0; $number < PROCESSES; $number++) {
        if (pcntl_fork() === 0) {
            $work($number);
            exit(0);
        }
    }
    $statuses = [];
    while (pcntl_wait($status) > 0) {
        $statuses[] = $status;
    }
    expect($what, array_fill(0, PROCESSES, 0), $statuses);
    // After `echo`, no session could be started.
    fwrite(STDOUT, "  $what\n");
}

function expect(string $what, mixed $expected, mixed $got): void
{
    if ($expected !== $got) {
        throw new RuntimeException("$what: expected " . json_encode($expected) . ', got ' . json_encode($got));
    }
}
