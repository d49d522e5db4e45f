# promtool test rules deploy/prometheus/mux.rules.test.yaml
# The rules that read mux_alarm_active are generated, so the first three tests stand for all of them.
rule_files: [mux.rules.yaml]
evaluation_interval: 15s

tests:
  - name: a finding of a replica that is cut off counts only if it is about that replica, or if no replica has a quorum
    interval: 1m
    input_series:
      - {series: 'mux_raft_has_quorum{job="mux",instance="mux-0"}', values: '1x9 0x10'}
      - {series: 'mux_raft_has_quorum{job="mux",instance="mux-1"}', values: '0x20'}
      - {series: 'mux_replica_info{job="mux",instance="mux-1",peer="2"}', values: '1x20'}
      - {series: 'mux_alarm_active{job="mux",instance="mux-1",name="MuxNoQuorum",isolated="true"}', values: '1x20'}
      - {series: 'mux_alarm_active{job="mux",instance="mux-1",name="MuxZoneMajority",zone="x",isolated="true"}', values: '1x20'}
      - {series: 'mux_alarm_active{job="mux",instance="mux-1",name="MuxDataLost",area="disks",peer="2"}', values: '1x20'}
      - {series: 'mux_alarm_active{job="mux",instance="mux-0",name="MuxDataLost",area="disks",peer="2"}', values: '1x20'}
    alert_rule_test:
      - {eval_time: 9m, alertname: MuxNoQuorum}
      - {eval_time: 9m, alertname: MuxZoneMajority}
      - eval_time: 9m
        alertname: MuxDataLost
        exp_alerts:
          - exp_labels: {job: mux, instance: mux-1, severity: critical}
            exp_annotations:
              summary: "mux: the files of mux-1 were deleted or replaced; do not restart it yet"
              runbook_url: deploy/runbooks/MuxDataLost.md
      - eval_time: 16m
        alertname: MuxZoneMajority
        exp_alerts:
          - exp_labels: {job: mux, zone: x, severity: warning}
            exp_annotations:
              summary: "mux: zone x holds a majority of the voters, so losing it would stop the cluster"
              runbook_url: deploy/runbooks/MuxZoneMajority.md

  - name: an alert fires only for the findings that it selects
    interval: 1m
    input_series:
      - {series: 'mux_replica_info{job="mux",instance="mux-1",peer="2"}', values: '1x20'}
      - {series: 'mux_alarm_active{job="mux",instance="mux-1",name="MuxClockWrong",peer="2"}', values: '1x17 stale'}
      - {series: 'mux_alarm_active{job="mux",instance="mux-1",name="MuxWebhookFails",cause="receiver"}', values: '_x8 1x12'}
    alert_rule_test:
      - eval_time: 6m
        alertname: MuxClockWrong
        exp_alerts:
          - exp_labels: {job: mux, instance: mux-1, peer: "2", severity: warning}
            exp_annotations:
              summary: "mux: the clock of replica mux-1 is wrong"
              runbook_url: deploy/runbooks/MuxClockWrong.md
      - {eval_time: 19m, alertname: MuxClockWrong}
      - {eval_time: 19m, alertname: MuxWebhookFails}

  - name: checks that stop fire an alert, and a check adds no second alert to that of a scraped proxy
    interval: 1m
    input_series:
      - {series: 'mux_build_info{job="mux",instance="mux-0",version="0.10.0"}', values: '1x14'}
      - {series: 'mux_alarm_checks_total{job="mux",instance="mux-0"}', values: '0 12x13'}
      - {series: 'mux_proxy_journal_needs_backup{job="lnd",instance="lnd-0",mux_cluster="/mux"}', values: '1x5 stale'}
      - {series: 'mux_alarm_active{job="mux",instance="mux-0",name="MuxJournalNeedsBackup",node="alice"}', values: '1x14'}
    alert_rule_test:
      - eval_time: 13m
        alertname: MuxChecksStopped
        exp_alerts:
          - exp_labels: {job: mux, instance: mux-0, severity: warning}
            exp_annotations:
              summary: "mux: mux-0 does not run its checks, so alerts may be missing"
              runbook_url: deploy/runbooks/MuxChecksStopped.md
      - eval_time: 5m
        alertname: MuxJournalNeedsBackup
        exp_alerts:
          - exp_labels: {job: lnd, instance: lnd-0, severity: warning}
            exp_annotations:
              summary: "lnd-0: take a backup, because the journal will soon lack data that a restore needs"
              runbook_url: deploy/runbooks/MuxJournalNeedsBackup.md
      - eval_time: 9m
        alertname: MuxJournalNeedsBackup
        exp_alerts:
          - exp_labels: {job: mux, node: alice, severity: warning}
            exp_annotations:
              summary: "alice: take a backup, because the journal will soon lack data that a restore needs"
              runbook_url: deploy/runbooks/MuxJournalNeedsBackup.md

  - name: a critical finding pages once, even if its own alert is a warning, and an alarm right after a start pages
    interval: 1m
    input_series:
      - {series: 'mux_alarm_active{job="mux",instance="mux-0",name="MuxRestoreIncomplete",severity="critical"}', values: '1x7'}
      - {series: 'mux_alarm_active{job="mux",instance="mux-0",name="MuxNoStream",severity="critical",node="alice"}', values: '1x7'}
      - {series: 'mux_alarm_active{job="mux",instance="mux-0",name="MuxZoneMajority",severity="warning",zone="x"}', values: '1x7'}
      - {series: 'mux_alarm_active{job="mux",instance="mux-1",name="MuxLinkDown",severity="critical",isolated="true"}', values: '1x7'}
      - {series: 'mux_alarms_total{job="mux",instance="mux-0",alarm="decided_part_lost"}', values: '0 1x6'}
    alert_rule_test:
      - {eval_time: 4m, alertname: MuxCriticalFinding}
      - eval_time: 6m
        alertname: MuxCriticalFinding
        exp_alerts:
          - exp_labels: {job: mux, name: MuxRestoreIncomplete, severity: critical}
            exp_annotations:
              summary: "mux: MuxRestoreIncomplete has a critical cause; muxcli status gives the remedy"
              runbook_url: deploy/runbooks/MuxCriticalFinding.md
      - eval_time: 2m
        alertname: MuxMoneyAtStake
        exp_alerts:
          - exp_labels: {job: mux, alarm: decided_part_lost, severity: critical}
            exp_annotations:
              summary: "mux: funds are at risk and a payment needs an operator (decided_part_lost )"
              runbook_url: deploy/runbooks/MuxMoneyAtStake.md

  - name: a rolling upgrade fires no alert
    interval: 15s
    # Each replica is down for one minute, and leadership moves at each restart.
    input_series:
      - {series: 'mux_ready{job="mux",instance="mux-0"}', values: '1x40 _x4 1x70'}
      - {series: 'mux_ready{job="mux",instance="mux-1"}', values: '1x30 _x4 1x70'}
      - {series: 'mux_ready{job="mux",instance="mux-2"}', values: '1x20 _x4 1x70'}
      - {series: 'mux_raft_has_quorum{job="mux",instance="mux-0"}', values: '1x40 _x4 1x70'}
      - {series: 'mux_raft_has_quorum{job="mux",instance="mux-1"}', values: '1x30 _x4 1x70'}
      - {series: 'mux_raft_members{job="mux",instance="mux-0"}', values: '3x70'}
      - {series: 'mux_raft_elections_total{job="mux",instance="mux-0"}', values: '0x20 1x10 3x70'}
    alert_rule_test:
      - {eval_time: 6m, alertname: MuxReplicaMissing}
      - {eval_time: 11m, alertname: MuxReplicaMissing}
      - {eval_time: 11m, alertname: MuxNoQuorum}
      - {eval_time: 15m, alertname: MuxSlow}

  - name: loss of one replica, then of a majority, then of all replicas
    interval: 15s
    input_series:
      - {series: 'mux_ready{job="mux",instance="mux-0"}', values: '1x80 0x40 _x400'}
      - {series: 'mux_ready{job="mux",instance="mux-1"}', values: '1x80 _x400'}
      - {series: 'mux_ready{job="mux",instance="mux-2"}', values: '1x20 _x400'}
      - {series: 'mux_raft_has_quorum{job="mux",instance="mux-0"}', values: '1x80 0x40 _x400'}
      - {series: 'mux_raft_members{job="mux",instance="mux-0"}', values: '3x120 _x400'}
      # A second, healthy cluster must not suppress the alert.
      - {series: 'mux_raft_has_quorum{job="other",instance="other-0"}', values: '1x600'}
    alert_rule_test:
      - {eval_time: 5m, alertname: MuxReplicaMissing}
      - eval_time: 17m
        alertname: MuxReplicaMissing
        exp_alerts:
          - exp_labels: {job: mux, severity: warning}
            exp_annotations:
              summary: "mux: a replica is not ready; another failure may stop the cluster"
              runbook_url: deploy/runbooks/MuxReplicaMissing.md
      - {eval_time: 19m, alertname: MuxNoQuorum}
      - eval_time: 22m
        alertname: MuxNoQuorum
        exp_alerts: &no_quorum
          - exp_labels: {job: mux, severity: critical}
            exp_annotations:
              summary: "mux: the cluster has no quorum and cannot accept new payments"
              runbook_url: deploy/runbooks/MuxNoQuorum.md
      - {eval_time: 45m, alertname: MuxNoQuorum, exp_alerts: *no_quorum}

  - name: the warning about a certificate keeps firing after its expiry
    interval: 1m
    input_series:
      - {series: 'mux_certificate_expiry_timestamp_seconds{job="mux",instance="mux-0",certificate="raft"}', values: '1800x70'}
      - {series: 'mux_alarm_active{job="mux",instance="mux-0",name="MuxCertificateEnds",certificate="raft",peer="1"}', values: '1x30 stale'}
    alert_rule_test:
      - eval_time: 65m
        alertname: MuxCertificateEnds
        exp_alerts:
          - exp_labels: {job: mux, certificate: raft, severity: warning}
            exp_annotations:
              summary: "mux: certificate raft expires within 14 days, or has expired"
              runbook_url: deploy/runbooks/MuxCertificateEnds.md

  - name: resource limits, latency and errors
    interval: 1m
    input_series:
      - {series: 'mux_ready{job="mux",instance="mux-0"}', values: '1x100'}
      - {series: 'mux_disk_full_in_seconds{job="mux",instance="mux-0"}', values: '7200x100'}
      - {series: 'process_open_fds{job="mux",instance="mux-0"}', values: '10x100'}
      - {series: 'process_max_fds{job="mux",instance="mux-0"}', values: '1000x100'}
      # Another program that is low on file descriptors must not trigger the alert.
      - {series: 'process_open_fds{job="db",instance="db-0"}', values: '990x100'}
      - {series: 'process_max_fds{job="db",instance="db-0"}', values: '1000x100'}
      - {series: 'mux_log_fsync_duration_seconds_bucket{job="mux",instance="mux-0",le="0.5"}', values: '0+0x100'}
      - {series: 'mux_log_fsync_duration_seconds_bucket{job="mux",instance="mux-0",le="1"}', values: '0+60x100'}
      - {series: 'mux_log_fsync_duration_seconds_bucket{job="mux",instance="mux-0",le="+Inf"}', values: '0+60x100'}
      - {series: 'mux_dropped_log_lines_total{job="lnd",instance="alice",kind="audit"}', values: '0x10 1x90'}
      - {series: 'mux_dropped_log_lines_total{job="lnd",instance="alice",kind="log"}', values: '0x100'}
      - {series: 'mux_grpc_server_handled_total{job="mux",instance="mux-0",method="a",code="Ok"}', values: '0+85x100'}
      # Invalid requests to the LND-compatible API do not count as failures.
      - {series: 'mux_grpc_server_handled_total{job="mux",instance="mux-0",method="lnrpc.Lightning/LookupInvoice",code="Unknown"}', values: '0+5x100'}
      - {series: 'mux_grpc_server_handled_total{job="mux",instance="mux-0",method="a",code="Unavailable"}', values: '0+10x100'}
      - {series: 'kube_cronjob_created{namespace="pay",cronjob="mux-backup"}', values: '-90000x100'}
    alert_rule_test:
      - eval_time: 30m
        alertname: MuxRoomEnds
        exp_alerts:
          - exp_labels: {job: mux, instance: mux-0, what: disk, severity: warning}
            exp_annotations:
              summary: "mux: mux-0 has little of its disk left, which lasts 2h 0m 0s at the current rate"
              runbook_url: deploy/runbooks/MuxRoomEnds.md
      - eval_time: 30m
        alertname: MuxSlow
        exp_alerts:
          - exp_labels: {job: mux, instance: mux-0, what: disk, severity: warning}
            exp_annotations:
              summary: "mux: Raft commits are delayed by the disk (mux-0)"
              runbook_url: deploy/runbooks/MuxSlow.md
      - {eval_time: 10m, alertname: MuxLogLinesDropped}
      - eval_time: 15m
        alertname: MuxLogLinesDropped
        exp_alerts:
          - exp_labels: {job: lnd, instance: alice, kind: audit, severity: warning}
            exp_annotations:
              summary: "lnd: alice dropped audit lines"
              runbook_url: deploy/runbooks/MuxLogLinesDropped.md
      - eval_time: 30m
        alertname: MuxApiFails
        exp_alerts:
          - exp_labels: {job: mux, severity: warning}
            exp_annotations:
              summary: "mux: 10% of API calls are failing"
              runbook_url: deploy/runbooks/MuxApiFails.md
      - eval_time: 30m
        alertname: MuxBackupOld
        exp_alerts:
          - exp_labels: {namespace: pay, cronjob: mux-backup, severity: warning}
            exp_annotations:
              summary: "mux-backup: a backup is overdue"
              runbook_url: deploy/runbooks/MuxBackupOld.md

  - name: proxies next to LND nodes
    interval: 15s
    input_series:
      - {series: 'mux_proxy_seat_held{job="lnd",instance="alice"}', values: '1x8 0x40'}
      - {series: 'mux_proxy_seat_held{job="lnd",instance="bob"}', values: '1x48'}
      - {series: 'mux_proxy_clients{job="lnd",instance="bob",client="firewall"}', values: '1x8 0x40'}
      - {series: 'mux_proxy_htlcs{job="lnd",instance="bob",client="firewall"}', values: '0x12 3x36'}
      # No HTLCs are waiting for this client.
      - {series: 'mux_proxy_clients{job="lnd",instance="bob",client="cluster"}', values: '0x48'}
      - {series: 'mux_proxy_htlcs{job="lnd",instance="bob",client="cluster"}', values: '0x48'}
    alert_rule_test:
      - {eval_time: 2m, alertname: MuxProxyAway}
      - eval_time: 6m
        alertname: MuxProxyAway
        exp_alerts:
          - exp_labels: {job: lnd, instance: alice, client: LND, severity: critical}
            exp_annotations:
              summary: "alice: HTLCs are failing or waiting because the proxy is disconnected from LND"
              runbook_url: deploy/runbooks/MuxProxyAway.md
          - exp_labels: {job: lnd, instance: bob, client: firewall, severity: critical}
            exp_annotations:
              summary: "bob: HTLCs are failing or waiting because the proxy is disconnected from firewall"
              runbook_url: deploy/runbooks/MuxProxyAway.md

  - name: a node in maintenance excuses one proxy, and no other node of its cluster
    interval: 1m
    input_series:
      - {series: 'mux_proxy_seat_held{job="lnd",instance="lnd-0"}', values: '0x20'}
      - {series: 'mux_alarm_active{job="mux",instance="mux-0",name="MuxNodeInMaintenance",node="alice",cause="behind_proxy"}', values: '1x9 stale'}
      - {series: 'mux_alarm_active{job="mux",instance="mux-1",name="MuxNodeInMaintenance",node="alice",cause="behind_proxy"}', values: '1x9 stale'}
      # A replica that is cut off does not learn that the node was enabled.
      - {series: 'mux_alarm_active{job="mux",instance="mux-2",name="MuxNodeInMaintenance",node="alice",cause="behind_proxy",isolated="true"}', values: '1x20'}
      # Prometheus does not scrape this node's proxy.
      - {series: 'mux_alarm_active{job="mux",instance="mux-0",name="MuxProxyAway",node="bob",what="LND"}', values: '_x5 1x3 stale'}
    alert_rule_test:
      - {eval_time: 4m, alertname: MuxProxyAway}
      - eval_time: 8m
        alertname: MuxProxyAway
        exp_alerts:
          - exp_labels: {job: mux, node: bob, what: LND, severity: critical}
            exp_annotations:
              summary: "bob: HTLCs are failing or waiting because the proxy is disconnected from LND"
              runbook_url: deploy/runbooks/MuxProxyAway.md
      - eval_time: 13m
        alertname: MuxProxyAway
        exp_alerts:
          - exp_labels: {job: lnd, instance: lnd-0, client: LND, severity: critical}
            exp_annotations:
              summary: "lnd-0: HTLCs are failing or waiting because the proxy is disconnected from LND"
              runbook_url: deploy/runbooks/MuxProxyAway.md

  - name: the proxy of a standby LND raises no alert while the leader's proxy has its node
    interval: 1m
    input_series:
      - {series: 'mux_proxy_seat_held{job="lnd",instance="lnd-0"}', values: '1x20 stale'}
      - {series: 'mux_proxy_seat_held{job="lnd",instance="lnd-1"}', values: '0x30'}
      - {series: 'mux_proxy_lnd_waiting{job="lnd",instance="lnd-1"}', values: '1x30'}
      - {series: 'mux_proxy_journal_gaps{job="lnd",instance="lnd-1",kind="not_started"}', values: '1x30'}
      - {series: 'mux_proxy_journal_needs_backup{job="lnd",instance="lnd-1"}', values: '1x30'}
    alert_rule_test:
      - {eval_time: 19m, alertname: MuxProxyAway}
      - {eval_time: 19m, alertname: MuxJournalGap}
      - {eval_time: 19m, alertname: MuxJournalNeedsBackup}
      - eval_time: 25m
        alertname: MuxProxyAway
        exp_alerts:
          - exp_labels: {job: lnd, instance: lnd-1, client: LND, severity: critical}
            exp_annotations:
              summary: "lnd-1: HTLCs are failing or waiting because the proxy is disconnected from LND"
              runbook_url: deploy/runbooks/MuxProxyAway.md

  - name: a single LND that waits to start raises an alert, unless it is in maintenance
    interval: 1m
    input_series:
      - {series: 'mux_proxy_seat_held{job="lnd",instance="lnd-0"}', values: '0x20'}
      - {series: 'mux_proxy_lnd_waiting{job="lnd",instance="lnd-0"}', values: '1x20'}
      - {series: 'mux_alarm_active{job="mux",instance="mux-0",name="MuxNodeInMaintenance",node="alice",cause="behind_proxy"}', values: '1x9 stale'}
      - {series: 'mux_alarm_active{job="mux",instance="mux-0",name="MuxProxyAway",node="alice",what="LND"}', values: '_x10 1x10'}
      # Another node's proxy excuses this one, so only the replicas report the outage.
      - {series: 'mux_proxy_seat_held{job="lnd",instance="lnd-1"}', values: '_x10 1x10'}
    alert_rule_test:
      - {eval_time: 8m, alertname: MuxProxyAway}
      - eval_time: 13m
        alertname: MuxProxyAway
        exp_alerts:
          - exp_labels: {job: mux, node: alice, what: LND, severity: critical}
            exp_annotations:
              summary: "alice: HTLCs are failing or waiting because the proxy is disconnected from LND"
              runbook_url: deploy/runbooks/MuxProxyAway.md

  - name: standby proxies
    interval: 1m
    input_series:
      - {series: 'mux_proxy_seat_held{job="lnd",instance="alice"}', values: '1x20'}
      - {series: 'mux_proxy_standbys{job="lnd",instance="alice"}', values: '1 0 1 0x17'}
      # LND is down, which MuxProxyAway reports.
      - {series: 'mux_proxy_seat_held{job="lnd",instance="bob"}', values: '0x20'}
      - {series: 'mux_proxy_standbys{job="lnd",instance="bob"}', values: '0x20'}
    alert_rule_test:
      - {eval_time: 12m, alertname: MuxProxyNoStandby}
      - eval_time: 15m
        alertname: MuxProxyNoStandby
        exp_alerts:
          - exp_labels: {job: lnd, instance: alice, severity: warning}
            exp_annotations:
              summary: "alice: the proxy has no standby, so a crash would fail payments"
              runbook_url: deploy/runbooks/MuxProxyNoStandby.md

  - name: a dead letter fires for an hour
    interval: 1m
    input_series:
      - {series: 'mux_webhook_deliveries_total{job="mux",namespace="a",instance="mux-0",result="dead"}', values: '0x29 1x90'}
    alert_rule_test:
      - {eval_time: 20m, alertname: MuxWebhookFails}
      - eval_time: 35m
        alertname: MuxWebhookFails
        exp_alerts:
          - exp_labels: {job: mux, namespace: a, severity: warning}
            exp_annotations:
              summary: "mux: a webhook event has been undelivered for 10 minutes, became a dead letter, or was missed"
              runbook_url: deploy/runbooks/MuxWebhookFails.md
      - {eval_time: 95m, alertname: MuxWebhookFails}

  - name: a healthy release with the same name in another namespace hides no outage
    interval: 15s
    input_series:
      - {series: 'mux_raft_has_quorum{job="mux",namespace="a",instance="mux-0"}', values: '1x4 0x20'}
      - {series: 'mux_lnd_stream_up{job="mux",namespace="a",instance="mux-0",node="alice"}', values: '1x4 0x20'}
      - {series: 'mux_lnd_stream_missing_seconds{job="mux",namespace="a",instance="mux-0",node="alice"}', values: '0x24'}
      - {series: 'mux_raft_has_quorum{job="mux",namespace="b",instance="mux-0"}', values: '1x24'}
      - {series: 'mux_lnd_stream_up{job="mux",namespace="b",instance="mux-0",node="alice"}', values: '1x24'}
    alert_rule_test:
      - {eval_time: 1m, alertname: MuxNoStream}
      - eval_time: 3m
        alertname: MuxNoQuorum
        exp_alerts:
          - exp_labels: {job: mux, namespace: a, severity: critical}
            exp_annotations:
              summary: "mux: the cluster has no quorum and cannot accept new payments"
              runbook_url: deploy/runbooks/MuxNoQuorum.md
      - eval_time: 3m
        alertname: MuxNoStream
        exp_alerts:
          - exp_labels: {job: mux, namespace: a, node: alice, severity: critical}
            exp_annotations:
              summary: "mux: no replica holds the interceptor stream of LND alice, so it fails every new HTLC"
              runbook_url: deploy/runbooks/MuxNoStream.md

  - name: pressure on a channel fires if it lasts, even with short gaps
    interval: 1m
    input_series:
      - {series: 'mux_channels_under_pressure{job="mux",instance="mux-0",node="alice"}', values: '1x4 0 1x4 0 1x4'}
      - {series: 'mux_channels_under_pressure{job="mux",instance="mux-0",node="bob"}', values: '0x5 1x2 0x10'}
    alert_rule_test:
      - {eval_time: 9m, alertname: MuxChannelsUnderPressure}
      - eval_time: 12m
        alertname: MuxChannelsUnderPressure
        exp_alerts:
          - exp_labels: {job: mux, node: alice, severity: warning}
            exp_annotations:
              summary: "mux: incomplete payments use their whole share of the HTLC slots on a channel of LND alice"
              runbook_url: deploy/runbooks/MuxChannelsUnderPressure.md

  - name: a degraded firewall fires unless it recovers
    interval: 1m
    input_series:
      - {series: 'mux_firewall_degraded{job="proxy",instance="alice"}', values: '1x20'}
      - {series: 'mux_firewall_degraded{job="proxy",instance="bob"}', values: '1x5 0x15'}
    alert_rule_test:
      - {eval_time: 9m, alertname: MuxFirewallDegraded}
      - eval_time: 12m
        alertname: MuxFirewallDegraded
        exp_alerts:
          - exp_labels: {job: proxy, instance: alice, severity: warning}
            exp_annotations:
              summary: "alice: the firewall cannot apply its rules, or cannot keep them across a restart"
              runbook_url: deploy/runbooks/MuxFirewallDegraded.md

  - name: the firewall fires for a sustained share of forwards, but not for a burst, a trickle or a blocked peer
    interval: 1m
    input_series:
      - {series: 'mux_firewall_forwards_total{job="proxy",instance="enforcing"}', values: '0+30x60'}
      - {series: 'mux_firewall_limited_total{job="proxy",instance="enforcing",action="rejected",rule="reserved_slots"}', values: '0+10x60'}
      - {series: 'mux_firewall_forwards_total{job="proxy",instance="observing"}', values: '0+40x60'}
      - {series: 'mux_firewall_limited_total{job="proxy",instance="observing",action="rejected",rule="max_pending"}', values: '0x60'}
      - {series: 'mux_firewall_limited_total{job="proxy",instance="observing",action="would_reject",rule="max_pending"}', values: '0+20x60'}
      - {series: 'mux_firewall_forwards_total{job="proxy",instance="busy"}', values: '0+100x60'}
      - {series: 'mux_firewall_limited_total{job="proxy",instance="busy",action="rejected",rule="max_pending"}', values: '0+5x60'}
      - {series: 'mux_firewall_forwards_total{job="proxy",instance="burst"}', values: '0+10x60'}
      - {series: 'mux_firewall_limited_total{job="proxy",instance="burst",action="rejected",rule="max_pending"}', values: '0x30 500x30'}
      - {series: 'mux_firewall_forwards_total{job="proxy",instance="trickle"}', values: '0x60'}
      - {series: 'mux_firewall_limited_total{job="proxy",instance="trickle",action="rejected",rule="max_pending"}', values: '0+0.5x60'}
      - {series: 'mux_firewall_forwards_total{job="proxy",instance="blocking"}', values: '0+10x60'}
      - {series: 'mux_firewall_limited_total{job="proxy",instance="blocking",action="rejected",rule="block"}', values: '0+50x60'}
      - {series: 'mux_firewall_limited_total{job="proxy",instance="blocking",action="rejected",rule="max_pending"}', values: '0x60'}
    alert_rule_test:
      - {eval_time: 29m, alertname: MuxFirewallRejects}
      - eval_time: 40m
        alertname: MuxFirewallRejects
        exp_alerts:
          - exp_labels: {job: proxy, instance: enforcing, action: rejected, severity: warning}
            exp_annotations:
              summary: "enforcing: the firewall rejects 25% of forwards"
              runbook_url: deploy/runbooks/MuxFirewallRejects.md
          - exp_labels: {job: proxy, instance: observing, action: would_reject, severity: warning}
            exp_annotations:
              summary: "observing: the firewall would reject 50% of forwards"
              runbook_url: deploy/runbooks/MuxFirewallRejects.md

  - name: the journal's alerts fire until their causes end, even if a disk fails only at times
    interval: 15s
    input_series:
      - {series: 'mux_proxy_journal_failing{instance="alice"}', values: '0x60 1 1 0 1 0 1 1 0 1 0 1 1 0 1 1 0 1 1 0 0x40'}
      - {series: 'mux_proxy_journal_failing{instance="bob"}', values: '0x69 1 0x50'}
      - {series: 'mux_proxy_journal_volatile{instance="alice"}', values: '1x80 0x40'}
      - {series: 'mux_proxy_journal_needs_backup{instance="alice"}', values: '1x80 0x40'}
      # Only the replicas know whether another proxy has what this copy lacks.
      - {series: 'mux_proxy_log_copy_needs_backup{instance="bob"}', values: '1x80 0x40'}
      - {series: 'mux_fenced_nodes{job="mux",instance="mux-0"}', values: '2x80 0x40'}
      - {series: 'mux_proxy_journal_gaps{instance="alice",kind="damaged"}', values: '1x80 0x40'}
      - {series: 'mux_proxy_journal_gaps{instance="alice",kind="crashed"}', values: '0x70 1x3 0x40'}
      - {series: 'mux_proxy_journal_gaps{instance="alice",kind="slot_not_held"}', values: '1x120'}
    alert_rule_test:
      - eval_time: 18m
        alertname: MuxJournalFailing
        exp_alerts:
          - exp_labels: {instance: alice, severity: warning}
            exp_annotations:
              summary: "alice: the proxy cannot write its receipt journal"
              runbook_url: deploy/runbooks/MuxJournalFailing.md
      - {eval_time: 25m, alertname: MuxJournalFailing}
      - eval_time: 18m
        alertname: MuxJournalVolatile
        exp_alerts:
          - exp_labels: {instance: alice, severity: warning}
            exp_annotations:
              summary: "alice: the receipt journal is not on persistent storage"
              runbook_url: deploy/runbooks/MuxJournalVolatile.md
      - {eval_time: 25m, alertname: MuxJournalVolatile}
      - eval_time: 18m
        alertname: MuxJournalNeedsBackup
        exp_alerts:
          - exp_labels: {instance: alice, severity: warning}
            exp_annotations:
              summary: "alice: take a backup, because the journal will soon lack data that a restore needs"
              runbook_url: deploy/runbooks/MuxJournalNeedsBackup.md
      - {eval_time: 25m, alertname: MuxJournalNeedsBackup}
      - eval_time: 18m
        alertname: MuxJournalGap
        exp_alerts:
          - exp_labels: {instance: alice, kind: damaged, severity: warning}
            exp_annotations:
              summary: "alice: the receipt journal has a gap (damaged); take a backup"
              runbook_url: deploy/runbooks/MuxJournalGap.md
      - {eval_time: 25m, alertname: MuxJournalGap}
      - eval_time: 18m
        alertname: MuxClusterFenced
        exp_alerts:
          - exp_labels: {job: mux, severity: critical}
            exp_annotations:
              summary: "mux: a proxy serves another generation of this cluster"
              runbook_url: deploy/runbooks/MuxClusterFenced.md
      - {eval_time: 25m, alertname: MuxClusterFenced}
