# The Sidekiq application of heavy_full.py.
require "sidekiq"

$stdout.sync = true

class FailingJob
  include Sidekiq::Worker

  def perform
    $stdout.write("job started\n")
    raise "the job fails"
  end
end
