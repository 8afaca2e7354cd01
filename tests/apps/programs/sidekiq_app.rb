# Sidekiq. Its worker loads this file too.
ENV["REDIS_URL"] = "redis://127.0.0.1:#{ENV.fetch("PORT")}/0"
require "sidekiq"
require "sidekiq/api"

class Record
  include Sidekiq::Worker

  def perform(file, text) = File.write(file, "#{text}\n", mode: "a")
end

class Broken
  include Sidekiq::Worker

  def perform = raise("broken")
end

def lines(file) = File.exist?(file) ? File.readlines(file, chomp: true) : []

# Passes once the block returns what is wanted. The worker polls for scheduled jobs only every 15 s at first.
def check(name, wanted, start: -> {})
  start.call
  deadline = Time.now + 40
  sleep 0.05 until (got = yield) == wanted || Time.now > deadline
  raise "got #{got.inspect[0, 100]}" unless got == wanted

  puts "passed: #{name}"
rescue StandardError => e
  puts "failed: #{name}: #{e.message}"
end

def produce
  $stdin.each_line(chomp: true) do |job|
    Record.perform_async("ran", job)
    File.write("accepted", "#{job}\n", mode: "a")
  rescue StandardError => e
    warn e.full_message
    File.write("refused", "#{job}\n", mode: "a")
    sleep 0.5
  end
end

def run_checks
  $stdout.sync = true
  numbers = (1..100).to_a
  large = "0123456789" * 120_000
  check("jobs", numbers, start: -> { numbers.each { Record.perform_async("jobs", _1) } }) { lines("jobs").map(&:to_i).sort }
  check("bulk", numbers, start: -> { Record.perform_bulk(numbers.map { ["bulk", _1] }) }) { lines("bulk").map(&:to_i).sort }
  check("large_argument", [large], start: -> { Record.perform_async("large", large) }) { lines("large") }
  check("retry_set", ["broken"], start: -> { Broken.perform_async }) { Sidekiq::RetrySet.new.map { _1["error_message"] } }
  check("dead_set", ["Broken"], start: -> { Sidekiq::RetrySet.new.kill_all }) { Sidekiq::DeadSet.new.map(&:klass) }
  check("scheduled_job", ["due"], start: -> { Record.perform_in(1, "later", "due") }) { lines("later") }
  check("statistics", [1, 0, 1]) { Sidekiq::Stats.new.then { [_1.processes_size, _1.enqueued, _1.failed] } }
end

send({ "check" => :run_checks, "produce" => :produce }.fetch(ARGV[0])) if $PROGRAM_NAME == __FILE__
