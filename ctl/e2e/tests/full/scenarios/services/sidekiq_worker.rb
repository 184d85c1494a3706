# A Sidekiq application whose jobs never finish. Its keys start with the name of its host.
require "sidekiq"
require "socket"

HOST = Socket.gethostname

class EndlessJob
  include Sidekiq::Worker
  sidekiq_options queue: HOST

  def perform
    Sidekiq.redis { |redis| redis.incr("#{HOST}:started") }
    sleep
  end
end

5.times { EndlessJob.perform_async }

# This connection is opened during the shutdown.
at_exit { Redis.new.incr("#{HOST}:exited") }
