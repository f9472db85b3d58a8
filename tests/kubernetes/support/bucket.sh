# An S3 server in the lab's network. Its directory, `$bucket`, outlives the cluster.

BUCKET_HOST=10.76.0.1
BUCKET_URL="s3://lab/prod?endpoint=http://$BUCKET_HOST:8333&allow_http=true&region=lab"

create_bucket() {
    . "$root/tests/need.sh"
    want weed seaweedfs
    need curl curl
    bucket=$(mktemp -d -p "$dir")
    "$programs/cairn" global key > "$bucket/key" 2> /dev/null
    jq -n '{identities: [{name: "lab", credentials: [{accessKey: "lab", secretKey: "dummy"}], actions: ["Read", "Write", "List"]}]}' \
        > "$bucket/s3.json"
}

start_bucket() {
    lab client env -i -C "$bucket" HOME="$bucket" WEED_MASTER_VOLUME_GROWTH_COPY_1=1 sh -c 'echo $$ > pid; exec "$@"' - \
        "$(command -v weed)" -logtostderr server -dir=. -ip=$BUCKET_HOST -ip.bind=$BUCKET_HOST -master.telemetry=false \
        -master.peers=none -master.volumeSizeLimitMB=1024 -volume.minFreeSpace=0 -s3 -s3.config=s3.json -s3.port.iceberg=0 \
        -filer.localSocket=filer.sock -s3.localSocket=s3.sock &>> "$bucket/log" &
    bucket_job=$!
    # A file in its directory creates the bucket.
    await "the bucket exists" lab client curl -fsS --noproxy '*' -X PUT --data . "http://$BUCKET_HOST:8888/buckets/lab/ready"
}

stop_bucket() {
    [ -n "${bucket_job:-}" ] || return 0
    kill -KILL "$(cat "$bucket/pid")"
    wait "$bucket_job" || true
    bucket_job=
}

install_with_bucket() {
    quietly kubectl create namespace $SYSTEM
    quietly kubectl create secret generic bucket --namespace $SYSTEM --from-file "CAIRN_GLOBAL_KEY=$bucket/key" \
        --from-literal AWS_ACCESS_KEY_ID=lab --from-literal AWS_SECRET_ACCESS_KEY=dummy
    helm_install --values - <<END
config: {global: {url: "$BUCKET_URL", layout: history}}
envFrom: [{secretRef: {name: bucket}}]
END
    await_chart
    live_past
}

stored_history() { kubectl exec --namespace $SYSTEM daemonset/cairn -c cairnd -- cairn -o json history "$1" --from "$BUCKET_URL"; }
history_or_error() { stored_history "$1" 2>&1 || true; }

# Prints the newest version of a name in the bucket.
uploaded() { stored_history "$1" | jq '[.versions[].version] | max'; }

# Waits until the bucket has all earlier writes to a busy volume.
await_upload() {
    local name
    name=$(name_of "$1")
    await_save "$1"
    await "the bucket has $1" exceeds $(($(segment "$name" .head) - 1)) uploaded "$name"
}
