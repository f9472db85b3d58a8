#!/usr/bin/env bash
# Applies each planted bug in sim/plants to a copy of the tree and counts the seeds in which the simulation catches
# it.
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
# The first batches are small because most bugs are caught within a few seeds.
batches=(10 40 150 300)

. "$root/tests/need.sh"
need cc gcc
need patch patch

place=$root/target/plants
tree=$place/tree
# Consecutive builds differ by only a few lines, so build incrementally.
export CARGO_TARGET_DIR=$place/build CARGO_PROFILE_DEV_DEBUG=false CARGO_INCREMENTAL=1
rm -rf "$tree"
mkdir -p "$tree"
(cd "$root" && tar -c --exclude=tests/corpus .cargo Cargo.toml Cargo.lock ./*.toml store node client sim tests deploy) |
    tar -x -m -C "$tree"

build() {
    (cd "$tree" && cargo build -q --locked --profile test -p cairn-sim) 2>"$place/build.log" || { cat "$place/build.log" >&2; exit 2; }
}

# Prints the failure line of each seed in a batch that fails with the bug and passes without it.
caught_in() {
    "$CARGO_TARGET_DIR/debug/cairn-sim" run --seeds "$1" "${story[@]}" 2>&1 | grep '^FAIL' | grep -v 'timed out after' |
        while read -r line; do
            seed=$(grep -oE 'seed [0-9]+' <<<"$line" | head -n1 | cut -d' ' -f2)
            if "$place/sound" replay "$seed" "${story[@]}" >/dev/null 2>&1; then echo "$line"; fi
        done || true
}

# Prints the number of seeds that caught the bug, the number of seeds run, and the first failure.
play() {
    local from=1 batch=0 caught=
    while [[ -z $caught ]] && ((from <= seeds)); do
        local to=$((from + ${batches[batch]:-500}))
        ((to <= seeds + 1)) || to=$((seeds + 1))
        caught=$(caught_in "$from..$to")
        from=$to
        batch=$((batch + 1))
    done
    printf '%s of %s  %.150s\n' "$(grep -c . <<<"$caught" || true)" "$((from - 1))" "$(head -n1 <<<"$caught")"
    [[ -n $caught ]]
}

build
cp "$CARGO_TARGET_DIR/debug/cairn-sim" "$place/sound"
if (($# == 0)); then
    names=("$root"/sim/plants/*.patch)
    names=("${names[@]##*/}")
    set -- "${names[@]%.patch}"
fi
missed=0
for name; do
    patch=$root/sim/plants/$name.patch
    [[ -f $patch ]] || { echo "unknown planted bug: $name" >&2; exit 2; }
    story=()
    scenario=$(sed -n 's/^Scenario: //p' "$patch")
    [[ -z $scenario ]] || story=(--scenario "$scenario")
    patch -s -p1 -d "$tree" <"$patch" || exit 2
    build
    printf '%-45s %-6s ' "$name" "$(head -n1 "$patch" | cut -d: -f1)"
    play || missed=$((missed + 1))
    # Revert the patch, so that the next build contains only the next bug.
    patch -s -R -p1 -d "$tree" <"$patch"
done
if ((missed > 0)); then
    echo "$missed planted bugs were not caught in $seeds seeds" >&2
    exit 1
fi
