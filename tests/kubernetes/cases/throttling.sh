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

refused_requests() {
    kubectl get --raw /metrics | awk '/^apiserver_flowcontrol_rejected_requests_total.*"crowded"/ { sum += $2 } END { print sum + 0 }'
}

case_failover_under_throttling() {
    local uid began refused
    use_chart
    start_app data 2 'every: 1s'
    write_note data saved
    await_save data
    uid=$(uid_of data-0)
    refused=$(refused_requests)
    trap end_throttling EXIT
    throttle_accounts
    began=$(now)
    lab kill-node 2
    await "the pod is replaced" is_replaced data-0 "$uid"
    figure "resumes after" "$(since "$began")"
    expect_note data saved
    await "Cairn was throttled" exceeds "$refused" refused_requests
    figure "refused requests" $(($(refused_requests) - refused))
    end_throttling
    await_claim_event data FailedOver host-2
}
