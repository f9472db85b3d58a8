#!/usr/bin/env bash
# Installs and uses the checked-out commit in each way that cargo offers, from its git URL and outside the checkout,
# where .cargo/config.toml does not apply. It builds four times, without optimisation, so it is not part of .ci/run.
set -euo pipefail

url=file://$(git -C "$(dirname "$0")" rev-parse --show-toplevel)
commit=$(git -C "$(dirname "$0")" rev-parse HEAD)
work=$(mktemp -d)
trap 'kill $(jobs -p) 2> /dev/null || true; wait; rm -rf "$work"' EXIT
cd "$work"
export CARGO_TARGET_DIR=${CARGO_TARGET_DIR:-$work/target} CARGO_INCREMENTAL=0
# Cargo takes the sources in its own cache as immutable, and would install the build of another commit.
rm -rf "$CARGO_TARGET_DIR"/debug/.fingerprint/cairn-*

step() { printf '\n== %s (after %s s)\n' "$*" "$SECONDS"; }

# `manual_block LANGUAGE` prints the code in that language from docs/rust.md.
manual_block() {
    sed -n "/^\`\`\`$1/,/^\`\`\`\$/{/^\`\`\`/!p}" clone/docs/rust.md
}

for locked in --locked ""; do
    step "cargo install --git URL $locked cairn-node cairn-client"
    rm -rf installed
    PATH=$PATH:$work/installed/bin cargo install --debug --root "$work/installed" --git "$url" --rev "$commit" $locked \
        cairn-node cairn-client 2> log || { cat log; exit 1; }
    if grep -A 8 ^warning log; then exit 1; fi
    [ "$(ls installed/bin)" = $'cairn\ncairnd' ]
    installed/bin/cairnd -o json demo | grep '"identical": *true'
done

step "cargo package"
git clone --quiet "$url" clone
git -C clone checkout --quiet "$commit"
# It also builds each archive.
(cd clone && cargo package --quiet --locked)
ls "$CARGO_TARGET_DIR"/package/cairn-{store,client,node}-*.crate

step "the manual's program, with cairn-client as a git dependency"
cargo new --quiet --vcs none program
sed -i '/^\[dependencies\]/d' program/Cargo.toml
manual_block toml | sed "s|\"URL\"|\"$url\", rev = \"$commit\"|" >> program/Cargo.toml
manual_block rust > program/src/main.rs
cd program
cargo build --quiet
../installed/bin/cairnd dev --dir ../cluster --base-port 0 > ../log &
until grep -qs ^ready ../log; do
    kill -0 $!
    sleep 0.1
done
echo state > state.db
CAIRN_ENDPOINTS=$(sed -n 's/.*"endpoint": *"\([^"]*\)".*/\1/p' ../cluster/cluster.json | sed -n 1p) cargo run --quiet |
    grep 'restored version 1 in epoch 2'

step "passed"
