# Usage: write.rb DRIVER URL. Writes as a Rails application does, and prints each result.
require "active_record"

$stdout.sync = true
ActiveRecord::Base.establish_connection(ARGV[1])
n = 1
loop do
  begin
    ActiveRecord::Base.connection.exec_query("insert into kept values ($1, $2)", "SQL", [n, ARGV[0]], prepare: true)
    n += 1
    puts "ok"
  rescue StandardError => e
    puts "#{e.class} #{e.message.lines.first}"
    ActiveRecord::Base.connection_pool.release_connection # as after each request
  end
  sleep 0.05
end
