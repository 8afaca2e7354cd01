# Loaded before each unit of Redis's suite, for both servers alike. It changes no assertion.
#
# It writes each verdict to $VERDICTS, keeps one failure from causing others, and answers the commands with which the
# suite tunes or inspects the internals of Redis.

namespace eval harness {
    variable verdicts [open $::env(VERDICTS) a]
    variable reply_timeout_ms [expr {$::env(REPLY_TIMEOUT_S) * 1000}]
    # The tests that are running. One may contain others.
    variable running {}
    variable failure_count 0

    # The settings that reach the server.
    variable shared_settings {notify-keyspace-events maxmemory-policy latency-monitor-threshold
        slowlog-log-slower-than slowlog-max-len}
    # Tests read these to build values of a certain size. They have the defaults of Redis.
    variable tunings
    array set tunings {
        client-query-buffer-limit 1073741824    proto-max-bulk-len 536870912
        hash-max-listpack-entries 512           hash-max-listpack-value 64
        hll-sparse-max-bytes 3000               hz 10
        list-compress-depth 0                   list-max-listpack-size -2
        loglevel notice                         lua-time-limit 5000
        set-max-intset-entries 512              set-max-listpack-entries 128
        set-max-listpack-value 64               stream-node-max-bytes 4096
        stream-node-max-entries 100             zset-max-listpack-entries 128
        zset-max-listpack-value 64
    }

    # A test is left out if it uses one of these: they need other servers, or a setting that must take effect.
    # See exceptions.toml: redis-tests-that-need-more.
    variable unsupported [join {
        {\m(migrate|replicaof|slaveof|attach_to_replication_stream)\M}
        {\m(shutdown|bgsave|bgrewriteaof|pfdebug|pfselftest|cve)\M}
        {\mdebug (?!reload|loadaof|set-active-expire)[a-z]}
        {config set (busy-reply|lua-time-limit|maxmemory |min-replicas|requirepass|tracking-table)}
    } |]
}

proc harness::record {verdict detail} {
    variable verdicts
    variable running
    set fields [list $verdict [lindex $running end] [string range $detail 0 500]]
    puts $verdicts [join [lmap field $fields {regsub -all {[^[:print:]]|[^\x00-\x7f]} $field " "}] \t]
    flush $verdicts
}

# The suite's own report cannot carry binary text, so it only hears of progress and of the end.
rename send_data_packet harness::report_to_suite
proc send_data_packet {channel kind text args} {
    switch -- $kind {
        ok {harness::record pass ""}
        err {
            incr harness::failure_count
            harness::record fail [regsub {^[^\n]*\n} $text ""]
        }
        done - exception {return [harness::report_to_suite $channel $kind $text {*}$args]}
    }
    harness::report_to_suite $channel testing ""
}

# Replaces a client's connection, which ends its wait and drops the replies that it has not read.
proc harness::renew_connection {client} {
    catch {close $::redis::fd($client)}
    set connection [socket {*}$::redis::addr($client)]
    chan configure $connection -translation binary
    chan puts -nonewline $connection "SELECT 9\r\n"
    chan flush $connection
    chan gets $connection
    set ::redis::fd($client) $connection
    set ::redis::testing_resp3($client) 0
}

proc harness::clean_up_after {body last_earlier_client} {
    set main [string map {::redis::redisHandle ""} [srv client]]
    set wants_resp3 [expr {$::redis::testing_resp3($main) && ![string match -nocase "*hello 2*" $body]}]
    foreach client [array names ::redis::fd] {
        if {$client == $main || $last_earlier_client < $client} {renew_connection $client}
    }
    r deferred 0
    r readraw 0
    r client unpause
    if {$wants_resp3} {r hello 3}
}

rename test harness_run_test
proc test {name body args} {
    if {[regexp -nocase $harness::unsupported [regsub -line -all {^\s*#.*$} $body ""]]} return
    set failures_before $harness::failure_count
    set last_earlier_client $::redis::id
    lappend harness::running $name
    if {[catch {uplevel 1 [list harness_run_test $name $body {*}$args]} error] == 1} {harness::record fail $error}
    set harness::running [lreplace $harness::running end end]
    if {$failures_before < $harness::failure_count && $::servers ne ""} {
        harness::clean_up_after $body $last_earlier_client
    }
}

proc harness::await_input {connection} {
    variable reply_timeout_ms
    if {0 < [chan pending input $connection] || ![chan configure $connection -blocking]} return
    chan event $connection readable {set harness::woken_by input}
    set timer [after $reply_timeout_ms {set harness::woken_by timer}]
    vwait ::harness::woken_by
    after cancel $timer
    chan event $connection readable ""
    if {$::harness::woken_by eq "timer"} {error "assertion:the server did not answer"}
}

rename ::redis::redis_safe_gets ::redis::gets_without_timeout
proc ::redis::redis_safe_gets {connection} {
    harness::await_input $connection
    gets_without_timeout $connection
}

rename ::redis::redis_safe_read ::redis::read_without_timeout
proc ::redis::redis_safe_read {connection length} {
    if {$length != 0} {harness::await_input $connection}
    read_without_timeout $connection $length
}

# Returns a list with the reply to a command that the server need not see, or an empty list.
proc harness::local_reply {command arguments} {
    variable shared_settings
    variable tunings
    if {$command eq "debug"} {return OK}
    if {$command ne "config"} return
    lassign $arguments verb written_name value
    set name [string map {ziplist listpack} [string tolower $written_name]]
    if {[string equal -nocase $verb get] && [info exists tunings($name)]} {
        return [list [list $written_name $tunings($name)]]
    }
    if {[string equal -nocase $verb set] && $name ni $shared_settings} {
        set tunings($name) $value
        return OK
    }
}

rename ::redis::__dispatch__ ::redis::dispatch_to_server
proc ::redis::__dispatch__ {client method args} {
    set command [string tolower $method]
    if {$command in {migrate replicaof shutdown slaveof}} {error "assertion:the harness does not send $method"}
    if {!$::redis::deferred($client)} {
        foreach reply [harness::local_reply $command $args] {return $reply}
    }
    tailcall dispatch_to_server $client $method {*}$args
}
