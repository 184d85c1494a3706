# Uses the plain and Cluster clients of ruby-redis over TLS, and prints ok.
# Arguments: CA PASSWORD NODE

require "redis"

ca, password, node = ARGV
url = "rediss://:#{password}@#{node}"
plain = Redis.new(url: url, ssl_params: { ca_file: ca })
cluster = Redis.new(cluster: [url], ssl_params: { ca_file: ca })
raise "INCR" unless [plain.incr("ruby-redis"), cluster.incr("ruby-redis")] == [1, 2]
puts "ok"
