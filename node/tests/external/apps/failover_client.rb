# The Ruby client of `failover.py`. Usage: failover_client.rb KEY sentinel|haproxy PORT...
require "redis_client"

key, mode, *ports = ARGV
addresses = ports.map { |port| { host: "127.0.0.1", port: Integer(port) } }
config =
  if mode == "sentinel"
    RedisClient.sentinel(name: "mymaster", sentinels: addresses, timeout: 5)
  else
    RedisClient.config(**addresses.first, timeout: 5, reconnect_attempts: 2)
  end
client = config.new_client

$stdout.sync = true
(0..).each do |number|
  outcome =
    begin
      client.call("RPUSH", key, number)
      "ok"
    rescue RedisClient::Error => error
      "#{error.class}: #{error.message}"
    end
  puts "#{Time.now.to_f.round(3)} #{number} #{outcome}"
  sleep 0.05
end
