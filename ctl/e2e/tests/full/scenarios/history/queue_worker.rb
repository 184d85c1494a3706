# A Sidekiq application. Each job waits until the file `open` exists, and then logs its number.
require "sidekiq"

class LoggingJob
  include Sidekiq::Worker

  def perform(number)
    sleep 0.05 until File.exist?("open")
    File.write("done", "#{number}\n", mode: "a")
  end
end
