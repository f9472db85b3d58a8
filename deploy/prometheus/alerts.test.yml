# Run with `promtool test rules alerts.test.yml`.
rule_files: [alerts.yml]
tests:
  - name: a restart raises nothing, and a longer absence one alert for the cluster
    interval: 1m
    input_series:
      - { series: 'cairn_nodes{job="a", instance="n1", state="down"}', values: 0 1 0 0 1 1 1 }
      - { series: 'cairn_nodes{job="a", instance="n2", state="down"}', values: 0 1 0 0 1 1 1 }
    promql_expr_test:
      - { expr: 'count(ALERTS{alertstate="firing"})', eval_time: 2m, exp_samples: [] }
    alert_rule_test:
      - alertname: CairnNodeDown
        eval_time: 6m
        exp_alerts:
          - exp_labels: { job: a, severity: warning }
            exp_annotations: { summary: "Nodes that are down: 1. See `cairn node ls`." }

  - name: a silent cluster is noticed, and other jobs are left alone
    interval: 1m
    input_series:
      - { series: 'cairn_build_info{job="a", instance="n1"}', values: 1 1 stale }
      - { series: 'up{job="a", instance="n1"}', values: 1 1 0x20 }
      - { series: 'up{job="other", instance="web"}', values: 0x22 }
    alert_rule_test:
      - alertname: CairnUnreachable
        eval_time: 20m
        exp_alerts:
          - exp_labels: { job: a, severity: critical }
            exp_annotations: { summary: No node of the cluster answers. }

  - name: only failures of the cluster count
    interval: 1m
    input_series:
      - { series: 'cairn_save_failures_total{job="a", instance="n1", code="conflict"}', values: 0+1x20 }
      - { series: 'cairn_save_failures_total{job="a", instance="n2", code="durability"}', values: 0+1x20 }
    alert_rule_test:
      - alertname: CairnSavesFailing
        eval_time: 20m
        exp_alerts:
          - exp_labels: { job: a, instance: n2, severity: warning }
            exp_annotations: { summary: Saves through n2 keep failing. }
