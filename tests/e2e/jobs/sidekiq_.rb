# frozen_string_literal: true

# Runs Sidekiq with its basic fetch, BRPOP: a running job is only in the worker's memory. The worker loads this file too.
require "sidekiq"

sentinels = ENV["SENTINELS"].split(",").map { |port| { host: "127.0.0.1", port: port.to_i } }
redis = { url: "redis://mymaster/#{ENV["DATABASE"]}", sentinels:, role: :master }
Sidekiq.configure_client { |config| config.redis = redis }
Sidekiq.configure_server { |config| config.redis = redis }

def record(number) = File.write(ENV["RECORD"], "#{number}\n", mode: "a")

# Appends its number to the record, which shows lost and repeated jobs.
class Record
  include Sidekiq::Job

  def perform(number) = record(number)
end

return if Sidekiq.server?

exec("sidekiq", "-r", File.expand_path(__FILE__), "-c", "2") if ARGV[0] == "work"

(0..).each do |number|
  Record.perform_async(number)
  record(number)
rescue StandardError => e
  warn "#{number} #{e.inspect}"
ensure
  sleep 0.05
end
