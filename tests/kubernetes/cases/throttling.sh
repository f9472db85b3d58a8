# An API server that answers ordinary service accounts with 429.

# Gives the accounts of Cairn's namespace a priority level without seats. Its schema matches before the built-in one.
throttle_accounts() {
    apply <<END
apiVersion: flowcontrol.apiserver.k8s.io/v1
kind: PriorityLevelConfiguration
metadata: {name: crowded}
spec: {type: Limited, limited: {nominalConcurrencyShares: 0, borrowingLimitPercent: 0, limitResponse: {type: Reject}}}
---
apiVersion: flowcontrol.apiserver.k8s.io/v1
kind: FlowSchema
metadata: {name: crowded}
spec:
  priorityLevelConfiguration: {name: crowded}
  matchingPrecedence: 8999
  rules:
    - subjects: [{kind: ServiceAccount, serviceAccount: {name: "*", namespace: $SYSTEM}}]
      resourceRules: [{apiGroups: ["*"], resources: ["*"], verbs: ["*"], namespaces: ["*"], clusterScope: true}]
END
}

end_throttling() { quietly kubectl delete --ignore-not-found flowschema/crowded prioritylevelconfiguration/crowded; }

# Prints a metric of that level.
crowded() {
    kubectl get --raw /metrics |
        awk -v name="^apiserver_flowcontrol_$1.*crowded" '$1 ~ name { sum += $2 } END { print sum + 0 }'
}
refused_requests() { crowded rejected_requests_total; }

as_cairn() { kubectl --as "system:serviceaccount:$SYSTEM:cairn" "$@"; }
is_throttling() {
    local before
    before=$(crowded dispatched_requests_total)
    as_cairn get storageclasses && exceeds "$before" crowded dispatched_requests_total
}

# Even a level without seats serves one request. This one's body stays open until `$body` is closed, or for a minute.
occupy_level() {
    await "the server uses the level" is_throttling
    exec {body}> >(as_cairn create --raw "/api/v1/namespaces/$namespace/events" -f - &> /dev/null)
    echo '{' >&"$body"
    await "the level is occupied" exceeds 0 crowded current_executing_requests
}

case_failover_under_throttling() {
    local uid began refused body
    use_chart
    start_app data 2 'every: 1s'
    write_note data saved
    await_save data
    uid=$(uid_of data-0)
    refused=$(refused_requests)
    trap end_throttling EXIT
    throttle_accounts
    occupy_level
    began=$(now)
    lab kill-node 2
    await "the pod is replaced" is_replaced data-0 "$uid"
    figure "resumes after" "$(since "$began")"
    expect "requests that still occupy the level" "$(crowded current_executing_requests)" 1
    expect_note data saved
    await "Cairn was throttled" exceeds "$refused" refused_requests
    figure "refused requests" $(($(refused_requests) - refused))
    exec {body}>&-
    end_throttling
    await_claim_event data FailedOver host-2
}
