# Increments KEY with ruby-redis as a plain client until a reply is not the next number, then prints how
# far that reply exceeds the expected one. Arguments: KEY ADDRESS

require "redis"

key, address = ARGV
client = Redis.new(url: "redis://#{address}", timeout: 60)
expected = 1
while (reply = client.incr(key)) == expected
  expected += 1
end
puts reply - expected
