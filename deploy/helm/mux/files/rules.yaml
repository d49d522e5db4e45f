# Alert rules for the Lightning multiplexer. Each alert has a runbook in deploy/runbooks.
# Generated from node/api/src/handlers/alarms/areas by `MUX_WRITE_RULES=1 cargo test -p muxd-api catalogue`.
#
# `critical` means that payments are failing or funds are at risk now. `warning` needs a response on the same day.
# The labels `job` and `namespace` (if present) identify a cluster, so all replicas of one cluster must have the same values.
# A proxy's label `mux_cluster` names its cluster as NAMESPACE/JOB. Without it, the proxy and the replicas may both report a fault.
# The `instance` label names a replica. Rules map a `peer` id to it through mux_replica_info, and keep the id if that is missing.
# What an `isolated` replica reports about the cluster counts only if no replica has a quorum.
groups:
  - name: mux
    rules:
      - alert: MuxNoQuorum
        expr: |
          max by (job, namespace) (mux_alarm_active{name="MuxNoQuorum",isolated=""}
          or mux_alarm_active{name="MuxNoQuorum"} unless on (job, namespace) mux_raft_has_quorum == 1)
          or max by (job, namespace) (mux_raft_has_quorum) == 0
          or (group by (job, namespace) (mux:expected_cluster or up{job="mux"} or last_over_time(mux_raft_has_quorum[1h])
          or last_over_time(ALERTS{alertname="MuxNoQuorum"}[1h]) and on (job, namespace) up == 0)
          or on () label_replace(absent(mux_raft_has_quorum), "job", "mux", "", ""))
          unless on (job, namespace) mux_raft_has_quorum
        for: 30s
        labels: {severity: critical}
        annotations:
          summary: "{{ $labels.job }}: the cluster has no quorum and cannot accept new payments"
          runbook_url: deploy/runbooks/MuxNoQuorum.md

      - alert: MuxReplicaMissing
        expr: |
          max by (job, namespace) (mux_alarm_active{name="MuxReplicaMissing",isolated=""}
          or mux_alarm_active{name="MuxReplicaMissing"} unless on (job, namespace) mux_raft_has_quorum == 1)
          or sum by (job, namespace) (mux_ready) < max by (job, namespace) (mux_raft_members)
        for: 5m
        labels: {severity: warning}
        annotations:
          summary: "{{ $labels.job }}: a replica is not ready; another failure may stop the cluster"
          runbook_url: deploy/runbooks/MuxReplicaMissing.md

      - alert: MuxNoFaultTolerance
        expr: |
          max by (job, namespace) (mux_alarm_active{name="MuxNoFaultTolerance",isolated=""}
          or mux_alarm_active{name="MuxNoFaultTolerance"} unless on (job, namespace) mux_raft_has_quorum == 1)
        for: 1h
        labels: {severity: warning}
        annotations:
          summary: "{{ $labels.job }}: the restored cluster has fewer than three voters, so one failure would stop it"
          runbook_url: deploy/runbooks/MuxNoFaultTolerance.md

      - alert: MuxStateDiffers
        expr: |
          max by (job, namespace, peer) (mux_alarm_active{name="MuxStateDiffers",isolated=""}
          or mux_alarm_active{name="MuxStateDiffers"} unless on (job, namespace) mux_raft_has_quorum == 1)
          * on (job, namespace, peer) group_left (instance) (topk by (job, namespace, peer) (1, last_over_time(mux_replica_info[1d]))
          or on (job, namespace, peer) group by (job, namespace, peer) (mux_alarm_active{name="MuxStateDiffers"}))
        labels: {severity: critical}
        annotations:
          summary: "{{ $labels.job }}: the state of replica {{ or $labels.instance $labels.peer }} has diverged, and the leader ordered it to stop"
          runbook_url: deploy/runbooks/MuxStateDiffers.md

      - alert: MuxLogLinesDropped
        expr: |
          max without (name, severity, area, peer) (mux_alarm_active{name="MuxLogLinesDropped"}
          and on (job, namespace, instance, peer) mux_replica_info)
          or increase(mux_dropped_log_lines_total[10m]) > 0 unless on (job, namespace, instance) mux_ready
        labels: {severity: warning}
        annotations:
          summary: "{{ $labels.job }}: {{ $labels.instance }} dropped {{ $labels.kind }} lines"
          runbook_url: deploy/runbooks/MuxLogLinesDropped.md

      - alert: MuxChecksStopped
        expr: |
          group by (job, namespace, instance) (mux_build_info)
          unless on (job, namespace, instance) changes(mux_alarm_checks_total[5m]) > 0
        for: 5m
        labels: {severity: warning}
        annotations:
          summary: "{{ $labels.job }}: {{ $labels.instance }} does not run its checks, so alerts may be missing"
          runbook_url: deploy/runbooks/MuxChecksStopped.md

      - alert: MuxApiFails
        expr: |
          sum by (job, namespace) (
          rate(mux_grpc_server_handled_total{code=~"Unavailable|Aborted|Internal|DataLoss|DeadlineExceeded"}[5m])
          or rate(mux_grpc_server_handled_total{code="Unknown",method!~"(lnrpc|invoicesrpc)[.].*"}[5m]))
          / sum by (job, namespace) (rate(mux_grpc_server_handled_total{code!="Cancelled"}[5m])) > 0.05
        for: 5m
        labels: {severity: warning}
        annotations:
          summary: "{{ $labels.job }}: {{ $value | humanizePercentage }} of API calls are failing"
          runbook_url: deploy/runbooks/MuxApiFails.md

      - alert: MuxSlow
        expr: |
          label_replace(histogram_quantile(0.99, sum by (job, namespace, instance, le) (rate(mux_log_fsync_duration_seconds_bucket[5m]))) > 0.5, "what", "disk", "", "")
          or label_replace((histogram_quantile(0.99, sum by (job, namespace, peer, le) (rate(mux_raft_peer_round_trip_seconds_bucket[5m]))) > 0.15)
          * on (job, namespace, peer) group_left (instance) topk by (job, namespace, peer) (1, last_over_time(mux_replica_info[1d]))
          or on (job, namespace, peer) (histogram_quantile(0.99, sum by (job, namespace, peer, le) (rate(mux_raft_peer_round_trip_seconds_bucket[5m]))) > 0.15),
          "what", "network", "", "")
          or label_replace(max by (job, namespace) (increase(mux_raft_elections_total[15m])) > 5, "what", "elections", "", "")
        for: 10m
        labels: {severity: warning}
        annotations:
          summary: "{{ $labels.job }}: Raft commits are delayed by the {{ $labels.what }} ({{ or $labels.instance $labels.peer }})"
          runbook_url: deploy/runbooks/MuxSlow.md

      - alert: MuxZoneMajority
        expr: |
          max by (job, namespace, zone) (mux_alarm_active{name="MuxZoneMajority",isolated=""}
          or mux_alarm_active{name="MuxZoneMajority"} unless on (job, namespace) mux_raft_has_quorum == 1)
        for: 5m
        labels: {severity: warning}
        annotations:
          summary: "{{ $labels.job }}: zone {{ $labels.zone }} holds a majority of the voters, so losing it would stop the cluster"
          runbook_url: deploy/runbooks/MuxZoneMajority.md

      - alert: MuxVersionsDiffer
        expr: |
          max by (job, namespace) (mux_alarm_active{name="MuxVersionsDiffer",isolated=""}
          or mux_alarm_active{name="MuxVersionsDiffer"} unless on (job, namespace) mux_raft_has_quorum == 1)
        for: 4h
        labels: {severity: warning}
        annotations:
          summary: "{{ $labels.job }}: replicas have been running different versions for 4 hours"
          runbook_url: deploy/runbooks/MuxVersionsDiffer.md

      - alert: MuxConfigurationDiffers
        expr: |
          max by (job, namespace, key) (mux_alarm_active{name="MuxConfigurationDiffers",isolated=""}
          or mux_alarm_active{name="MuxConfigurationDiffers"} unless on (job, namespace) mux_raft_has_quorum == 1)
        for: 15m
        labels: {severity: warning}
        annotations:
          summary: "{{ $labels.job }}: {{ $labels.key }} differs between the replicas; muxcli status names them"
          runbook_url: deploy/runbooks/MuxConfigurationDiffers.md

      - alert: MuxConfigInvalid
        expr: |
          max by (job, namespace, peer, node) (mux_alarm_active{name="MuxConfigInvalid",isolated=""}
          or mux_alarm_active{name="MuxConfigInvalid"} unless on (job, namespace) mux_raft_has_quorum == 1)
          * on (job, namespace, peer) group_left (instance) (topk by (job, namespace, peer) (1, last_over_time(mux_replica_info[1d]))
          or on (job, namespace, peer) group by (job, namespace, peer) (mux_alarm_active{name="MuxConfigInvalid"}))
        for: 10m
        labels: {severity: warning}
        annotations:
          summary: "{{ $labels.job }}: a replica or a proxy would not start with its configuration file"
          runbook_url: deploy/runbooks/MuxConfigInvalid.md

      - alert: MuxTimeoutsShort
        expr: |
          max by (job, namespace) (mux_alarm_active{name="MuxTimeoutsShort",isolated=""}
          or mux_alarm_active{name="MuxTimeoutsShort"} unless on (job, namespace) mux_raft_has_quorum == 1)
        for: 30m
        labels: {severity: warning}
        annotations:
          summary: "{{ $labels.job }}: the Raft timeouts are too short for the network or the disks"
          runbook_url: deploy/runbooks/MuxTimeoutsShort.md

      - alert: MuxDefinitionRejected
        expr: |
          max by (job, namespace) (mux_alarm_active{name="MuxDefinitionRejected",isolated=""}
          or mux_alarm_active{name="MuxDefinitionRejected"} unless on (job, namespace) mux_raft_has_quorum == 1)
        labels: {severity: critical}
        annotations:
          summary: "{{ $labels.job }}: a privileged record in the Raft log has a wrong MAC, and is ignored"
          runbook_url: deploy/runbooks/MuxDefinitionRejected.md

      - alert: MuxClockWrong
        expr: |
          max by (job, namespace, peer) (mux_alarm_active{name="MuxClockWrong",isolated=""}
          or mux_alarm_active{name="MuxClockWrong"} unless on (job, namespace) mux_raft_has_quorum == 1)
          * on (job, namespace, peer) group_left (instance) (topk by (job, namespace, peer) (1, last_over_time(mux_replica_info[1d]))
          or on (job, namespace, peer) group by (job, namespace, peer) (mux_alarm_active{name="MuxClockWrong"}))
        for: 5m
        labels: {severity: warning}
        annotations:
          summary: "{{ $labels.job }}: the clock of replica {{ or $labels.instance $labels.peer }} is wrong"
          runbook_url: deploy/runbooks/MuxClockWrong.md

      - alert: MuxTimeWrong
        expr: |
          max by (job, namespace) (mux_alarm_active{name="MuxTimeWrong",isolated=""}
          or mux_alarm_active{name="MuxTimeWrong"} unless on (job, namespace) mux_raft_has_quorum == 1)
        for: 2m
        labels: {severity: warning}
        annotations:
          summary: "{{ $labels.job }}: the replicas' clocks differ from the cluster's time or a front node's clock"
          runbook_url: deploy/runbooks/MuxTimeWrong.md

      - alert: MuxCertificateEnds
        expr: |
          max by (job, namespace, certificate) (mux_alarm_active{name="MuxCertificateEnds",isolated=""}
          or mux_alarm_active{name="MuxCertificateEnds"} unless on (job, namespace) mux_raft_has_quorum == 1)
          or min by (job, namespace, certificate) (mux_certificate_expiry_timestamp_seconds) < time()
        for: 1h
        labels: {severity: warning}
        annotations:
          summary: "{{ $labels.job }}: certificate {{ $labels.certificate }} expires within 14 days, or has expired"
          runbook_url: deploy/runbooks/MuxCertificateEnds.md

      - alert: MuxCertificateExpired
        expr: |
          max by (job, namespace, peer, certificate) (mux_alarm_active{name="MuxCertificateExpired",isolated=""}
          or mux_alarm_active{name="MuxCertificateExpired"} unless on (job, namespace) mux_raft_has_quorum == 1)
          * on (job, namespace, peer) group_left (instance) (topk by (job, namespace, peer) (1, last_over_time(mux_replica_info[1d]))
          or on (job, namespace, peer) group by (job, namespace, peer) (mux_alarm_active{name="MuxCertificateExpired"}))
        labels: {severity: critical}
        annotations:
          summary: "{{ $labels.job }}: certificate {{ $labels.certificate }} of replica {{ or $labels.instance $labels.peer }} has expired, so new connections fail"
          runbook_url: deploy/runbooks/MuxCertificateExpired.md

      - alert: MuxReloadFails
        expr: |
          max without (name, severity, area, peer) (mux_alarm_active{name="MuxReloadFails"}
          and on (job, namespace, instance, peer) mux_replica_info)
        labels: {severity: warning}
        annotations:
          summary: "{{ $labels.job }}: {{ $labels.instance }} cannot load a new certificate or macaroon"
          runbook_url: deploy/runbooks/MuxReloadFails.md

      - alert: MuxCredentialKeyMissing
        expr: |
          max without (name, severity, area, peer) (mux_alarm_active{name="MuxCredentialKeyMissing"}
          and on (job, namespace, instance, peer) mux_replica_info)
        for: 2m
        labels: {severity: critical}
        annotations:
          summary: "{{ $labels.instance }} lacks the credential key, so it accepts no macaroon"
          runbook_url: deploy/runbooks/MuxCredentialKeyMissing.md

      - alert: MuxDataLost
        expr: |
          max without (name, severity, area, peer) (mux_alarm_active{name="MuxDataLost"}
          and on (job, namespace, instance, peer) mux_replica_info)
        labels: {severity: critical}
        annotations:
          summary: "{{ $labels.job }}: the files of {{ $labels.instance }} were deleted or replaced; do not restart it yet"
          runbook_url: deploy/runbooks/MuxDataLost.md

      - alert: MuxDiskStalled
        expr: |
          max without (name, severity, area, peer) (mux_alarm_active{name="MuxDiskStalled"}
          and on (job, namespace, instance, peer) mux_replica_info)
        for: 30s
        labels: {severity: critical}
        annotations:
          summary: "{{ $labels.job }}: the disk of {{ $labels.instance }} does not respond ({{ $labels.what }})"
          runbook_url: deploy/runbooks/MuxDiskStalled.md

      - alert: MuxDiskReserve
        expr: |
          max by (job, namespace) (mux_alarm_active{name="MuxDiskReserve",severity="critical",isolated=""}
          or mux_alarm_active{name="MuxDiskReserve",severity="critical"} unless on (job, namespace) mux_raft_has_quorum == 1)
        labels: {severity: critical}
        annotations:
          summary: "{{ $labels.job }}: disk space is low, so the cluster refuses new work"
          runbook_url: deploy/runbooks/MuxDiskReserve.md

      - alert: MuxRoomEnds
        expr: |
          max without (name, severity, area, peer) (mux_alarm_active{name="MuxRoomEnds"}
          and on (job, namespace, instance, peer) mux_replica_info)
          or label_replace(mux_disk_full_in_seconds < 6 * 3600, "what", "disk", "", "")
        for: 10m
        labels: {severity: warning}
        annotations:
          summary: "{{ $labels.job }}: {{ $labels.instance }} has little of its {{ $labels.what }} left{{ if eq $labels.what `disk` }}{{ with printf `mux_disk_full_in_seconds{job=%q,namespace=%q,instance=%q} < Inf` $labels.job $labels.namespace $labels.instance | query }}, which lasts {{ . | first | value | humanizeDuration }} at the current rate{{ end }}{{ end }}"
          runbook_url: deploy/runbooks/MuxRoomEnds.md

      - alert: MuxBackupOld
        expr: |
          max without (mux_cluster) ((label_join(label_replace(time() - max by (namespace, cronjob) (
          kube_cronjob_status_last_successful_time{cronjob=~".*mux.*-backup"} or kube_cronjob_created{cronjob=~".*mux.*-backup"}) > 86400,
          "mux_cluster", "$1", "cronjob", "(.+?)(-mux)?-backup"), "mux_cluster", "/", "namespace", "mux_cluster"))
          or on (mux_cluster) label_join(max by (job, namespace) (mux_alarm_active{name="MuxBackupOld",isolated=""}
          or mux_alarm_active{name="MuxBackupOld"} unless on (job, namespace) mux_raft_has_quorum == 1),
          "mux_cluster", "/", "namespace", "job"))
        for: 15m
        labels: {severity: warning}
        annotations:
          summary: "{{ $labels.cronjob }}{{ $labels.job }}: a backup is overdue"
          runbook_url: deploy/runbooks/MuxBackupOld.md

      - alert: MuxRestoreIncomplete
        expr: |
          max by (job, namespace) (mux_alarm_active{name="MuxRestoreIncomplete",isolated=""}
          or mux_alarm_active{name="MuxRestoreIncomplete"} unless on (job, namespace) mux_raft_has_quorum == 1)
        for: 5m
        labels: {severity: warning}
        annotations:
          summary: "{{ $labels.job }}: the restore may have missed payments; reconcile them and accept the gaps"
          runbook_url: deploy/runbooks/MuxRestoreIncomplete.md

      - alert: MuxRecoveryFileOutdated
        expr: |
          max by (job, namespace) (mux_alarm_active{name="MuxRecoveryFileOutdated",isolated=""}
          or mux_alarm_active{name="MuxRecoveryFileOutdated"} unless on (job, namespace) mux_raft_has_quorum == 1)
        for: 24h
        labels: {severity: warning}
        annotations:
          summary: "{{ $labels.job }}: the recovery file has replaced keys; write a new one"
          runbook_url: deploy/runbooks/MuxRecoveryFileOutdated.md

      - alert: MuxNoStream
        expr: |
          max by (job, namespace, node) (mux_alarm_active{name="MuxNoStream",node!="",isolated=""}
          or mux_alarm_active{name="MuxNoStream",node!=""} unless on (job, namespace) mux_raft_has_quorum == 1)
          or max by (job, namespace, node) (max_over_time(mux_lnd_stream_up[30s])) == 0
          and on (job, namespace) max by (job, namespace) (mux_raft_has_quorum) == 0
          unless on (job, namespace, node) mux_front_node_removed == 1
        labels: {severity: critical}
        annotations:
          summary: "{{ $labels.job }}: no replica holds the interceptor stream of LND {{ $labels.node }}, so it fails every new HTLC"
          runbook_url: deploy/runbooks/MuxNoStream.md

      - alert: MuxFrontNodeUnused
        expr: |
          max by (job, namespace, node) (mux_alarm_active{name="MuxFrontNodeUnused",isolated=""}
          or mux_alarm_active{name="MuxFrontNodeUnused"} unless on (job, namespace) mux_raft_has_quorum == 1)
        for: 5m
        labels: {severity: warning}
        annotations:
          summary: "{{ $labels.job }}: the route hints of new invoices omit LND {{ $labels.node }}"
          runbook_url: deploy/runbooks/MuxFrontNodeUnused.md

      - alert: MuxNodeLeftConfiguration
        expr: |
          max by (job, namespace, node) (mux_alarm_active{name="MuxNodeLeftConfiguration",isolated=""}
          or mux_alarm_active{name="MuxNodeLeftConfiguration"} unless on (job, namespace) mux_raft_has_quorum == 1)
        for: 1m
        labels: {severity: warning}
        annotations:
          summary: "{{ $labels.job }}: front node {{ $labels.node }} has left the configuration; add it again, or remove it"
          runbook_url: deploy/runbooks/MuxNodeLeftConfiguration.md

      - alert: MuxLinkDown
        expr: |
          max by (job, namespace, peer, node) (mux_alarm_active{name="MuxLinkDown",isolated=""}
          or mux_alarm_active{name="MuxLinkDown"} unless on (job, namespace) mux_raft_has_quorum == 1)
          * on (job, namespace, peer) group_left (instance) (topk by (job, namespace, peer) (1, last_over_time(mux_replica_info[1d]))
          or on (job, namespace, peer) group by (job, namespace, peer) (mux_alarm_active{name="MuxLinkDown"}))
        for: 5m
        labels: {severity: warning}
        annotations:
          summary: "{{ $labels.job }}: replica {{ or $labels.instance $labels.peer }} cannot use an endpoint of LND {{ $labels.node }}"
          runbook_url: deploy/runbooks/MuxLinkDown.md

      - alert: MuxProxyAway
        expr: |
          max without (mux_cluster) ((label_replace(mux_proxy_seat_held == 0, "client", "LND", "", "")
          unless ignoring (client) (mux_proxy_lnd_waiting == 1 and on (job, namespace, mux_cluster) mux_proxy_seat_held == 1)
          unless on (mux_cluster) sum by (mux_cluster) (mux_proxy_seat_held == bool 0 unless mux_proxy_lnd_waiting == 1 or 0 * mux_proxy_seat_held)
          <= count by (mux_cluster) (group by (mux_cluster, node) (
          label_join(mux_alarm_active{name="MuxNodeInMaintenance",cause="behind_proxy",isolated=""}, "mux_cluster", "/", "namespace", "job")
          or mux_alarm_active{name="MuxNodeInMaintenance",cause="behind_proxy",isolated=""}
          unless on () count(group by (job, namespace) (mux_ready or ALERTS{alertname="MuxNoQuorum"})) > 1))
          or mux_proxy_htlcs > 0 and mux_proxy_clients == 0)
          or on (mux_cluster) label_join(max by (job, namespace, node, what) (mux_alarm_active{name="MuxProxyAway",isolated=""}
          or mux_alarm_active{name="MuxProxyAway"} unless on (job, namespace) mux_raft_has_quorum == 1),
          "mux_cluster", "/", "namespace", "job"))
        for: 1m
        labels: {severity: critical}
        annotations:
          summary: "{{ or $labels.instance $labels.node }}: HTLCs are failing or waiting because the proxy is disconnected from {{ or $labels.client $labels.what }}"
          runbook_url: deploy/runbooks/MuxProxyAway.md

      - alert: MuxProxyNoStandby
        expr: |
          max without (mux_cluster) ((mux_proxy_standbys == 0 and mux_proxy_seat_held == 1)
          or on (mux_cluster) label_join(max by (job, namespace, node) (mux_alarm_active{name="MuxProxyNoStandby",isolated=""}
          or mux_alarm_active{name="MuxProxyNoStandby"} unless on (job, namespace) mux_raft_has_quorum == 1),
          "mux_cluster", "/", "namespace", "job"))
        for: 10m
        labels: {severity: warning}
        annotations:
          summary: "{{ or $labels.instance $labels.node }}: the proxy has no standby, so a crash would fail payments"
          runbook_url: deploy/runbooks/MuxProxyNoStandby.md

      - alert: MuxFirewallDegraded
        expr: |
          max without (mux_cluster) ((mux_firewall_degraded == 1)
          or on (mux_cluster) label_join(max by (job, namespace, node) (mux_alarm_active{name="MuxFirewallDegraded",isolated=""}
          or mux_alarm_active{name="MuxFirewallDegraded"} unless on (job, namespace) mux_raft_has_quorum == 1),
          "mux_cluster", "/", "namespace", "job"))
        for: 10m
        labels: {severity: warning}
        annotations:
          summary: "{{ or $labels.instance $labels.node }}: the firewall cannot apply its rules, or cannot keep them across a restart"
          runbook_url: deploy/runbooks/MuxFirewallDegraded.md

      - alert: MuxFirewallRejects
        expr: |
          (sum by (job, namespace, instance, action) (increase(mux_firewall_limited_total{action=~"rejected|would_reject",rule!="block"}[15m])) > 10)
          / on (job, namespace, instance) group_left () (sum by (job, namespace, instance) (increase(mux_firewall_forwards_total[15m]))
          + sum by (job, namespace, instance) (increase(mux_firewall_limited_total{action="rejected",rule!="block"}[15m]))) > 0.1
        for: 30m
        labels: {severity: warning}
        annotations:
          summary: "{{ $labels.instance }}: the firewall {{ if eq $labels.action `rejected` }}rejects{{ else }}would reject{{ end }} {{ $value | humanizePercentage }} of forwards"
          runbook_url: deploy/runbooks/MuxFirewallRejects.md

      - alert: MuxChannelJammed
        expr: |
          max by (job, namespace, node) (mux_alarm_active{name="MuxChannelJammed",isolated=""}
          or mux_alarm_active{name="MuxChannelJammed"} unless on (job, namespace) mux_raft_has_quorum == 1)
        for: 10m
        labels: {severity: warning}
        annotations:
          summary: "{{ $labels.job }}: no payment can arrive through a channel of LND {{ $labels.node }}, because all its HTLC slots are in use"
          runbook_url: deploy/runbooks/MuxChannelJammed.md

      - alert: MuxChannelsUnderPressure
        expr: |
          max by (job, namespace, node) (mux_alarm_active{name="MuxChannelsUnderPressure",isolated=""}
          or mux_alarm_active{name="MuxChannelsUnderPressure"} unless on (job, namespace) mux_raft_has_quorum == 1)
          or max by (job, namespace, node) (max_over_time(mux_channels_under_pressure[2m])) > 0
        for: 10m
        labels: {severity: warning}
        annotations:
          summary: "{{ $labels.job }}: incomplete payments use their whole share of the HTLC slots on a channel of LND {{ $labels.node }}"
          runbook_url: deploy/runbooks/MuxChannelsUnderPressure.md

      - alert: MuxJournalFailing
        expr: |
          max without (mux_cluster) ((max_over_time(mux_proxy_journal_failing[1m]) == 1)
          or on (mux_cluster) label_join(max by (job, namespace, node) (mux_alarm_active{name="MuxJournalFailing",isolated=""}
          or mux_alarm_active{name="MuxJournalFailing"} unless on (job, namespace) mux_raft_has_quorum == 1),
          "mux_cluster", "/", "namespace", "job"))
        for: 2m
        labels: {severity: warning}
        annotations:
          summary: "{{ or $labels.instance $labels.node }}: the proxy cannot write its receipt journal"
          runbook_url: deploy/runbooks/MuxJournalFailing.md

      - alert: MuxJournalVolatile
        expr: |
          max without (mux_cluster) ((mux_proxy_journal_volatile == 1)
          or on (mux_cluster) label_join(max by (job, namespace, node) (mux_alarm_active{name="MuxJournalVolatile",isolated=""}
          or mux_alarm_active{name="MuxJournalVolatile"} unless on (job, namespace) mux_raft_has_quorum == 1),
          "mux_cluster", "/", "namespace", "job"))
        for: 10m
        labels: {severity: warning}
        annotations:
          summary: "{{ or $labels.instance $labels.node }}: the receipt journal is not on persistent storage"
          runbook_url: deploy/runbooks/MuxJournalVolatile.md

      - alert: MuxJournalNeedsBackup
        expr: |
          max without (mux_cluster) ((mux_proxy_journal_needs_backup == 1 unless mux_proxy_lnd_waiting == 1)
          or on (mux_cluster) label_join(max by (job, namespace, node) (mux_alarm_active{name="MuxJournalNeedsBackup",isolated=""}
          or mux_alarm_active{name="MuxJournalNeedsBackup"} unless on (job, namespace) mux_raft_has_quorum == 1),
          "mux_cluster", "/", "namespace", "job"))
        for: 1m
        labels: {severity: warning}
        annotations:
          summary: "{{ or $labels.instance $labels.node }}: take a backup, because the journal will soon lack data that a restore needs"
          runbook_url: deploy/runbooks/MuxJournalNeedsBackup.md

      - alert: MuxJournalGap
        expr: |
          max without (mux_cluster) ((mux_proxy_journal_gaps{kind!="slot_not_held"} > 0 unless ignoring (kind) mux_proxy_lnd_waiting == 1)
          or on (mux_cluster) label_join(max by (job, namespace, node) (mux_alarm_active{name="MuxJournalGap",isolated=""}
          or mux_alarm_active{name="MuxJournalGap"} unless on (job, namespace) mux_raft_has_quorum == 1),
          "mux_cluster", "/", "namespace", "job"))
        for: 15m
        labels: {severity: warning}
        annotations:
          summary: "{{ or $labels.instance $labels.node }}: the receipt journal has a gap{{ with $labels.kind }} ({{ . }}){{ end }}; take a backup"
          runbook_url: deploy/runbooks/MuxJournalGap.md

      - alert: MuxClusterFenced
        expr: |
          max by (job, namespace) (mux_alarm_active{name="MuxClusterFenced",isolated=""}
          or mux_alarm_active{name="MuxClusterFenced"} unless on (job, namespace) mux_raft_has_quorum == 1)
          or max by (job, namespace) (mux_fenced_nodes) > 0
        for: 2m
        labels: {severity: critical}
        annotations:
          summary: "{{ $labels.job }}: a proxy serves another generation of this cluster"
          runbook_url: deploy/runbooks/MuxClusterFenced.md

      - alert: MuxClusterOutdated
        expr: |
          max by (job, namespace) (mux_alarm_active{name="MuxClusterOutdated",isolated=""}
          or mux_alarm_active{name="MuxClusterOutdated"} unless on (job, namespace) mux_raft_has_quorum == 1)
        labels: {severity: critical}
        annotations:
          summary: "{{ $labels.job }}: the cluster is suspended, because its data was rolled back; restore it"
          runbook_url: deploy/runbooks/MuxClusterOutdated.md

      - alert: MuxGuaranteeOff
        expr: |
          max by (job, namespace, cause) (mux_alarm_active{name="MuxGuaranteeOff",cause!="no_proxy",cause!="unfenced_endpoint",isolated=""}
          or mux_alarm_active{name="MuxGuaranteeOff",cause!="no_proxy",cause!="unfenced_endpoint"} unless on (job, namespace) mux_raft_has_quorum == 1)
        for: 15m
        labels: {severity: warning}
        annotations:
          summary: "{{ $labels.job }}: a guarantee does not hold ({{ $labels.cause }}); muxcli status gives the remedy"
          runbook_url: deploy/runbooks/MuxGuaranteeOff.md

      - alert: MuxFeatureLevelHeld
        expr: |
          max by (job, namespace) (mux_alarm_active{name="MuxFeatureLevelHeld",isolated=""}
          or mux_alarm_active{name="MuxFeatureLevelHeld"} unless on (job, namespace) mux_raft_has_quorum == 1)
        for: 72h
        labels: {severity: warning}
        annotations:
          summary: "{{ $labels.job }}: the feature level has been held for 3 days; finalise the upgrade, or roll it back"
          runbook_url: deploy/runbooks/MuxFeatureLevelHeld.md

      - alert: MuxReceivableLow
        expr: |
          max by (job, namespace, when) (mux_alarm_active{name="MuxReceivableLow",isolated=""}
          or mux_alarm_active{name="MuxReceivableLow"} unless on (job, namespace) mux_raft_has_quorum == 1)
        for: 30m
        labels: {severity: warning}
        annotations:
          summary: "{{ $labels.job }}: the largest receivable payment is below the threshold {{ $labels.when }}"
          runbook_url: deploy/runbooks/MuxReceivableLow.md

      - alert: MuxNoPeers
        expr: |
          max by (job, namespace) (mux_alarm_active{name="MuxNoPeers",isolated=""}
          or mux_alarm_active{name="MuxNoPeers"} unless on (job, namespace) mux_raft_has_quorum == 1)
        for: 2m
        labels: {severity: critical}
        annotations:
          summary: "{{ $labels.job }}: no payment can arrive, because every peer of every front node is offline"
          runbook_url: deploy/runbooks/MuxNoPeers.md

      - alert: MuxOfferUnreachable
        expr: |
          max by (job, namespace) (mux_alarm_active{name="MuxOfferUnreachable",isolated=""}
          or mux_alarm_active{name="MuxOfferUnreachable"} unless on (job, namespace) mux_raft_has_quorum == 1)
        for: 5m
        labels: {severity: critical}
        annotations:
          summary: "{{ $labels.job }}: payers cannot reach an active offer"
          runbook_url: deploy/runbooks/MuxOfferUnreachable.md

      - alert: MuxOfferSinglePath
        expr: |
          max by (job, namespace) (mux_alarm_active{name="MuxOfferSinglePath",isolated=""}
          or mux_alarm_active{name="MuxOfferSinglePath"} unless on (job, namespace) mux_raft_has_quorum == 1)
        for: 30m
        labels: {severity: warning}
        annotations:
          summary: "{{ $labels.job }}: only one path works for an active offer"
          runbook_url: deploy/runbooks/MuxOfferSinglePath.md

      - alert: MuxOfferPathFails
        expr: |
          max by (job, namespace, node) (mux_alarm_active{name="MuxOfferPathFails",isolated=""}
          or mux_alarm_active{name="MuxOfferPathFails"} unless on (job, namespace) mux_raft_has_quorum == 1)
        for: 30m
        labels: {severity: warning}
        annotations:
          summary: "{{ $labels.job }}: {{ $labels.node }} carries no requests for the active offers that name it"
          runbook_url: deploy/runbooks/MuxOfferPathFails.md

      - alert: MuxMoneyAtStake
        expr: |
          max by (job, namespace, alarm, node) (mux_alarm_active{name="MuxMoneyAtStake",alarm!="in_doubt",isolated=""}
          or mux_alarm_active{name="MuxMoneyAtStake",alarm!="in_doubt"} unless on (job, namespace) mux_raft_has_quorum == 1)
          or sum by (job, namespace, alarm) (increase(mux_alarms_total[10m])) > 0
        labels: {severity: critical}
        annotations:
          summary: "{{ $labels.job }}: funds are at risk and a payment needs an operator ({{ $labels.alarm }} {{ $labels.node }})"
          runbook_url: deploy/runbooks/MuxMoneyAtStake.md

      - alert: MuxPaymentNearDeadline
        expr: |
          max by (job, namespace, node) (mux_alarm_active{name="MuxPaymentNearDeadline",isolated=""}
          or mux_alarm_active{name="MuxPaymentNearDeadline"} unless on (job, namespace) mux_raft_has_quorum == 1)
        for: 1m
        labels: {severity: critical}
        annotations:
          summary: "{{ $labels.job }}: a held payment will fail within ten blocks"
          runbook_url: deploy/runbooks/MuxPaymentNearDeadline.md

      - alert: MuxCannotSend
        expr: |
          max by (job, namespace) (mux_alarm_active{name="MuxCannotSend",isolated=""}
          or mux_alarm_active{name="MuxCannotSend"} unless on (job, namespace) mux_raft_has_quorum == 1)
        for: 5m
        labels: {severity: critical}
        annotations:
          summary: "{{ $labels.job }}: outgoing payments fail, because no paying node can pay; muxcli status gives the cause"
          runbook_url: deploy/runbooks/MuxCannotSend.md

      - alert: MuxPaymentInDoubt
        expr: |
          max by (job, namespace) (mux_alarm_active{name="MuxPaymentInDoubt",isolated=""}
          or mux_alarm_active{name="MuxPaymentInDoubt"} unless on (job, namespace) mux_raft_has_quorum == 1)
        for: 1m
        labels: {severity: critical}
        annotations:
          summary: "{{ $labels.job }}: an outgoing payment is in doubt"
          runbook_url: deploy/runbooks/MuxPaymentInDoubt.md

      - alert: MuxNodeCannotPay
        expr: |
          max by (job, namespace) (mux_alarm_active{name="MuxNodeCannotPay",isolated=""}
          or mux_alarm_active{name="MuxNodeCannotPay"} unless on (job, namespace) mux_raft_has_quorum == 1)
        for: 1m
        labels: {severity: warning}
        annotations:
          summary: "{{ $labels.job }}: a paying node gets no new payments; muxcli status gives the cause"
          runbook_url: deploy/runbooks/MuxNodeCannotPay.md

      - alert: MuxPaymentStuck
        expr: |
          max by (job, namespace) (mux_alarm_active{name="MuxPaymentStuck",isolated=""}
          or mux_alarm_active{name="MuxPaymentStuck"} unless on (job, namespace) mux_raft_has_quorum == 1)
        for: 5m
        labels: {severity: warning}
        annotations:
          summary: "{{ $labels.job }}: an outgoing payment has been in flight for more than an hour"
          runbook_url: deploy/runbooks/MuxPaymentStuck.md

      - alert: MuxSendingNeedsReconciliation
        expr: |
          max by (job, namespace) (mux_alarm_active{name="MuxSendingNeedsReconciliation",isolated=""}
          or mux_alarm_active{name="MuxSendingNeedsReconciliation"} unless on (job, namespace) mux_raft_has_quorum == 1)
        for: 5m
        labels: {severity: warning}
        annotations:
          summary: "{{ $labels.job }}: sending is off until you reconcile the outgoing payments after the restore"
          runbook_url: deploy/runbooks/MuxSendingNeedsReconciliation.md

      - alert: MuxBudgetNearlyUsed
        expr: |
          max by (job, namespace, root_key) (mux_alarm_active{name="MuxBudgetNearlyUsed",isolated=""}
          or mux_alarm_active{name="MuxBudgetNearlyUsed"} unless on (job, namespace) mux_raft_has_quorum == 1)
        for: 5m
        labels: {severity: warning}
        annotations:
          summary: "{{ $labels.job }}: the budget of root key {{ $labels.root_key }} has used more than 90% of its limit per day"
          runbook_url: deploy/runbooks/MuxBudgetNearlyUsed.md

      - alert: MuxSendableLow
        expr: |
          max by (job, namespace) (mux_alarm_active{name="MuxSendableLow",isolated=""}
          or mux_alarm_active{name="MuxSendableLow"} unless on (job, namespace) mux_raft_has_quorum == 1)
        for: 5m
        labels: {severity: warning}
        annotations:
          summary: "{{ $labels.job }}: no paying node has the outbound liquidity for two payments that a budget allows"
          runbook_url: deploy/runbooks/MuxSendableLow.md

      - alert: MuxWebhookFails
        expr: |
          max by (job, namespace) (mux_alarm_active{name="MuxWebhookFails",cause=~"undelivered|missed",isolated=""}
          or mux_alarm_active{name="MuxWebhookFails",cause=~"undelivered|missed"} unless on (job, namespace) mux_raft_has_quorum == 1)
          or sum by (job, namespace) (increase(mux_webhook_deliveries_total{result="dead"}[1h])) > 0
        labels: {severity: warning}
        annotations:
          summary: "{{ $labels.job }}: a webhook event has been undelivered for 10 minutes, became a dead letter, or was missed"
          runbook_url: deploy/runbooks/MuxWebhookFails.md

      - alert: MuxCriticalFinding
        expr: |
          max by (job, namespace, name) (mux_alarm_active{severity="critical",isolated="",name!="MuxProxyAway"})
          unless on (job, namespace, name) label_replace(group by (job, namespace, alertname) (ALERTS{severity="critical"}), "name", "$1", "alertname", "(.+)")
        for: 5m
        labels: {severity: critical}
        annotations:
          summary: "{{ $labels.job }}: {{ $labels.name }} has a critical cause; muxcli status gives the remedy"
          runbook_url: deploy/runbooks/MuxCriticalFinding.md
