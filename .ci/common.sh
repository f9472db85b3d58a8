# The build and the steps of .ci/run and .ci/long. Source it in the root of the checkout.
# shellcheck shell=bash

. tests/need.sh
need cc gcc
need jq jq

metadata=$(cargo metadata --format-version 1 --no-deps --locked)
# An absolute path, because tests run Cargo in other directories.
CARGO_TARGET_DIR=$(jq -r .target_directory <<< "$metadata")
# Everything is built once, and one unit for each crate is then the least work.
export CARGO_TARGET_DIR CARGO_INCREMENTAL=0 CARGO_PROFILE_OPTIMISED_CODEGEN_UNITS=1
programs=$CARGO_TARGET_DIR/optimised
# The flags for the test binaries that `cargo test-all` leaves out.
mapfile -t slow < <(jq -r '.packages[].targets[] | select(.kind == ["test"] and (.test | not)) | "--test=" + .name' <<< "$metadata")

# `slow_tests ARGUMENT…` runs those binaries with these arguments.
slow_tests() { cargo test-all --locked --no-fail-fast "${slow[@]}" -- "$@"; }

# Prepares for `start`, `finish` and `step`, and prints their summary at the exit.
begin_steps() {
    work=$(mktemp -d)
    chmod 755 "$work"
    mkdir "$work/logs"
    declare -gA running=()
    rows=() failed=()
    trap end_steps EXIT
}

# `start NAME COMMAND…` runs a command beside the following steps.
start() {
    : > "$work/logs/$1"
    # With job control, the command gets a process group of its own, and does not ignore SIGINT.
    set -m
    ("${@:2}") < /dev/null >> "$work/logs/$1" 2>&1 &
    set +m
    running[$1]=$!
}

# `finish NAME` shows the output of that command until it ends. Exit 77 means that this machine cannot run it.
finish() {
    local began=$SECONDS cpu code=0 result=ok
    cpu=$(cpu_seconds)
    printf '\n== %s (after %s s)\n' "$1" "$SECONDS"
    tail --lines +1 --follow --sleep-interval 0.1 --pid "${running[$1]}" "$work/logs/$1"
    wait "${running[$1]}" || code=$?
    unset "running[$1]"
    case $code in
        0) ;;
        77) result=skipped; echo "SKIPPED: the rest of $1" >> "$work/logs/$1" ;;
        *) result=FAILED; failed+=("$1") ;;
    esac
    rows+=("$(printf '%-20s %5s s %5s s of CPU  %s' "$1" $((SECONDS - began)) $(($(cpu_seconds) - cpu)) "$result")")
    echo "${rows[-1]}"
}

# `step NAME COMMAND…` records a failure instead of returning it: as a condition, the command would lose `set -e`.
step() {
    start "$@"
    finish "$1"
}

exit_if_failed() { [ ${#failed[@]} = 0 ] || exit 1; }

# Prints the CPU time of the whole machine. That of the children would miss every node whose parent a test kills.
cpu_seconds() {
    awk -v ticks="$(getconf CLK_TCK)" '$1 == "cpu" { print int(($2 + $3 + $4 + $7 + $8) / ticks) }' /proc/stat
}

skips() { grep --recursive --text --no-filename --only-matching 'SKIPPED[: ].*' "$work/logs" | sort --unique || true; }

end_steps() {
    local name
    for name in "${!running[@]}"; do
        kill -- "-${running[$name]}" 2> /dev/null || true
        rows+=("$name did not finish")
    done
    wait
    printf '\n== summary (after %s s)\n' "$SECONDS"
    printf '%s\n' "${rows[@]}"
    skips | grep . || echo "No test reported a skip."
    [ -z "${not_run:-}" ] || echo "Not run: .ci/long $not_run"
    rm -rf "$work"
}
