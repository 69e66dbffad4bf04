# Rails' cache store and rack-attack, in six processes that are spread over the nodes: HOST:PORT...

require "active_support"
require "active_support/cache"
require "active_support/core_ext"
require "rack"
require "rack/attack"
require "redis"
require "tmpdir"

PROCESSES = 6

def client(number)
  Redis.new(url: "redis://#{ARGV[number % ARGV.size]}", timeout: 60, reconnect_attempts: 0)
end

# By default the store hides errors.
def store(number)
  ActiveSupport::Cache::RedisCacheStore.new(redis: client(number), error_handler: ->(exception:, **) { raise exception })
end

# In each round, all processes run the block at once, each with what `open` has given it. Returns the results by round.
def together(rounds, open = method(:store))
  workers = Array.new(PROCESSES) do |number|
    ours, theirs = UNIXSocket.pair
    fork do
      ours.close
      opened = open.call(number)
      rounds.times { Marshal.dump(yield(opened, Marshal.load(theirs), number), theirs) }
    end
    theirs.close
    ours
  end
  results = Array.new(rounds) do |round|
    workers.each { |worker| Marshal.dump(round, worker) }.map { |worker| Marshal.load(worker) }
  end
  Process.waitall
  results
end

def expect(what, expected, got)
  abort "#{what}: expected #{expected.inspect}, got #{got.inspect}" unless expected == got
  puts "  #{what}"
  $stdout.flush
end

entries = (0...100).to_h { |number| ["page:#{number}", { id: number }] }
store(0).write_multi(entries, expires_in: 1.hour)
expect "write_multi and read_multi", [entries], together(1) { |cache| cache.read_multi(*entries.keys) }.flatten.uniq
expect "fetch", { id: 7 }, store(1).fetch("page:7") { :missed }
store(2).delete_matched("page:*")
expect "delete_matched", {}, store(0).read_multi(*entries.keys)

store(0).write_multi((0...100).to_h { |number| ["token:#{number}", 1] })
claims = together(100) { |cache, round| [1, true].include?(cache.delete("token:#{round}")) }
expect "one delete claims a token", [1], claims.map { |round| round.count(true) }.uniq

counts = together(100) { |cache, round| cache.increment("hits:#{round}", 1, expires_in: 1.hour) }
expect "increments are exact", [(1..PROCESSES).to_a], counts.map(&:sort).uniq
reader = client(1)
expect "counters expire", [], (0...100).reject { |round| reader.ttl("hits:#{round}").positive? }

Dir.mktmpdir do |directory|
  alone = together(30) do |cache, _, number|
    deadline = Time.now + 60
    until cache.write("lock", number, unless_exist: true, expires_in: 1.hour)
      raise "the lock is never released" if Time.now > deadline
    end
    is_alone = File.open("#{directory}/inside", "w") do |file|
      file.flock(File::LOCK_EX | File::LOCK_NB) && cache.read("lock") == number
    end
    cache.delete("lock")
    is_alone
  end
  expect "a lock has one holder", [true], alone.flatten.uniq
end

# Windows begin at multiples of the period, so this one does not end during the test.
PERIOD = Time.now.to_i * 2
Rack::Attack.throttle("requests", limit: 5, period: PERIOD) { |request| request.params["user"] }
Rack::Attack.blocklist("logins") do |request|
  name = request.params["login"]
  name && Rack::Attack::Fail2Ban.filter(name, maxretry: PROCESSES + 1, findtime: PERIOD, bantime: 3600) { request.post? }
end

%i[store client].each do |kind|
  application = lambda do |number|
    Rack::Attack.cache.store = send(kind, number)
    Rack::MockRequest.new(Rack::Attack.new(->(_) { [200, {}, []] }))
  end
  # On Rails' store, rack-attack starts a counter with a read and a write, which lose a race on Redis too.
  together(100, application) do |site, round, number|
    site.get("/?user=#{kind}#{round}") if number == round % PROCESSES
    site.post("/?login=#{kind}#{round}") if number == 0 && round < 20
    nil
  end
  statuses = together(100, application) { |site, round| site.get("/?user=#{kind}#{round}").status }
  expect "throttle on a #{kind}", [[200, 200, 200, 200, 429, 429]], statuses.map(&:sort).uniq
  together(20, application) { |site, round| site.post("/?login=#{kind}#{round}").status }
  statuses = together(21, application) { |site, round| site.get("/?login=#{kind}#{round}").status }
  expect "Fail2Ban on a #{kind}", [[403]] * 20 + [[200]], statuses.map(&:uniq)
end
keys = reader.scan_each(match: "rack::attack:*", count: 1000).to_a.uniq
expect "all keys of rack-attack expire", 2 * (100 + 20 + 20), keys.count { |key| reader.ttl(key).positive? }
puts "all passed"
