# Functions for the scripts of walk.rs. They refer to the cluster of `cairnd dev --dir "$DIR" > "$DIR/log"`.
trap 'kill $(jobs -p) 2> /dev/null || true; wait' EXIT

pid() { awk -v node="$1" '$1 == node { print $4 }' "$DIR/log"; }
endpoint() { awk -v node="$1" '$1 == node { print $5 }' "$DIR/log"; }

# `upgrade NODE` restarts a node with the programs on PATH, as docs/operations.md describes.
upgrade() {
    until cairn node check "$1" --maintenance > /dev/null; do sleep 0.2; done
    kill "$(pid "$1")"
    while kill -0 "$(pid "$1")" 2> /dev/null; do sleep 0.1; done
    cairnd start --config "$DIR/$1/cairnd.toml" 2> "$DIR/$1.log" &
    until cairn --endpoint "$(endpoint "$1")" --timeout 5s cluster health > /dev/null 2>&1; do sleep 0.2; done
}
