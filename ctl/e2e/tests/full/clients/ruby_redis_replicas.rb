# Writes KEY and reads it from replicas, with ruby-redis. Prints ok after COUNT rounds. Each read must
# return the value of the last acknowledged write. Arguments: KEY COUNT NODE…

require "redis"

key, count, *nodes = ARGV
connect = lambda do
  Redis.new(cluster: nodes.map { |node| "redis://#{node}" }, replica: true, timeout: 5)
end
client = connect.call

rounds = number = 0
while rounds < count.to_i
  number += 1
  begin
    client.set(key, number)
    read = client.get(key).to_i
    abort "#{number} was acknowledged, but a read returned #{read}" if read != number
    rounds += 1
  # ruby-redis does not wrap the error if the node dies while it is connecting.
  rescue Redis::BaseError, Errno::ECONNRESET
    sleep 0.05
    client = connect.call rescue retry
  end
  sleep 0.005
end
puts "ok"
