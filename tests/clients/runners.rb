# Sidekiq with its defaults, as `runners.mjs`.
require "sidekiq"

class Note
  include Sidekiq::Worker

  def perform(number)
    IO.for_fd(3, autoclose: false).syswrite("done #{number}\n")
  end
end
return if Sidekiq.server?

Redis.silence_deprecations = true
workers = ARGV.map do |address|
  spawn({ "REDIS_URL" => "redis://#{address}" }, "sidekiq", "-r", __FILE__, 3 => $stdout, %i[out err] => File::NULL)
end
ENV["REDIS_URL"] = "redis://#{ARGV.first}"
waits = Array.new(ENV.fetch("JOBS").to_i) do |number|
  start = Process.clock_gettime(Process::CLOCK_MONOTONIC, :millisecond)
  Note.perform_async(number)
  Process.clock_gettime(Process::CLOCK_MONOTONIC, :millisecond) - start
end
$stdout.syswrite("longest #{waits.max}\n")
Process.wait(workers.first)
abort "the worker has quit"
