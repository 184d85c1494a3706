# A Sidekiq producer, also loaded by workers with `sidekiq -r`. common.py explains the environment variables.
require "json"
require "sidekiq"

def witness(kind, detail)
  event = [Process.clock_gettime(Process::CLOCK_MONOTONIC), ENV["LIBRARY"], ENV["CLIENT"], kind, detail]
  File.write(ENV["WITNESS"], "#{event.to_json}\n", mode: "a")
end

def witness_error(error)
  witness("error", "#{error.class}: #{error.message}")
end

class Job
  include Sidekiq::Worker

  def perform(number)
    witness("executed", number)
  end
end

host = ENV["GATEWAY"] || ENV["HOST"]
if host
  Sidekiq.redis = { url: "redis://:#{ENV["PASSWORD"]}@#{host}" }
else
  sentinels = ENV["SENTINELS"].split.map { |address| %i[host port].zip(address.split(":")).to_h }
  Sidekiq.redis = { url: "redis://:#{ENV["PASSWORD"]}@mymaster", sentinels: sentinels }
end
Sidekiq.error_handlers << ->(error, _context) { witness_error(error) }
Sidekiq.logger.level = :warn
Redis.silence_deprecations = true

if !Sidekiq.server? && ARGV.any?
  # The argument is the size of a backlog. Its numbers are negative, so that no other producer uses them.
  first = Process.clock_gettime(Process::CLOCK_MONOTONIC, :microsecond)
  numbers = Array.new(Integer(ARGV[0])) { |index| -(first + index) }
  Sidekiq::Client.push_bulk("class" => Job, "args" => numbers.map { |number| [number] })
  numbers.each { |number| witness("acknowledged", number) }
elsif !Sidekiq.server?
  loop do
    sleep 0.1 while File.exist?("#{ENV["WITNESS"]}.pause")
    number = Process.clock_gettime(Process::CLOCK_MONOTONIC, :microsecond)
    begin
      Job.perform_async(number)
      witness("acknowledged", number)
    rescue StandardError => error
      witness_error(error)
    end
    sleep 0.1
  end
end
