# Increments KEY with ruby-redis in cluster mode. Prints ok after COUNT acknowledged increments.
# Arguments: KEY COUNT NODE…

require "redis"

key, count, *nodes = ARGV
client = Redis.new(cluster: nodes.map { |node| "redis://#{node}" }, timeout: 5)

client.set("ruby-redis:plain", "value")
raise "GET after SET" unless client.get("ruby-redis:plain") == "value"

acknowledged = 0
while acknowledged < count.to_i
  begin
    client.incr(key)
    acknowledged += 1
  # ruby-redis does not wrap the error if the node dies while it is connecting.
  rescue Redis::BaseError, Errno::ECONNRESET
    sleep 0.05
    # ruby-redis refreshes its node list only when the client is created or redirected, so create
    # a new client after each error.
    client = Redis.new(cluster: nodes.map { |node| "redis://#{node}" }, timeout: 5) rescue retry
  end
  sleep 0.005
end
puts "ok"
