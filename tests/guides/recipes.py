"""The scenario of applications.md: each framework runs through a proxy, with the configuration that the page gives it."""

import re
import sys
import tomllib

import scenarios
from pages import ROOT

DJANGO = """
import django
from django.conf import settings
settings.configure(SECRET_KEY="test", **{name: value for name, value in dict(globals()).items() if name.isupper()})
django.setup()
from django.contrib.sessions.middleware import SessionMiddleware
from django.core.cache import cache
from django.http import HttpResponse
from django.test import RequestFactory

def view(request):
    request.session["visits"] = request.session.get("visits", 0) + 1
    return HttpResponse(f"{request.session['visits']} {cache.get_or_set('evictable', request.session['visits'])}")

def visit():
    response = SessionMiddleware(view)(browser.get("/"))
    browser.cookies.update(response.cookies)
    return response.content.decode()

browser = RequestFactory()
assert [visit(), visit()] == ["1 1", "2 1"]
cache.clear()
assert visit() == "3 3"
"""
RAILS = """
require "rails"
require "action_controller/railtie"
require "active_support/core_ext/integer/time"
require "redis"
require "sidekiq"

class Shop < Rails::Application
  config.eager_load = false
  config.secret_key_base = "test"
  config.hosts.clear
  config.logger = Logger.new($stderr, level: :warn)
  RECIPE
end
Shop.initialize!
Shop.routes.draw { root "visits#show" }

class VisitsController < ActionController::Base
  def show
    visits = session[:visits] = session[:visits].to_i + 1
    render plain: "#{visits} #{Rails.cache.fetch("evictable") { visits }}"
  end
end

class Mailing
  include Sidekiq::Worker
end
Mailing.perform_async
Mailing.perform_in(3600)

browser = ActionDispatch::Integration::Session.new(Shop.instance)
visit = -> { browser.get("/") && browser.response.body }
pages = [visit.call, visit.call, Rails.cache.clear.then { visit.call }]
abort pages.inspect unless pages == ["1 1", "2 1", "3 3"]
abort "the job is gone" unless Sidekiq.redis { |redis| redis.llen("queue:default") } == 1
"""
# Apart from the recipe, the configuration has the values of a new application whose three drivers are `redis`.
LARAVEL = r"""<?php
foreach (['Cache', 'Config', 'Queue', 'Redis', 'Session'] as $component) {
    require "Illuminate/$component/autoload.php";
}
$app = new Illuminate\Container\Container();
$database = [RECIPE];
$app['config'] = new Illuminate\Config\Repository([
    'cache' => ['default' => 'redis', 'prefix' => 'laravel-cache-', 'stores' => [
        'redis' => ['driver' => 'redis', 'connection' => 'cache', 'lock_connection' => 'default'],
    ]],
    'session' => ['driver' => 'redis', 'connection' => null, 'lifetime' => 120, 'cookie' => 'session'],
    'queue' => ['default' => 'redis', 'connections' => [
        'redis' => ['driver' => 'redis', 'connection' => 'default', 'queue' => 'default', 'retry_after' => 90],
    ]],
]);
$app['redis'] = new Illuminate\Redis\RedisManager($app, $database['redis']['client'], $database['redis']);
$app['cache'] = $cache = new Illuminate\Cache\CacheManager($app);
$queue = new Illuminate\Queue\QueueManager($app);
$queue->addConnector('redis', fn () => new Illuminate\Queue\Connectors\RedisConnector($app['redis']));

$visit = function () use ($app, $cache): string {
    $session = (new Illuminate\Session\SessionManager($app))->driver();
    $session->setId(str_repeat('a', 40));
    $session->start();
    $visits = $session->increment('visits');
    $session->save();
    return "$visits " . $cache->remember('evictable', 600, fn () => $visits);
};
$queue->push('Mail', 'first');
$queue->later(3600, 'Mail', 'second');
$got = [$visit(), $visit(), $cache->lock('report', 600)->get(), $cache->flush(), $visit(), $cache->lock('report', 600)->get()];
$got[] = $queue->pop()->payload()['data'];
if ($got !== ['1 1', '2 1', true, true, '3 3', false, 'first']) {
    throw new Exception(json_encode($got));
}
"""
BULLMQ = """
const send = (data) => data.to;
await queue.add("welcome", { to: "Ada" });
worker.on("completed", (job, result) => process.exit(result === "Ada" ? 0 : 1));
"""
# The plugin is in no package, so this replays what it has sent.
WORDPRESS = """
import gzip, json, redis
cache = redis.Redis({host}, {port}, {database}, socket_timeout={read_timeout}, protocol=2)
cache.response_callbacks.clear()
for page in gzip.open("{trace}"):
    for trip in json.loads(page)["trips"]:
        pipeline = cache.pipeline(transaction=False)
        for command in trip:
            pipeline.execute_command(*("v" * word if isinstance(word, int) else word for word in command))
        pipeline.execute()
assert cache.dbsize() > 100 and cache.flushdb()
"""


def applications(page, network, _args):
    machine = network.machine()
    (machine.home / "node_modules").symlink_to(ROOT / "target/clients/node_modules")
    # Five members come first, so that the proxy has port 7379.
    machine.dev("--proxies 1 --resp-port 7374")

    def check(command, settings=None):
        """All that the application leaves behind is kept, but for its one cached value."""
        if settings:
            scenarios.check_settings(machine, settings)
        machine.run(command)
        kept, cached = (machine.run(f"redis-cli -p 7379 -n {database} keys '*'").split() for database in (0, 1))
        machine.run("redis-cli -p 7379 flushall")
        assert kept and all("evictable" not in key for key in kept), kept
        assert all("evictable" in key for key in cached), cached
        assert (settings and tomllib.loads(settings.text)["cache"]) == ([1] if cached else None)

    recipe, settings = page.under("WordPress")
    scenarios.check_settings(machine, settings)
    constants = {name.lower(): value for name, value in re.findall(r"define\('WP_REDIS_(\w+)', (.*)\);", recipe.text)}
    assert tomllib.loads(settings.text)["cache"] == [int(constants["database"])]
    machine.python(WORDPRESS.format(trace=ROOT / "benches/pages/wordpress.pages.jsonl.gz", **constants)).finish()
    recipe, settings = page.under("Django")
    check(f"{sys.executable} {machine.write('shop.py', recipe.text + DJANGO)}", settings)
    recipe, settings = page.under("Rails")
    check(f"{page.quoted('REDIS_URL=')} ruby {machine.write('site.rb', RAILS.replace('RECIPE', recipe.text))}", settings)
    recipe, settings = page.under("Laravel")
    check(f"php {machine.write('site.php', LARAVEL.replace('RECIPE', recipe.text))}", settings)
    [recipe] = page.under("BullMQ")
    check(f"node {machine.write('site.mjs', recipe.text + BULLMQ)}")
