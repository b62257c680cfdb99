# frozen_string_literal: true

# Sidekiq: a worker process runs jobs from two queues. It loads this file too.
require "sidekiq"
require "sidekiq/api"

PATIENCE = 60

# Stores its result in the server, where the check reads it.
class Square
  include Sidekiq::Job

  def perform(number) = Sidekiq.redis { |redis| redis.hset("squares", number, number * number) }
end

# Passes through the retry set into the dead set.
class Failing
  include Sidekiq::Job
  sidekiq_options retry: 1
  sidekiq_retry_in { 3600 }

  def perform = raise("no such file")
end

if Sidekiq.server?
  Sidekiq.configure_server { |config| (config.respond_to?(:options) ? config.options : config)[:poll_interval_average] = 0.2 }
  return
end

def eventually(what, expected)
  deadline = Time.now + PATIENCE
  until (got = yield) == expected
    abort "#{what}: expected #{expected.inspect}, got #{got.inspect}" if Time.now > deadline
    sleep 0.05
  end
end

def square(number) = Sidekiq.redis { |redis| redis.hget("squares", number) }&.to_i

ENV["REDIS_URL"] = ARGV[0]
Square.perform_bulk((1..20).map { |number| [number] })
Square.set(queue: "urgent").perform_async(21)
Square.perform_in(0.5, 22)
later = Square.perform_in(3600, 23)
Failing.perform_async
eventually("waiting jobs", 21) { Sidekiq::Queue.new.size }

worker = spawn("sidekiq", "-r", File.expand_path(__FILE__), "-c", "2", "-q", "urgent", "-q", "default", out: :err)
begin
  eventually("results", (1..22).map { |number| number * number }) { (1..22).map { |number| square(number) } }
  eventually("jobs to retry", ["no such file"]) { Sidekiq::RetrySet.new.map { |job| job["error_message"] } }
  # Sidekiq adds up to ten random seconds to any delay of a retry.
  Sidekiq::RetrySet.new.first.reschedule(Time.now)
  eventually("dead jobs", [1]) { Sidekiq::DeadSet.new.map { |job| job["retry_count"] } }
  eventually("scheduled jobs", [later]) { Sidekiq::ScheduledSet.new.map(&:jid) }
  eventually("processes", [2]) { Sidekiq::ProcessSet.new.map { |process| process["concurrency"] } }
ensure
  Process.kill("TERM", worker)
  Process.wait(worker)
end
eventually("statistics", [24, 2, 0]) { Sidekiq::Stats.new.then { |stats| [stats.processed, stats.failed, stats.enqueued] } }

puts "Sidekiq | #{Sidekiq::VERSION} | a worker on two queues: bulk, scheduled jobs, retries, dead jobs, statistics"
