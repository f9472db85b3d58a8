# Alert rules for Cairn. Scrape all nodes of a cluster in one job. docs/monitoring.md and docs/operations.md say what to do.
groups:
  - name: cairn
    rules:
      - alert: CairnNodeDown
        expr: max by (job) (cairn_nodes{state="down"}) > 0
        for: 1m
        labels: { severity: warning }
        annotations:
          summary: "Nodes that are down: {{ $value }}. See `cairn node ls`."

      - alert: CairnUnreachable
        # No node is left to report the others.
        expr: max by (job) (up) == 0 and on (job) last_over_time(cairn_build_info[1d])
        for: 1m
        labels: { severity: critical }
        annotations:
          summary: No node of the cluster answers.

      - alert: CairnNoLeader
        expr: cairn_raft_has_leader == 0
        for: 1m
        labels: { severity: critical }
        annotations:
          summary: "{{ $labels.instance }} reaches no leader, so saves through it fail."

      - alert: CairnSegmentLost
        # Copies on nodes that are down still count as good.
        expr: max by (job) (cairn_segments{state="lost"}) > 0
        labels: { severity: critical }
        annotations:
          summary: "Names whose newest version has no good copy: {{ $value }}. See `cairn cluster health`."

      - alert: CairnNoLiveCopy
        expr: max by (job) (cairn_versions_without_live_copy) > 0
        for: 1m
        labels: { severity: critical }
        annotations:
          summary: "Versions that cannot be loaded now: {{ $value }}. See `cairn cluster health`."

      - alert: CairnUnderReplicated
        # Repair begins after repair.after, by default 10 minutes.
        expr: max by (job) (cairn_segments_under_replicated) > 0
        for: 30m
        labels: { severity: warning }
        annotations:
          summary: "Names that lack copies: {{ $value }}. See `cairn ls --lacking`."

      - alert: CairnRepairStuck
        expr: max by (job) (cairn_repairs{state="stuck"}) > 0
        for: 15m
        labels: { severity: warning }
        annotations:
          summary: A repair cannot proceed. `cairn cluster repairs` says why.

      - alert: CairnSavesFailing
        # Conflicts and refused input are the caller's business.
        expr: sum by (job, instance) (increase(cairn_save_failures_total{code=~"durability|unavailable|corrupt|internal"}[5m])) > 0
        for: 10m
        labels: { severity: warning }
        annotations:
          summary: "Saves through {{ $labels.instance }} keep failing."

      # The nodes allow for takeovers and restarts before they raise an alarm.
      - alert: CairnAppRunsNowhere
        expr: max by (job) (cairn_apps_alarms{type="runs_nowhere"}) > 0
        labels: { severity: critical }
        annotations:
          summary: "Applications that run nowhere: {{ $value }}. See `cairn apps`."

      - alert: CairnAppNotSaved
        expr: max by (job) (cairn_apps_alarms{type="not_saved"}) > 0
        labels: { severity: critical }
        annotations:
          summary: "Applications whose state is not saved: {{ $value }}. See `cairn apps`."

      - alert: CairnAppFellBack
        expr: max by (job) (cairn_apps_alarms{type="fell_back"}) > 0
        labels: { severity: critical }
        annotations:
          summary: "Applications that went back to an older version: {{ $value }}. See `cairn apps`."

      - alert: CairnAppNoStandby
        expr: max by (job) (cairn_apps_alarms{type="no_standby"}) > 0
        for: 5m
        labels: { severity: warning }
        annotations:
          summary: "Applications that have lost their last standby: {{ $value }}. See `cairn apps`."

      - alert: CairnAppUnplaceable
        expr: max by (job) (cairn_apps_alarms{type="unplaceable"}) > 0
        for: 5m
        labels: { severity: warning }
        annotations:
          summary: "Applications whose placement excludes every node: {{ $value }}. See `cairn apps`."

      - alert: CairnAppLongMaintenance
        expr: max by (job) (cairn_apps_alarms{type="long_maintenance"}) > 0
        labels: { severity: warning }
        annotations:
          summary: "Applications in maintenance for over an hour: {{ $value }}. See `cairn apps`."

      - alert: CairnAppBypass
        expr: max by (job) (cairn_apps_warnings{type="bypass"}) > 0
        labels: { severity: critical }
        annotations:
          summary: "Applications whose mount a process bypasses: {{ $value }}. See `cairn apps`."

      - alert: CairnAppNoVersion
        expr: max by (job) (cairn_apps_warnings{type="no_version"}) > 0
        for: 5m
        labels: { severity: warning }
        annotations:
          summary: "Applications that have no version: {{ $value }}. See `cairn apps`."

      - alert: CairnAppMovedAside
        expr: max by (job) (cairn_apps_warnings{type="moved_aside"}) > 0
        labels: { severity: warning }
        annotations:
          summary: "Applications with files that were moved aside: {{ $value }}. See `cairn apps`."

      - alert: CairnAppChangedFiles
        expr: max by (job) (cairn_apps_warnings{type="changed_files"}) > 0
        labels: { severity: warning }
        annotations:
          summary: "Applications whose files were changed during a stop: {{ $value }}. See `cairn apps`."

      - alert: CairnAppFragileQuorum
        expr: max by (job) (cairn_apps_warnings{type="fragile_quorum"}) > 0
        for: 5m
        labels: { severity: warning }
        annotations:
          summary: "Applications whose standby depends on one machine for a quorum: {{ $value }}. See `cairn apps`."

      - alert: CairnAppRarelySyncs
        expr: max by (job) (cairn_apps_warnings{type="rarely_syncs"}) > 0
        for: 5m
        labels: { severity: warning }
        annotations:
          summary: "Applications under --sync that hardly ever sync: {{ $value }}. See `cairn apps`."

      - alert: CairnAppCoveredPath
        expr: max by (job) (cairn_apps_warnings{type="covered_path"}) > 0
        labels: { severity: critical }
        annotations:
          summary: "Applications whose path no longer leads to their files: {{ $value }}. See `cairn apps`."

      - alert: CairnAppUnusedFiles
        expr: max by (job) (cairn_apps_warnings{type="unused_files"}) > 0
        for: 5m
        labels: { severity: warning }
        annotations:
          summary: "Applications with files that no agent uses: {{ $value }}. See `cairn apps`."

      - alert: CairnAppUnfenced
        expr: max by (job) (cairn_apps_warnings{type="unfenced"}) > 0
        for: 5m
        labels: { severity: critical }
        annotations:
          summary: "Applications whose containers could run twice: {{ $value }}. See `cairn apps`."

      - alert: CairnAppUnsavedVolume
        expr: max by (job) (cairn_apps_warnings{type="unsaved_volume"}) > 0
        for: 5m
        labels: { severity: warning }
        annotations:
          summary: "Applications with a mount that is not saved: {{ $value }}. See `cairn apps`."

      - alert: CairnAppNotServing
        expr: max by (job) (cairn_apps_warnings{type="not_serving"}) > 0
        for: 1m
        labels: { severity: critical }
        annotations:
          summary: "Applications that serve no clients: {{ $value }}. See `cairn apps`."

      - alert: CairnAppStandbyNotReady
        expr: max by (job) (cairn_apps_warnings{type="standby_not_ready"}) > 0
        for: 5m
        labels: { severity: warning }
        annotations:
          summary: "Applications with a standby that could not start: {{ $value }}. See `cairn apps`."

      - alert: CairnAppReleaseDiffers
        expr: max by (job) (cairn_apps_warnings{type="release_differs"}) > 0
        for: 1h
        labels: { severity: warning }
        annotations:
          summary: "Applications with different releases on two machines: {{ $value }}. See `cairn apps`."

      - alert: CairnAppTakenOver
        expr: increase(cairn_agent_takeovers_total[15m]) > 0
        labels: { severity: warning }
        annotations:
          summary: "{{ $labels.instance }} has taken an application over. See `cairn apps`."

      - alert: CairnAppRestarted
        expr: increase(cairn_agent_restarts_total[15m]) > 0
        labels: { severity: warning }
        annotations:
          summary: "An application on {{ $labels.instance }} was restarted. See its agent's log."

      - alert: CairnAppSettingsDiffer
        expr: max by (job) (cairn_apps_warnings{type="settings_differ"}) > 0
        for: 5m
        labels: { severity: warning }
        annotations:
          summary: "Services with different settings on two machines: {{ $value }}. See `cairn apps`."

      - alert: CairnAppSingleCopy
        expr: max by (job) (cairn_apps_warnings{type="single_copy"}) > 0
        for: 5m
        labels: { severity: critical }
        annotations:
          summary: "Applications that continue with a single copy: {{ $value }}. See `cairn apps`."

      - alert: CairnAppSurplusRecords
        expr: max by (job) (cairn_apps_warnings{type="surplus_records"}) > 0
        labels: { severity: critical }
        annotations:
          summary: "Applications that may lack synced writes: {{ $value }}. See `cairn apps`."

      - alert: CairnAgentCannotSave
        # Nodes of 0.2.0 report only this. It also names the machine.
        expr: cairn_agents_overdue > 0
        labels: { severity: critical }
        annotations:
          summary: "An agent on {{ $labels.instance }} cannot save. `cairn cluster health` there gives the error."

      - alert: CairnCorruption
        expr: increase(cairn_checksum_failures_total[1d]) > 0
        labels: { severity: warning }
        annotations:
          summary: "{{ $labels.instance }} found data that a disk, the network or global storage has corrupted."

      - alert: CairnDiskFilling
        # A node already refuses copies at limits.reserve.
        expr: predict_linear(cairn_store_free_bytes[6h], 24 * 3600) < 0 or cairn_store_free_bytes < 2 * 2^30
        for: 30m
        labels: { severity: warning }
        annotations:
          summary: "{{ $labels.instance }} has less than 2 GiB for copies, or will be full within a day."

      - alert: CairnUploadsBehind
        # A name that is saved often always has a young version waiting, and rests between its uploads.
        expr: max by (job) (cairn_global_backlog_seconds) > 600 or max by (job) (cairn_global_unarchived_seconds) > 3600
        for: 5m
        labels: { severity: warning }
        annotations:
          summary: Uploads to global storage are behind. See `cairn global status`.
