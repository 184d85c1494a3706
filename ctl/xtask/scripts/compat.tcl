# Runs one group of Redis's tests in external mode: tclsh compat.tcl EXCEPTIONS PORT GROUP.
# The working directory is Redis's source tree. The `compat` script calls this file.
#
# Prints one tab-separated line per test: the result (passed, failed or excepted), the test name, and the
# error or reason.

namespace eval compat {
    # For each kind of exception, a list of alternating patterns and reasons.
    variable rules {tag {} needs {} ignore {} skip {} fails {}}
    # The reason of the `needs` rule that stopped the current test, or the empty string.
    variable stopped {}
    # The RESP version that the suite last selected outside of a test.
    variable protocol 2
}

proc compat::read_rules {path} {
    variable rules
    set file [open $path]
    foreach line [split [read $file] \n] {
        if {$line eq {} || [string match #* $line]} continue
        if {[regexp {^Reason: (.+)} $line -> reason]} continue
        if {![regexp {^ +(\w+) +(.+)} $line -> kind pattern] || ![dict exists $rules $kind]} {
            error "$path: this line is neither a reason nor a rule: $line"
        }
        dict lappend rules $kind $pattern $reason
    }
    close $file
}

# Returns the reason of the first rule of this kind that matches the text, or the empty string.
proc compat::reason {kind text} {
    variable rules
    foreach {pattern reason} [dict get $rules $kind] {
        if {[string match -nocase $pattern $text]} {return $reason}
    }
    return {}
}

proc compat::print {result name {detail {}}} {
    puts "$result\t$name\t[string range [regsub -all {[^ -~]+} $detail { }] 0 300]"
    flush stdout
}

proc compat::report_failure {message} {
    variable stopped
    variable protocol
    set name [regsub { in tests/\S+$} $::cur_test {}]
    set reason [reason fails $name]
    if {$name eq {}} {
        print failed {code between the tests} $message
    } elseif {$stopped ne {}} {
        print excepted $name $stopped
    } elseif {$reason ne {}} {
        print excepted $name $reason
    } else {
        print failed $name [string map [list $::cur_test {}] $message]
    }
    # The test may have left its connection in a transaction, in RESP3, or with unread replies.
    reconnect
    r hello $protocol
}

# Receives the events that the suite would send to its own coordinator process.
proc compat::report {channel event text args} {
    variable stopped
    switch $event {
        testing {set stopped {}}
        ok {
            if {$stopped eq {}} {print passed $text} else {print excepted $text $stopped}
        }
        err {report_failure $text}
        skip {print excepted $text [reason skip $text]}
        ignore {print excepted $text}
    }
}

# Applies the `ignore` and `needs` rules to a command before the suite's client sends it.
proc compat::send {client args} {
    variable stopped
    variable protocol
    set command [join [lmap word [lrange $args 0 9] {string range $word 0 40}]]
    if {$::cur_test eq {}} {regexp -nocase {^hello (\d)$} $command -> protocol}
    if {[reason ignore $command] ne {}} {return OK}
    set reason [reason needs $command]
    if {$reason ne {}} {
        set stopped $reason
        error "assertion:$reason"
    }
    tailcall ::redis::unfiltered $client {*}$args
}

lassign $argv exceptions port group
compat::read_rules $exceptions
set argv [list --host 127.0.0.1 --port $port --durable --ignore-encoding --ignore-digest --no-latency]
foreach {tag reason} [dict get $compat::rules tag] {
    lappend argv --tags -$tag
}

# Load the suite without its last statement, which would start the coordinator process.
set file [open tests/test_helper.tcl]
set helper [read $file]
close $file
eval [string range $helper 0 [string last "\nif \{\$::client\}" $helper]]

set ::test_server_fd {}
interp alias {} send_data_packet {} compat::report
rename ::redis::__dispatch__ ::redis::unfiltered
interp alias {} ::redis::__dispatch__ {} compat::send
rename test unfiltered_test
proc test {name args} {
    if {[compat::reason skip $name] eq {}} {tailcall unfiltered_test $name {*}$args}
    send_data_packet {} skip $name
}
# These groups request dedicated servers, but their first blocks work with any server. Run that many
# blocks, and let the suite skip the rest.
set shared_blocks [switch $group {pubsubshard {expr 1} type/hash-field-expire {expr 2} default {expr 0}}]
# Most tests in this group disable active expiration of fields, but few depend on it.
if {$group eq {type/hash-field-expire}} {
    dict lappend compat::rules ignore {debug set-active-expire *} {there is no DEBUG}
}
rename start_server unfiltered_start_server
proc start_server {options args} {
    if {[incr ::shared_blocks -1] >= 0} {set options [string map {external:skip {} needs:debug {}} $options]}
    tailcall unfiltered_start_server $options {*}$args
}
execute_test_file unit/$group
