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

  - name: each alarm raises one alert for the cluster, and a stopped application none
    interval: 1m
    input_series:
      - { series: 'cairn_apps{job="a", instance="n2", state="stopped"}', values: 1x7 }
      - { series: 'cairn_versions_without_live_copy{job="a", instance="n2"}', values: 0 7x6 }
      - { series: 'cairn_apps_alarms{job="a", instance="n1", type="runs_nowhere"}', values: 0 1x6 }
      - { series: 'cairn_apps_alarms{job="a", instance="n2", type="runs_nowhere"}', values: 0 1x6 }
      - { series: 'cairn_apps_alarms{job="a", instance="n2", type="not_saved"}', values: 0 2x6 }
      - { series: 'cairn_apps_alarms{job="a", instance="n2", type="fell_back"}', values: 0 3x6 }
      - { series: 'cairn_apps_alarms{job="a", instance="n2", type="no_standby"}', values: 0 4x6 }
      - { series: 'cairn_apps_alarms{job="a", instance="n2", type="unplaceable"}', values: 0 5x6 }
      - { series: 'cairn_apps_alarms{job="a", instance="n2", type="long_maintenance"}', values: 0 6x6 }
    promql_expr_test:
      - { expr: count(ALERTS), eval_time: 0m, exp_samples: [] }
    alert_rule_test:
      - { alertname: CairnAppNoStandby, eval_time: 5m, exp_alerts: [] }
      - alertname: CairnAppRunsNowhere
        eval_time: 1m
        exp_alerts:
          - exp_labels: { job: a, severity: critical }
            exp_annotations: { summary: "Applications that run nowhere: 1. See `cairn apps`." }
      - alertname: CairnAppNotSaved
        eval_time: 1m
        exp_alerts:
          - exp_labels: { job: a, severity: critical }
            exp_annotations: { summary: "Applications whose state is not saved: 2. See `cairn apps`." }
      - alertname: CairnAppFellBack
        eval_time: 1m
        exp_alerts:
          - exp_labels: { job: a, severity: critical }
            exp_annotations: { summary: "Applications that went back to an older version: 3. See `cairn apps`." }
      - alertname: CairnAppNoStandby
        eval_time: 6m
        exp_alerts:
          - exp_labels: { job: a, severity: warning }
            exp_annotations: { summary: "Applications that have lost their last standby: 4. See `cairn apps`." }
      - alertname: CairnAppUnplaceable
        eval_time: 6m
        exp_alerts:
          - exp_labels: { job: a, severity: warning }
            exp_annotations: { summary: "Applications whose placement excludes every node: 5. See `cairn apps`." }
      - alertname: CairnAppLongMaintenance
        eval_time: 1m
        exp_alerts:
          - exp_labels: { job: a, severity: warning }
            exp_annotations: { summary: "Applications in maintenance for over an hour: 6. See `cairn apps`." }
      - alertname: CairnNoLiveCopy
        eval_time: 2m
        exp_alerts:
          - exp_labels: { job: a, severity: critical }
            exp_annotations: { summary: "Versions that cannot be loaded now: 7. See `cairn cluster health`." }

  - name: each warning raises one alert, and so does an upload that new saves keep replacing
    interval: 1m
    input_series:
      - { series: 'cairn_global_backlog_seconds{job="a", instance="n1"}', values: 1x6 }
      - { series: 'cairn_global_unarchived_seconds{job="a", instance="n1"}', values: 3601+60x6 }
      - { series: 'cairn_apps_warnings{job="a", instance="n1", type="bypass"}', values: 1x6 }
      - { series: 'cairn_apps_warnings{job="a", instance="n1", type="covered_path"}', values: 20x6 }
      - { series: 'cairn_apps_warnings{job="a", instance="n1", type="unused_files"}', values: 21x6 }
      - { series: 'cairn_apps_warnings{job="a", instance="n1", type="no_version"}', values: 2x6 }
      - { series: 'cairn_apps_warnings{job="a", instance="n1", type="moved_aside"}', values: 3x6 }
      - { series: 'cairn_apps_warnings{job="a", instance="n1", type="fragile_quorum"}', values: 4x6 }
      - { series: 'cairn_apps_warnings{job="a", instance="n1", type="rarely_syncs"}', values: 5x6 }
      - { series: 'cairn_apps_warnings{job="a", instance="n1", type="unfenced"}', values: 6x6 }
      - { series: 'cairn_apps_warnings{job="a", instance="n1", type="unsaved_volume"}', values: 7x6 }
      - { series: 'cairn_apps_warnings{job="a", instance="n1", type="settings_differ"}', values: 8x6 }
      - { series: 'cairn_apps_warnings{job="a", instance="n1", type="single_copy"}', values: 9x6 }
      - { series: 'cairn_apps_warnings{job="a", instance="n1", type="changed_files"}', values: 10x6 }
      - { series: 'cairn_apps_warnings{job="a", instance="n1", type="surplus_records"}', values: 10x6 }
    alert_rule_test:
      - alertname: CairnAppSurplusRecords
        eval_time: 0m
        exp_alerts:
          - exp_labels: { job: a, severity: critical }
            exp_annotations: { summary: "Applications that may lack synced writes: 10. See `cairn apps`." }
      - { alertname: CairnAppNoVersion, eval_time: 4m, exp_alerts: [] }
      - alertname: CairnAppBypass
        eval_time: 0m
        exp_alerts:
          - exp_labels: { job: a, severity: critical }
            exp_annotations: { summary: "Applications whose mount a process bypasses: 1. See `cairn apps`." }
      - alertname: CairnAppNoVersion
        eval_time: 5m
        exp_alerts:
          - exp_labels: { job: a, severity: warning }
            exp_annotations: { summary: "Applications that have no version: 2. See `cairn apps`." }
      - alertname: CairnAppChangedFiles
        eval_time: 0m
        exp_alerts:
          - exp_labels: { job: a, severity: warning }
            exp_annotations: { summary: "Applications whose files were changed during a stop: 10. See `cairn apps`." }
      - alertname: CairnAppCoveredPath
        eval_time: 0m
        exp_alerts:
          - exp_labels: { job: a, severity: critical }
            exp_annotations: { summary: "Applications whose path no longer leads to their files: 20. See `cairn apps`." }
      - alertname: CairnAppUnusedFiles
        eval_time: 5m
        exp_alerts:
          - exp_labels: { job: a, severity: warning }
            exp_annotations: { summary: "Applications with files that no agent uses: 21. See `cairn apps`." }
      - alertname: CairnAppMovedAside
        eval_time: 0m
        exp_alerts:
          - exp_labels: { job: a, severity: warning }
            exp_annotations: { summary: "Applications with files that were moved aside: 3. See `cairn apps`." }
      - alertname: CairnAppFragileQuorum
        eval_time: 5m
        exp_alerts:
          - exp_labels: { job: a, severity: warning }
            exp_annotations: { summary: "Applications whose standby depends on one machine for a quorum: 4. See `cairn apps`." }
      - alertname: CairnAppRarelySyncs
        eval_time: 5m
        exp_alerts:
          - exp_labels: { job: a, severity: warning }
            exp_annotations: { summary: "Applications under --sync that hardly ever sync: 5. See `cairn apps`." }
      - alertname: CairnUploadsBehind
        eval_time: 5m
        exp_alerts:
          - exp_labels: { job: a, severity: warning }
            exp_annotations: { summary: "Uploads to global storage are behind. See `cairn global status`." }
      - alertname: CairnAppUnfenced
        eval_time: 5m
        exp_alerts:
          - exp_labels: { job: a, severity: critical }
            exp_annotations: { summary: "Applications whose containers could run twice: 6. See `cairn apps`." }
      - alertname: CairnAppUnsavedVolume
        eval_time: 5m
        exp_alerts:
          - exp_labels: { job: a, severity: warning }
            exp_annotations: { summary: "Applications with a mount that is not saved: 7. See `cairn apps`." }
      - alertname: CairnAppSettingsDiffer
        eval_time: 5m
        exp_alerts:
          - exp_labels: { job: a, severity: warning }
            exp_annotations: { summary: "Services with different settings on two machines: 8. See `cairn apps`." }
      - alertname: CairnAppSingleCopy
        eval_time: 5m
        exp_alerts:
          - exp_labels: { job: a, severity: critical }
            exp_annotations: { summary: "Applications that continue with a single copy: 9. See `cairn apps`." }

  - name: an application that does not serve, its standbys, and its starts
    interval: 1m
    input_series:
      - { series: 'cairn_apps_warnings{job="a", instance="n1", type="not_serving"}', values: 1x60 }
      - { series: 'cairn_apps_warnings{job="a", instance="n1", type="standby_not_ready"}', values: 2x60 }
      - { series: 'cairn_apps_warnings{job="a", instance="n1", type="release_differs"}', values: 3x60 }
      - { series: 'cairn_agent_takeovers_total{job="a", instance="n1"}', values: 0 1x60 }
      - { series: 'cairn_agent_restarts_total{job="a", instance="n1"}', values: 4 4 5x60 }
    alert_rule_test:
      - alertname: CairnAppNotServing
        eval_time: 1m
        exp_alerts:
          - exp_labels: { job: a, severity: critical }
            exp_annotations: { summary: "Applications that serve no clients: 1. See `cairn apps`." }
      - alertname: CairnAppStandbyNotReady
        eval_time: 5m
        exp_alerts:
          - exp_labels: { job: a, severity: warning }
            exp_annotations: { summary: "Applications with a standby that could not start: 2. See `cairn apps`." }
      - alertname: CairnAppReleaseDiffers
        eval_time: 60m
        exp_alerts:
          - exp_labels: { job: a, severity: warning }
            exp_annotations: { summary: "Applications with different releases on two machines: 3. See `cairn apps`." }
      - alertname: CairnAppTakenOver
        eval_time: 1m
        exp_alerts:
          - exp_labels: { job: a, instance: n1, severity: warning }
            exp_annotations: { summary: "n1 has taken an application over. See `cairn apps`." }
      - alertname: CairnAppRestarted
        eval_time: 2m
        exp_alerts:
          - exp_labels: { job: a, instance: n1, severity: warning }
            exp_annotations: { summary: "An application on n1 was restarted. See its agent's log." }
      - { alertname: CairnAppRestarted, eval_time: 1m, exp_alerts: [] }
      - { alertname: CairnAppTakenOver, eval_time: 20m, exp_alerts: [] }
