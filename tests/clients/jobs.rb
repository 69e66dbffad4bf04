# Sidekiq with its defaults: jobs go in through the first address, and a worker takes them through the last.
require "redis"
require "sidekiq"
require "timeout"

class Note
  include Sidekiq::Worker

  def perform(number)
    Sidekiq.redis { |redis| redis.rpush("noted", number) }
  end
end
return if Sidekiq.server?

ENV["REDIS_URL"] = "redis://#{ARGV.first}"
worker = spawn({ "REDIS_URL" => "redis://#{ARGV.last}" }, "sidekiq", "-r", __FILE__, %i[out err] => File::NULL)
begin
  redis = Redis.new
  [[0], (1..200).to_a].each do |numbers|
    numbers.each { |number| Note.perform_async(number) }
    noted = Timeout.timeout(60) { numbers.map { redis.blpop("noted").last.to_i } }
    raise "wrong jobs: #{noted}" unless noted.sort == numbers
  end
  raise "a job ran twice" unless redis.llen("noted").zero?
ensure
  Process.kill("KILL", worker)
  Process.wait(worker)
end
puts "all passed"
