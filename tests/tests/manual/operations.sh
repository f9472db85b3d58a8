# Part of operations.rs: the runbooks of docs/operations.md, on a local cluster.

export DIR="$(mktemp -d)"
cairnd dev --nodes 3 --storage-nodes 2 --dir "$DIR" > "$DIR/log" &
until grep -qs ^ready "$DIR/log"; do sleep 0.1; done
export CAIRN_ENDPOINTS=127.0.0.1:7420,127.0.0.1:7426,127.0.0.1:7423
cairn save app/state Cargo.lock

# Add a node
mkdir "$DIR/s3"
cat > "$DIR/s3/cairnd.toml" <<END
[node]
name = "s3"
role = "storage"
zone = "z6"
dir = "$DIR/s3"
[listen]
rpc = "127.0.0.1:7440"
data = "127.0.0.1:7441"
http = "127.0.0.1:7442"
END
cairnd join --config "$DIR/s3/cairnd.toml" --seed 127.0.0.1:7420
cairnd start --config "$DIR/s3/cairnd.toml" 2> "$DIR/s3.log" &
s3=$!
until cairn node show s3 | grep -q 'state  *up'; do sleep 0.2; done

# Stop a node for maintenance
until cairn node check n2 --maintenance; do sleep 1; done
kill "$(pid n2)"
while kill -0 "$(pid n2)" 2> /dev/null; do sleep 0.1; done
cairnd start --config "$DIR/n2/cairnd.toml" 2> "$DIR/n2.log" &
n2=$!
until cairn node show n2 | grep -q 'state  *up'; do sleep 0.2; done

# Upgrade node by node
for node in n3 s1; do upgrade "$node"; done
cairn cluster health
cairn cluster upgrade

# Drain and remove a node
cairn node drain s3 --dry-run
cairn node drain s3 --yes
cairn node remove s3 --yes

while kill -0 "$s3" 2> /dev/null; do sleep 0.1; done
find "$DIR/s3" -mindepth 1 ! -name cairnd.toml -delete
cairnd join --config "$DIR/s3/cairnd.toml" --seed 127.0.0.1:7420

# Replace a dead node
kill -9 "$n2"
until cairn node show n2 | grep -q 'state  *down'; do sleep 0.2; done
cairn node remove n2 --dry-run
cairn node remove n2 --yes

# Recover from a lost quorum
kill -9 "$(pid n1)" "$(pid n3)" $(jobs -p) 2> /dev/null || true
wait || true
find "$DIR/n3" -mindepth 1 ! -name cairnd.toml -delete
cairn cluster recover --config "$DIR/n1/cairnd.toml" --dry-run
cairn cluster recover --config "$DIR/s1/cairnd.toml" --dry-run
cairn cluster recover --config "$DIR/n1/cairnd.toml" --yes

cairnd start --config "$DIR/n1/cairnd.toml" 2> "$DIR/n1.log" &
until cairn cluster status > /dev/null 2>&1; do sleep 0.2; done
cairn meta restore "$DIR"/n1/former/*/metadata --yes

for node in s1 s2; do
    cairnd join --config "$DIR/$node/cairnd.toml" --seed 127.0.0.1:7420 --adopt
    cairnd start --config "$DIR/$node/cairnd.toml" 2> "$DIR/$node.log" &
done
cairnd join --config "$DIR/n3/cairnd.toml" --seed 127.0.0.1:7420
cairnd start --config "$DIR/n3/cairnd.toml" 2> "$DIR/n3.log" &
until cairn -o json cluster recovery | grep -q '"versions_missing": 0'; do sleep 0.2; done
cairn cluster recovery

cairn cluster recovery --end --yes
until cairn cluster health > /dev/null; do sleep 0.2; done
cairn load app/state --claim --out "$DIR/state"
cmp "$DIR/state" Cargo.lock

# Back up and restore the metadata
cairn meta backup "$DIR/metadata"
cairn meta inspect "$DIR/metadata"

kill -9 $(jobs -p)
wait || true
cairnd init --config "$DIR/n1/cairnd.toml" --adopt
cairnd start --config "$DIR/n1/cairnd.toml" 2> "$DIR/n1.log" &
until cairn cluster status > /dev/null 2>&1; do sleep 0.2; done
cairn meta restore "$DIR/metadata" --dry-run
cairn meta restore "$DIR/metadata" --yes
until cairn -o json cluster recovery | grep -q '"versions_missing": 0'; do sleep 0.2; done
cairn cluster recovery --end --yes
cairn load app/state --out "$DIR/state" --force
cmp "$DIR/state" Cargo.lock

# Change all addresses
kill -9 $(jobs -p)
wait || true
export DIR="$(mktemp -d)"
cairnd dev --nodes 3 --storage-nodes 0 --dir "$DIR" > "$DIR/log" &
until grep -qs ^ready "$DIR/log"; do sleep 0.1; done
cairn save app/state Cargo.lock
kill $(jobs -p)
wait || true
sed -i 's/127\.0\.0\.1/127.0.0.2/' "$DIR"/n?/cairnd.toml

for node in n1 n2 n3; do
    cairnd start --config "$DIR/$node/cairnd.toml" \
        --peer 127.0.0.2:7420 --peer 127.0.0.2:7423 --peer 127.0.0.2:7426 2> "$DIR/$node.log" &
done
export CAIRN_ENDPOINTS=127.0.0.2:7420,127.0.0.2:7423,127.0.0.2:7426
until [ "$(cairn node ls 2> /dev/null | grep -c 127.0.0.2:)" = 3 ]; do sleep 0.2; done
cairn node ls
cairn load app/state --out "$DIR/state"
cmp "$DIR/state" Cargo.lock
