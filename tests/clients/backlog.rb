# Sidekiq with a backlog: HOST:PORT... CASE names one of the methods below.
require "sidekiq"
require "sidekiq/api"
require "timeout"

class Job
  include Sidekiq::Worker
  sidekiq_retry_in { 3600 }

  def perform(number, _text)
    raise "this job fails" if number.nil?

    IO.for_fd(3, autoclose: false).syswrite("#{number}\n")
  end
end
return if Sidekiq.server?

QUEUES = (0..15).map { |number| "q#{number}" }

# Yields a pipe with the number of each job that is done.
def with_worker
  done, writer = IO.pipe
  queues = QUEUES.flat_map { |queue| ["-q", queue] }
  worker = spawn({ "REDIS_URL" => "redis://#{ARGV.last}" }, "sidekiq", "-r", __FILE__, *queues, 3 => writer, %i[out err] => File::NULL)
  Timeout.timeout(180) { yield done }
ensure
  Process.kill("KILL", worker)
  Process.wait(worker)
end

def retries
  waiting = Sidekiq::RetrySet.new
  7700.times { |number| waiting.schedule(Time.now + 3600, { "class" => "Job", "args" => [number, "x" * 2100] }) }
  500.times { Job.set(queue: "q0").perform_async(nil, "x" * 2000) }
  with_worker { sleep 0.1 until waiting.size == 8200 }
end

# Prints "full" at the first refusal, and adds jobs until the input ends.
def full
  accepted = refused = 0
  input = Thread.new { $stdin.read }
  while input.alive?
    begin
      Job.set(queue: QUEUES[accepted % QUEUES.size]).perform_async(accepted, "x" * 6000)
      accepted += 1
    rescue Redis::CommandError => e
      raise unless e.message.start_with?("OOM") && QUEUES.sum { |queue| Sidekiq::Queue.new(queue).size } == accepted

      puts "full" if (refused += 1) == 1
      sleep 0.005
    end
  end
  with_worker { |done| raise "wrong jobs" unless Array.new(accepted) { done.gets.to_i }.sort == (0...accepted).to_a }
end

Redis.silence_deprecations = true
$stdout.sync = true
ENV["REDIS_URL"] = "redis://#{ARGV.first}"
send(ENV.fetch("CASE"))
puts "all passed"
