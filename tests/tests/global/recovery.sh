# Part of recovery.rs: loses every node, and restores a cluster from the manifests in global storage.

export DIR="$(mktemp -d)"
mkdir -m 700 "$DIR/tier"
cairnd dev --nodes 1 --storage-nodes 1 --dir "$DIR/old" \
    --set "global.url=file://$DIR/tier" --set global.backup_every=1s > "$DIR/log" &
dev=$!
until grep -qs ^ready "$DIR/log"; do sleep 0.1; done
until cairn global status | grep -q '^n1  *yes'; do sleep 0.2; done
cairn save app/state Cargo.lock --replicas 1 --ack global
cairn save app/notes README.md --replicas 1
until cairn -o json global status | grep -q '"waiting": 0'; do sleep 0.2; done
until ls "$DIR"/tier/*/backups/* > /dev/null 2>&1; do sleep 0.2; done

kill -9 "$(pid n1)" "$(pid s1)"
kill "$dev"
wait || true
rm -r "$DIR/old"
manifest="$(grep -l '"name":"app/state"' "$DIR"/tier/*/manifests/*/* | sort | tail -1)"
cp "${manifest/manifests/objects}" "$DIR/plain"
cmp "$DIR/plain" Cargo.lock

mkdir "$DIR/n1"
cat > "$DIR/n1/cairnd.toml" <<END
[node]
name = "n1"
dir = "$DIR/n1"
[global]
url = "file://$DIR/tier"
END
cairnd init --config "$DIR/n1/cairnd.toml"
cairnd start --config "$DIR/n1/cairnd.toml" 2> "$DIR/n1.log" &
until cairn global status 2> /dev/null | grep -q '^n1  *yes'; do sleep 0.2; done

cairn global backup "$DIR/metadata"
cairn global adopt --dry-run
cairn global adopt --yes
cairn cluster recovery

cairn load app/state --out "$DIR/state"
cmp "$DIR/state" Cargo.lock

mkdir "$DIR/s1"
cat > "$DIR/s1/cairnd.toml" <<END
[node]
name = "s1"
role = "storage"
dir = "$DIR/s1"
[listen]
rpc = "127.0.0.1:7430"
data = "127.0.0.1:7431"
http = "127.0.0.1:7432"
[global]
url = "file://$DIR/tier"
END
cairnd join --config "$DIR/s1/cairnd.toml" --seed 127.0.0.1:7420
cairnd start --config "$DIR/s1/cairnd.toml" 2> "$DIR/s1.log" &
until cairn node show s1 | grep -q 'state  *up'; do sleep 0.2; done
cairn cluster recovery --end --yes
until cairn cluster health > /dev/null; do sleep 0.2; done
cairn load app/notes --claim --out "$DIR/notes"
cmp "$DIR/notes" README.md
