# failover.rb PORT: writes in cluster mode until its input ends, and prints the longest time without success.
require "redis"

def now = Process.clock_gettime(Process::CLOCK_MONOTONIC)

# It waits six times for a host that has vanished.
client = Redis.new(cluster: ["redis://127.0.0.1:#{ARGV[0]}"], timeout: 0.5)
client.incr("ruby")
puts "ready"
$stdout.flush
last = now
longest = 0
until IO.select([$stdin], nil, nil, 0.02)
  begin
    count = client.incr("ruby")
    abort "an old value" if client.get("ruby").to_i < count
  rescue Redis::BaseError
    next
  end
  longest = [longest, now - last].max
  last = now
end
puts [longest, now - last].max
