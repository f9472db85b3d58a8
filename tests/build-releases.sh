#!/usr/bin/env bash
# Builds the programs of earlier releases from this repository's history, for the tests of upgrades.
#
#   tests/build-releases.sh DIR [VERSION…]    # by default all; those that DIR has are kept
#   export CAIRN_RELEASED=DIR
set -euo pipefail

declare -A commits=([0.1.0]=693bb4c [0.2.0]=7556ba82 [0.3.0]=dcadb006 [0.4.0]=f2ed6c9e)

fail() { echo "$1" >&2; exit 2; }

[[ ${1:--} != -* ]] || fail "usage: $0 DIR [VERSION…]"
released=$(realpath -m "$1")
shift
[ $# -gt 0 ] || set -- "${!commits[@]}"
cd "$(dirname "$0")/.."
for version in "$@"; do
    [ -n "${commits[$version]:-}" ] || fail "unknown release $version; choose from ${!commits[*]}"
    git cat-file -e "${commits[$version]}" 2> /dev/null || fail "this clone lacks $version; run: git fetch --unshallow"
done

work=$(mktemp -d)
trap 'rm -rf "$work"' EXIT
# Fast enough for the tests, and quicker to build than a release.
export CARGO_TARGET_DIR=$work/target CARGO_PROFILE_RELEASE_{OPT_LEVEL=1,DEBUG=false,LTO=off,CODEGEN_UNITS=1}
for version in "$@"; do
    [[ ! -x $released/$version/cairn || ! -x $released/$version/cairnd ]] || continue
    mkdir "$work/$version"
    git archive "${commits[$version]}" | tar -x -m -C "$work/$version"
    (cd "$work/$version" && cargo build --release --locked -p cairn-node -p cairn-client --bins)
    install -D -t "$released/$version" "$CARGO_TARGET_DIR"/release/{cairn,cairnd}
done
printf 'export CAIRN_RELEASED=%q\n' "$released"
