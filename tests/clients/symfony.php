<?php
// Symfony's RedisTagAwareAdapter, in six processes that are spread over the nodes: HOST:PORT...
// The adapter refuses a server that may evict keys without a TTL, so the nodes need `eviction = "volatile"`.

declare(strict_types=1);

require 'Symfony/Component/Cache/autoload.php';
require __DIR__ . '/workers.php';

use Psr\Log\AbstractLogger;
use Symfony\Component\Cache\Adapter\RedisTagAwareAdapter;

const ITEMS = 2000;

function cache(int $node): RedisTagAwareAdapter
{
    $cache = new RedisTagAwareAdapter(client($node), 'shop');
    // The adapter only logs its errors.
    $cache->setLogger(new class extends AbstractLogger {
        public function log($level, $message, array $context = []): void
        {
            fwrite(STDERR, "$message\n");
            exit(1);
        }
    });
    return $cache;
}

function save(int $number): void
{
    $cache = cache($number);
    foreach (range($number, ITEMS - 1, PROCESSES) as $id) {
        $cache->saveDeferred($cache->getItem("item$id")->set($id)->tag(['all', "part$number"]));
    }
    expect('commit', true, $cache->commit());
}

/** Through each node, exactly the items with these numbers are served. */
function expectItems(string $what, array $ids): void
{
    together($what, function (int $number) use ($ids): void {
        $items = cache($number)->getItems(array_map(fn (int $id) => "item$id", range(0, ITEMS - 1)));
        $hits = array_filter(iterator_to_array($items, false), fn ($item) => $item->isHit());
        $values = array_map(fn ($item) => $item->get(), $hits);
        sort($values);
        expect('hits', count($ids), count($values));
        expect('values', $ids, $values);
    });
}

together('save', 'save');
expectItems('all items are served', range(0, ITEMS - 1));
expect('invalidate a tag of all items', true, cache(1)->invalidateTags(['all']));
expectItems('no item is served after its tag was invalidated', []);

together('save again', 'save');
together('invalidate three tags, each through two nodes at once', function (int $number): void {
    expect('invalidate', true, cache($number)->invalidateTags(['part' . ($number | 1)]));
});
expectItems('the items with other tags stay', range(0, ITEMS - 2, 2));
expect('delete', true, cache(2)->deleteItems(['item0', 'item2']));
expectItems('deleted items are gone', range(4, ITEMS - 2, 2));
expect('clear', true, cache(0)->clear());
expectItems('the cache is empty', []);
echo "all passed\n";
