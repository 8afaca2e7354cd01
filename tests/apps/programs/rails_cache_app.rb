# Rails' :mem_cache_store, with the list of all nodes. Dalli speaks the binary protocol.
require "active_support"
require "active_support/cache"
require "active_support/core_ext/numeric/time"
require "dalli"

SERVERS = ENV.fetch("PORTS").split.map { "127.0.0.1:#{_1}" }

def check(name, wanted)
  got = yield
  raise "got #{got.inspect[0, 100]}" unless got == wanted

  puts "passed: #{name}"
rescue StandardError => e
  puts "failed: #{name}: #{e.message}"
end

# Returns what the block returns once that is nil, or at the deadline.
def await_nil
  deadline = Time.now + 20
  sleep 0.05 until (got = yield).nil? || Time.now > deadline
  got
end

$stdout.sync = true
cache = ActiveSupport::Cache.lookup_store(:mem_cache_store, *SERVERS)
dalli = Dalli::Client.new(SERVERS)
many = (1..1100).to_h { ["key#{_1}", [_1]] }
large = Random.new(1).bytes(900_000)

check("fetch", [{ a: 1 }, { a: 1 }]) { [cache.fetch("page") { { a: 1 } }, cache.fetch("page") { :again }] }
check("add_and_delete", [false, true, nil]) { [!!cache.write("page", 2, unless_exist: true), cache.delete("page"), cache.read("page")] }
check("counters", [6, 4, 7]) do
  cache.write("n", 1, raw: true)
  [cache.increment("n", 5), cache.decrement("n", 2), dalli.incr("new", 1, 0, 7)]
end
check("multi", many) do
  cache.write_multi(many)
  cache.read_multi(*many.keys, "missing")
end
check("quiet_writes", { "b" => 2 }) do
  dalli.multi { [dalli.set("a", 1), dalli.set("b", 2), dalli.delete("a"), dalli.delete("missing")] }
  dalli.get_multi("a", "b")
end
check("large_value", true) { cache.write("large", large) && cache.read("large") == large }
check("unusual_key", [1, 2]) do
  [cache.write("a b/\u00e9#{"k" * 300}", 1) && cache.read("a b/\u00e9#{"k" * 300}"), dalli.set("c d\u00e9", 2) && dalli.get("c d\u00e9")]
end
check("compare_and_swap", [true, false, 2]) do
  version = dalli.set("swapped", 1)
  [!!dalli.set_cas("swapped", 2, version), !!dalli.set_cas("swapped", 3, version), dalli.get("swapped")]
end
check("append", "abc") do
  dalli.set("text", "b", 0, raw: true) && dalli.append("text", "c") && dalli.prepend("text", "a")
  dalli.get("text")
end
check("expiry", [1, nil]) { dalli.set("brief", 1) && [dalli.gat("brief", 2), await_nil { dalli.get("brief") }] }
check("stats", true) { cache.stats.values.all? { _1.key?("curr_items") } }
check("clear", {}) { cache.clear && cache.read_multi(*many.keys) }
