# Precedes the script of each server. That script starts the server in the working directory, on ten loopback ports
# from PORT, and creates BUCKET for the credentials KEY and SECRET.
set -eu

# `retry COMMAND…` repeats a command until it succeeds, at most 300 times.
retry() {
    for _ in {1..300}; do
        "$@" && return
        sleep 0.2
    done
    return 1
}

# `put QUERY ARGUMENT…` sends a signed PUT request for the bucket, with further arguments for curl.
put() {
    curl --disable --silent --show-error --fail-with-body --noproxy '*' --request PUT "${@:2}" \
        --aws-sigv4 aws:amz:us-east-1:s3 --user "$KEY:$SECRET" --header 'x-amz-content-sha256: UNSIGNED-PAYLOAD' \
        "http://127.0.0.1:$PORT/$BUCKET$1"
}

create_bucket() { retry put '' "$@"; }
