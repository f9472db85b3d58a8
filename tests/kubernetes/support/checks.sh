# Assertions, waits and figures.

# Time after which a wait fails. It only ends a hung test, and covers the kubelet's longest back-off of 300 s.
WAIT_SECONDS=${CAIRN_TEST_WAIT:-420}

fail() { echo "$*" >&2; exit 1; }
quietly() { "$@" > /dev/null; }
not() { ! "$@"; }

# expect WHAT ACTUAL EXPECTED
expect() { [ "$2" = "$3" ] || fail "$1: expected '$3', found '$2'"; }

# await WHAT COMMAND...: repeats the command until it succeeds.
await() {
    local deadline=$((SECONDS + WAIT_SECONDS)) output
    until output=$("${@:2}" 2>&1); do
        [ "$SECONDS" -lt "$deadline" ] || fail "timed out waiting until $1: $output"
        sleep 1
    done
}

# eventually COMMAND...: prints the output of the first run that succeeds.
eventually() {
    local deadline=$((SECONDS + WAIT_SECONDS)) output
    until output=$("$@" 2> "$state/error"); do
        [ "$SECONDS" -lt "$deadline" ] || fail "keeps failing: $*: $(cat "$state/error")"
        sleep 1
    done
    echo "$output"
}

# Conditions on the output of a command: prints TEXT COMMAND..., matches PATTERN COMMAND..., exceeds NUMBER COMMAND...
prints() { local output; output=$("${@:2}") && echo "$output" && [ "$output" = "$1" ]; }
matches() { local output; output=$("${@:2}") && echo "$output" && [[ $output =~ $1 ]]; }
exceeds() { local output; output=$("${@:2}") && echo "$output" && [ "$output" -gt "$1" ]; }

# Times are microseconds since 1970. All hosts share the clock.
now() { echo "${EPOCHREALTIME/./}"; }
seconds() { echo "$(($1 / 1000000)).$(($1 / 100000 % 10)) s"; }
since() { seconds $(($(now) - $1)); }
figure() { echo "   $1: $2"; }
