# PostgreSQL through the loss of its host and through maintenance. The database `cuts` has the default parameters, and
# `sync` has `sync: "true"`. Both run on one host, so that each fault hits both.

read -ra DATABASES <<< "${CAIRN_TEST_DATABASES:-cuts sync}"

start_postgres() { sed "s/NAME/$1/g" "$here/support/postgres.yaml" | apply; }

use_postgres() {
    need_chart
    start_databases
}

# Sets `host` to that of the databases. They are kept from the previous case, if it was one of these.
start_databases() {
    local database
    namespace=$(kubectl get namespaces --selector "test=postgres-$LEASE_SECONDS" --field-selector status.phase=Active \
        -o 'jsonpath={.items[*].metadata.name}')
    [ -n "$namespace" ] || new_namespace "postgres-$LEASE_SECONDS"
    class cuts "lease: ${LEASE_SECONDS}s"
    class sync "lease: ${LEASE_SECONDS}s, sync: 'true'"
    host=$(host_of "${DATABASES[0]}-0" 2> /dev/null || echo 1)
    via=$(next_host "$host")
    schedule_only_on "$host"
    for database in "${DATABASES[@]}"; do start_postgres "$database"; done
    trap stop_clients EXIT
    for database in "${DATABASES[@]}"; do
        [ "$(eventually host_of "$database-0")" = "$host" ] || move_app "$database" "$host"
        start_clients "$database"
    done
    for database in "${DATABASES[@]}"; do await_rows "$database"; done
    schedule_anywhere
}

# Sets `saved` to a time before which even `cuts` must keep its rows.
await_cut() {
    saved=$(now)
    if [[ ${DATABASES[*]} == *cuts* ]]; then await_save data-cuts-0; fi
}

# await_successors TIME-OF-THE-FAULT
await_successors() {
    local database
    for database in "${DATABASES[@]}"; do
        await "a new instance of $database takes writes" first_row_since "$database" "$1"
        figure "$database: resumes after" "$(seconds $(($(first_row_since "$database" "$1") - $1)))"
    done
}

# check_databases [TIME]: `cuts` may have lost the rows after that time.
check_databases() {
    local database
    for database in "${DATABASES[@]}"; do
        if [ "$database" = cuts ]; then check_rows cuts "$@"; else check_rows "$database"; fi
    done
}

case_postgres_drain() {
    local began
    use_postgres
    schedule_only_on "$via"
    began=$(now)
    drain "$host"
    await_successors "$began"
    check_databases
}

case_postgres_kill() {
    local began
    use_postgres
    await_cut
    began=$(now)
    lab kill-node "$host"
    await_successors "$began"
    check_databases "$saved"
}

case_postgres_partition() {
    local began database uid uids=()
    use_postgres
    await_cut
    for database in "${DATABASES[@]}"; do uids+=("$(uid_of "$database-0")"); done
    for uid in "${uids[@]}"; do runs "$host" "$uid" postgres; done
    began=$(now)
    lab cut-node "$host"
    await_successors "$began"
    for uid in "${uids[@]}"; do not runs "$host" "$uid" postgres; done
    check_databases "$saved"
}

# The old host returns with its stale files, and the databases return to it.
case_postgres_partition_heals() {
    local database
    case_postgres_partition
    lab heal-node "$host"
    await_chart
    for database in "${DATABASES[@]}"; do move_app "$database" "$host"; done
    check_databases "$saved"
}

# Prints the number of Cairn's ready pods at each change, until the rollout after this generation is complete.
watch_rollout() {
    local generation updated ready
    while read -r generation updated ready; do
        echo "$ready"
        if [ "$generation" -gt "$1" ] && [ "$updated $ready" = "3 3" ]; then break; fi
    done < <(exec kubectl get daemonset cairn --namespace $SYSTEM --watch --no-headers --request-timeout "${WAIT_SECONDS}s" \
        -o custom-columns=:.status.observedGeneration,:.status.updatedNumberScheduled,:.status.numberReady)
    kill $!
}

case_postgres_upgrade() {
    local image began
    use_postgres
    image=$(other_image)
    watch_rollout "$(namespace=$SYSTEM field daemonset/cairn .metadata.generation)" > "$state/ready" &
    began=$(now)
    helm_upgrade --set "image=$image"
    figure "the upgrade takes" "$(since "$began")"
    wait $!
    expect "fewest ready pods of Cairn" "$(sort -n "$state/ready" | sed -n 1p)" 2
    await_cut
    check_databases
    if [[ ${DATABASES[*]} == *cuts* ]]; then expect "instances of cuts" "$(instances cuts)" 1; fi
}
