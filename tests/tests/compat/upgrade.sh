# Part of upgrade.rs. OLD holds the programs of a release.
DIR=$(mktemp -d)
STATES=$(mktemp -d)
export CAIRN_GLOBAL_URL="file://$(mktemp -d)"
"$OLD/cairnd" dev --nodes 3 --storage-nodes 2 --base-port "$BASE_PORT" --dir "$DIR" --set "global.url=$CAIRN_GLOBAL_URL" > "$DIR/log" &
until grep -qs ^ready "$DIR/log"; do sleep 0.1; done
export CAIRN_ENDPOINTS="$(endpoint n1),$(endpoint n2),$(endpoint n3)"

# save PROGRAM NODE NAME VERSION [FLAG...]: saves new bytes, and keeps them for the comparison at the end.
save() {
    head -c 50000 /dev/urandom > "$STATES/$3.$4"
    "$1" --endpoint "$(endpoint "$2")" save "$3" "$STATES/$3.$4" --keep 1024 "${@:5}" > /dev/null
}
# work PROGRAM NODE NAME: saves until the upgrade is over. A failed save ends it with an error.
work() {
    for version in $(seq 1000); do
        save "$1" "$2" "$3" "$version" --replicas 1
        [ ! -e "$DIR/over" ] || return 0
        sleep 0.3
    done
}

until "$OLD/cairn" -o json global status | grep -q '"reached": *true'; do sleep 0.1; done
save "$OLD/cairn" n1 archived 1 --ack global --archive always
save "$OLD/cairn" n2 pinned 1
"$OLD/cairn" pin pinned --version 1
save "$OLD/cairn" n2 pinned 2
save "$OLD/cairn" n3 leased 1
"$OLD/cairn" --endpoint "$(endpoint n3)" claim leased --lease 1h
"$OLD/cairn" node drain s2 --yes

work "$OLD/cairn" n1 old-client &
old_client=$!
work cairn n2 new-client &
new_client=$!
for node in s2 n2 n1 s1 n3; do upgrade "$node"; done
cairn cluster upgrade --now
touch "$DIR/over"
wait "$old_client"
wait "$new_client"

for state in "$STATES"/*; do
    name=${state##*/}
    cairn load "${name%.*}" --version "${name##*.}" --out - 2> /dev/null | cmp - "$state"
done
cairn load archived --from global --out - | cmp - "$STATES/archived.1"
cairn -o json history pinned | grep '"pinned": *true' > /dev/null
cairn -o json show leased | grep '"remaining_ms"' > /dev/null
cairn node ls --state draining | grep s2
echo "every version loads"
