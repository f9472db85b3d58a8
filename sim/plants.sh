#!/usr/bin/env bash
# Applies each planted bug in sim/plants to a copy of the tree, and prints the first seed that catches it.
#
#   sim/plants.sh              # all of them
#   sim/plants.sh a-watch-with-a-gap refusals-are-not-remembered
#
# Each bug runs until it is caught, for at most SEEDS (2000) seeds. The runs are random, unless the patch names a
# scenario in a `Scenario: …` line. A seed counts if it fails with the bug and passes without it. Exits with 1 if a
# bug is not caught, and with 2 if a patch does not apply or does not build.
set -euo pipefail
root=$(cd "$(dirname "$0")/.." && pwd)
seeds=${SEEDS:-2000}
# Time-out of one run, which shares the processors with all other searches.
run_max=30m

. "$root/tests/need.sh"
need cc gcc
need patch patch

patch_of() { echo "$root/sim/plants/$1.patch"; }

if (($# == 0)); then
    # Sorted by the patched file, so that consecutive builds change the same crate.
    mapfile -t names < <(for patch in "$root"/sim/plants/*.patch; do
        echo "$(grep -m1 '^+++' "$patch") $(basename "$patch" .patch)"
    done | sort | sed 's/.* //')
    set -- "${names[@]}"
fi
for name; do
    [[ -f $(patch_of "$name") ]] || { echo "unknown planted bug: $name" >&2; exit 2; }
done

place=$root/target/plants
tree=$place/tree
programs=$place/programs
# Consecutive builds differ by only a few lines, so build incrementally.
export CARGO_TARGET_DIR=$place/build CARGO_INCREMENTAL=1
rm -rf "$tree" "$programs"
mkdir -p "$tree" "$programs"
(cd "$root" && tar -c --exclude=tests/corpus .cargo Cargo.toml Cargo.lock ./*.toml store node client sim tests deploy) |
    tar -x -m -C "$tree"

# Builds the simulator of the tree as the program NAME.
build() {
    (cd "$tree" && cargo build -q --locked --profile test -p cairn-sim) 2> "$place/build.log" ||
        { cat "$place/build.log" >&2; exit 2; }
    cp "$CARGO_TARGET_DIR/debug/cairn-sim" "$programs/$1"
}

# Runs the program NAME with a seed and a scenario, which may be empty. The builds have priority.
replay() { nice -n 10 timeout --foreground "$run_max" "$programs/$1" replay "$2" ${3:+--scenario "$3"} 2>&1; }

# Succeeds if a seed and a scenario pass without a bug. Most bugs ask about the same few seeds.
passes_unchanged() {
    local passed=$programs/passed-$1-$2
    [[ -e $passed ]] || { replay unchanged "$1" "$2" > /dev/null && touch "$passed"; }
}

# Runs seeds until one catches the bug NAME, and prints the result.
search() {
    local rule scenario seed output code
    rule=$(head -n1 "$(patch_of "$1")" | cut -d: -f1)
    scenario=$(sed -n 's/^Scenario: //p' "$(patch_of "$1")")
    for ((seed = 1; seed <= seeds; seed++)); do
        output=$(replay "$1" "$seed" "$scenario") && continue || code=$?
        # 1 is a violation and 101 a panic. A run that hangs or is killed proves nothing.
        if ((code != 1 && code != 101)); then
            printf '%-45s %-6s seed %-4s not caught: the run ended with code %s\n' "$1" "$rule" "$seed" "$code"
            return 1
        elif passes_unchanged "$seed" "$scenario"; then
            output=$(grep -m1 -A1 -E '^FAIL|panicked' <<< "$output" | sed 's/^FAIL[^:]*: //' | tr '\n' ' ' || true)
            printf '%-45s %-6s seed %-4s %.170s\n' "$1" "$rule" "$seed" "$output"
            return
        fi
    done
    printf '%-45s %-6s not caught\n' "$1" "$rule"
    return 1
}

# A build uses about one processor, so the searches run beside the following builds. Each has its own process group.
set -m
trap 'for search in $(jobs -pr); do kill -- "-$search" 2> /dev/null || true; done' EXIT
searches=()
build unchanged
for name; do
    patch -s -p1 -d "$tree" < "$(patch_of "$name")" || exit 2
    build "$name"
    patch -s -R -p1 -d "$tree" < "$(patch_of "$name")"
    search "$name" &
    searches+=($!)
done

missed=0
for search in "${searches[@]}"; do
    wait "$search" || missed=$((missed + 1))
done
if ((missed > 0)); then
    echo "$missed planted bugs were not caught" >&2
    exit 1
fi
