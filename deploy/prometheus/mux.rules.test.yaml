# promtool test rules deploy/prometheus/mux.rules.test.yaml
rule_files: [mux.rules.yaml]
evaluation_interval: 15s

tests:
  - name: a rolling upgrade fires no alert unless it stalls
    interval: 15s
    # Each replica is down for one minute, and leadership moves at each restart.
    input_series:
      - {series: 'mux_ready{job="mux",instance="mux-0"}', values: '1x40 _x4 1x2000'}
      - {series: 'mux_ready{job="mux",instance="mux-1"}', values: '1x30 _x4 1x2010'}
      - {series: 'mux_ready{job="mux",instance="mux-2"}', values: '1x20 _x4 1x2020'}
      - {series: 'mux_raft_has_quorum{job="mux",instance="mux-0"}', values: '1x40 _x4 1x2000'}
      - {series: 'mux_raft_has_quorum{job="mux",instance="mux-1"}', values: '1x30 _x4 1x2010'}
      - {series: 'mux_raft_replication_lag_entries{job="mux",instance="mux-0",peer="2"}', values: '0x2050'}
      - {series: 'mux_raft_replication_lag_entries{job="mux",instance="mux-0",peer="3"}', values: '0x2050'}
      - {series: 'mux_raft_elections_total{job="mux",instance="mux-0"}', values: '0x20 1x10 3x2010'}
      - {series: 'mux_build_info{job="mux",instance="mux-0",version="1.0.0"}', values: '1x2050'}
      - {series: 'mux_build_info{job="mux",instance="mux-2",version="1.1.0"}', values: '_x24 1x2020'}
    alert_rule_test:
      - {eval_time: 6m, alertname: MuxReplicaMissing}
      - {eval_time: 11m, alertname: MuxReplicaMissing}
      - {eval_time: 11m, alertname: MuxNoQuorum}
      - {eval_time: 15m, alertname: MuxSlow}
      - {eval_time: 3h, alertname: MuxVersionsDiffer}
      - eval_time: 5h
        alertname: MuxVersionsDiffer
        exp_alerts:
          - exp_labels: {job: mux, severity: warning}
            exp_annotations:
              summary: "mux: replicas have been running different versions for 4 hours"
              runbook_url: deploy/runbooks/MuxVersionsDiffer.md

  - name: loss of one replica, then of a majority, then of all replicas
    interval: 15s
    input_series:
      - {series: 'mux_ready{job="mux",instance="mux-0"}', values: '1x80 0x40 _x400'}
      - {series: 'mux_ready{job="mux",instance="mux-1"}', values: '1x80 _x400'}
      - {series: 'mux_ready{job="mux",instance="mux-2"}', values: '1x20 _x400'}
      - {series: 'mux_raft_has_quorum{job="mux",instance="mux-0"}', values: '1x80 0x40 _x400'}
      - {series: 'mux_raft_replication_lag_entries{job="mux",instance="mux-0",peer="2"}', values: '0x120 _x400'}
      - {series: 'mux_raft_replication_lag_entries{job="mux",instance="mux-0",peer="3"}', values: '0x120 _x400'}
      # A second, healthy cluster must not suppress the alert.
      - {series: 'mux_raft_has_quorum{job="other",instance="other-0"}', values: '1x600'}
    alert_rule_test:
      - {eval_time: 5m, alertname: MuxReplicaMissing}
      - eval_time: 17m
        alertname: MuxReplicaMissing
        exp_alerts:
          - exp_labels: {job: mux, severity: warning}
            exp_annotations:
              summary: "mux: only 2 replicas are ready; another failure may stop the cluster"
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

  - name: LND nodes and their payments
    interval: 15s
    input_series:
      # Only the leader reports this value. Followers report 0.
      - {series: 'mux_lnd_stream_missing_seconds{job="mux",instance="mux-0",node="alice"}', values: '0x8 5+15x20'}
      - {series: 'mux_lnd_stream_missing_seconds{job="mux",instance="mux-1",node="alice"}', values: '0x40'}
      - {series: 'mux_front_node_healthy{job="mux",instance="mux-0",node="alice"}', values: '1x8 0x60'}
      - {series: 'mux_front_node_healthy{job="mux",instance="mux-0",node="bob"}', values: '1x60'}
      - {series: 'mux_htlc_min_blocks_to_deadline{job="mux",instance="mux-0",node="alice"}', values: '1000x8 9x40'}
      - {series: 'mux_alarms_total{job="mux",instance="mux-0",alarm="decided_part_lost"}', values: '0x8 1x100'}
      - {series: 'mux_htlc_unconfirmed{job="mux",instance="mux-1",node="bob"}', values: '0x80 1x20'}
    alert_rule_test:
      - {eval_time: 2m, alertname: MuxNoStream}
      - {eval_time: 2m, alertname: MuxPaymentNearDeadline}
      - {eval_time: 2m, alertname: MuxMoneyAtStake}
      - eval_time: 3m
        alertname: MuxNoStream
        exp_alerts:
          - exp_labels: {job: mux, node: alice, severity: critical}
            exp_annotations:
              summary: "mux: no replica holds the interceptor stream of LND alice, so it fails every new HTLC"
              runbook_url: deploy/runbooks/MuxNoStream.md
      - eval_time: 4m
        alertname: MuxPaymentNearDeadline
        exp_alerts:
          - exp_labels: {job: mux, node: alice, severity: critical}
            exp_annotations:
              summary: "mux: LND alice will automatically fail a held payment in 9 blocks"
              runbook_url: deploy/runbooks/MuxPaymentNearDeadline.md
      - eval_time: 4m
        alertname: MuxMoneyAtStake
        exp_alerts:
          - exp_labels: {job: mux, alarm: decided_part_lost, severity: critical}
            exp_annotations:
              summary: "mux: funds are at risk and a payment needs an operator (decided_part_lost )"
              runbook_url: deploy/runbooks/MuxMoneyAtStake.md
      - eval_time: 22m
        alertname: MuxMoneyAtStake
        exp_alerts:
          - exp_labels: {job: mux, alarm: unconfirmed, node: bob, severity: critical}
            exp_annotations:
              summary: "mux: funds are at risk and a payment needs an operator (unconfirmed bob)"
              runbook_url: deploy/runbooks/MuxMoneyAtStake.md
      - eval_time: 8m
        alertname: MuxFrontNodeUnused
        exp_alerts:
          - exp_labels: {job: mux, node: alice, severity: warning}
            exp_annotations:
              summary: "mux: the route hints of new invoices omit LND alice"
              runbook_url: deploy/runbooks/MuxFrontNodeUnused.md

  - name: resource limits, expiry, latency and errors
    interval: 1m
    input_series:
      - {series: 'mux_ready{job="mux",instance="mux-0"}', values: '1x100'}
      - {series: 'mux_data_dir_free_bytes{job="mux",instance="mux-0"}', values: '14x100'}
      - {series: 'mux_data_dir_size_bytes{job="mux",instance="mux-0"}', values: '100x100'}
      - {series: 'process_open_fds{job="mux",instance="mux-0"}', values: '10x100'}
      - {series: 'process_max_fds{job="mux",instance="mux-0"}', values: '1000x100'}
      # Another program that is low on file descriptors must not trigger the alert.
      - {series: 'process_open_fds{job="db",instance="db-0"}', values: '990x100'}
      - {series: 'process_max_fds{job="db",instance="db-0"}', values: '1000x100'}
      - {series: 'mux_certificate_expiry_timestamp_seconds{job="mux",instance="mux-0",certificate="api"}', values: '864000x100'}
      - {series: 'mux_certificate_expiry_timestamp_seconds{job="mux",instance="mux-0",certificate="lnd-gone"}', values: '1e18x100'}
      - {series: 'mux_log_fsync_duration_seconds_bucket{job="mux",instance="mux-0",le="0.5"}', values: '0+0x100'}
      - {series: 'mux_log_fsync_duration_seconds_bucket{job="mux",instance="mux-0",le="1"}', values: '0+60x100'}
      - {series: 'mux_log_fsync_duration_seconds_bucket{job="mux",instance="mux-0",le="+Inf"}', values: '0+60x100'}
      - {series: 'mux_raft_clock_differs{job="mux",instance="mux-0",peer="2"}', values: '1x100'}
      - {series: 'mux_state_differs{job="mux",instance="mux-0",peer="3"}', values: '0 1x100'}
      - {series: 'mux_dropped_log_lines_total{job="mux",instance="mux-0",kind="audit"}', values: '0x10 1x90'}
      - {series: 'mux_dropped_log_lines_total{job="mux",instance="mux-0",kind="log"}', values: '0x100'}
      - {series: 'mux_reload_failures_total{job="mux",instance="mux-0"}', values: '0x10 1x90'}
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
              summary: "mux: mux-0 has only 14% of its disk left"
              runbook_url: deploy/runbooks/MuxRoomEnds.md
      - eval_time: 90m
        alertname: MuxCertificateEnds
        exp_alerts:
          - exp_labels: {job: mux, certificate: api, severity: warning}
            exp_annotations:
              summary: "mux: certificate api expires in 9d 22h 30m 0s"
              runbook_url: deploy/runbooks/MuxCertificateEnds.md
      - eval_time: 30m
        alertname: MuxSlow
        exp_alerts:
          - exp_labels: {job: mux, instance: mux-0, what: disk, severity: warning}
            exp_annotations:
              summary: "mux: Raft commits are delayed by the disk (mux-0)"
              runbook_url: deploy/runbooks/MuxSlow.md
      - eval_time: 30m
        alertname: MuxClockWrong
        exp_alerts:
          - exp_labels: {job: mux, peer: "2", severity: warning}
            exp_annotations:
              summary: "mux: the clock of replica 2 is wrong"
              runbook_url: deploy/runbooks/MuxClockWrong.md
      - eval_time: 1m
        alertname: MuxStateDiffers
        exp_alerts:
          - exp_labels: {job: mux, peer: "3", severity: critical}
            exp_annotations:
              summary: "mux: the state of replica 3 has diverged, and the leader ordered it to stop"
              runbook_url: deploy/runbooks/MuxStateDiffers.md
      - {eval_time: 10m, alertname: MuxLogLinesDropped}
      - eval_time: 15m
        alertname: MuxLogLinesDropped
        exp_alerts:
          - exp_labels: {job: mux, instance: mux-0, kind: audit, severity: warning}
            exp_annotations:
              summary: "mux: mux-0 dropped audit lines"
              runbook_url: deploy/runbooks/MuxLogLinesDropped.md
      - {eval_time: 10m, alertname: MuxReloadFails}
      - eval_time: 15m
        alertname: MuxReloadFails
        exp_alerts:
          - exp_labels: {job: mux, instance: mux-0, severity: warning}
            exp_annotations:
              summary: "mux: mux-0 cannot load a new certificate or macaroon"
              runbook_url: deploy/runbooks/MuxReloadFails.md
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
              summary: "mux-backup: no backup has succeeded for a day"
              runbook_url: deploy/runbooks/MuxBackupOld.md

  - name: backups without Kubernetes
    interval: 4m
    input_series:
      # One replica records a single backup, and later resets the metric when it restarts.
      - {series: 'mux_backup_stored_timestamp_seconds{job="mux",instance="a"}', values: '0x14 3600x260 0x200'}
      - {series: 'mux_backup_stored_timestamp_seconds{job="mux",instance="b"}', values: '0x500'}
      - {series: 'mux_ready{job="mux",instance="a"}', values: '1x500'}
      # Neither of these must fire: a cluster that is less than a day old, and one that the chart's CronJob backs up.
      - {series: 'mux_backup_stored_timestamp_seconds{job="new",instance="a"}', values: '_x150 0x350'}
      - {series: 'mux_ready{job="new",instance="a"}', values: '_x150 1x350'}
      - {series: 'mux_backup_stored_timestamp_seconds{job="pods",namespace="pay",instance="mux-0"}', values: '0x500'}
      - {series: 'mux_ready{job="pods",namespace="pay",instance="mux-0"}', values: '1x500'}
    alert_rule_test:
      - {eval_time: 24h50m, alertname: MuxBackupOld}
      - eval_time: 26h
        alertname: MuxBackupOld
        exp_alerts:
          - exp_labels: {job: mux, severity: warning}
            exp_annotations:
              summary: "mux: no backup has succeeded for a day"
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

  - name: a channel stays unverified
    interval: 1m
    input_series:
      - {series: 'mux_front_node_unverified_channels{job="mux",instance="mux-0",node="alice"}', values: 1x20 0x5}
    alert_rule_test:
      - {eval_time: 10m, alertname: MuxChannelUnverified}
      - eval_time: 20m
        alertname: MuxChannelUnverified
        exp_alerts:
          - exp_labels: {job: mux, node: alice, severity: warning}
            exp_annotations:
              summary: "mux: LND alice has a channel that cannot carry hold invoices until LND restarts"
              runbook_url: deploy/runbooks/MuxChannelUnverified.md
      - {eval_time: 22m, alertname: MuxChannelUnverified}

  - name: a macaroon lacks a permission until it is replaced
    interval: 1m
    input_series:
      - {series: 'mux_guarantee_off{job="mux",instance="mux-0",cause="permission"}', values: '1x20 0x9'}
      - {series: 'mux_guarantee_off{job="mux",instance="mux-0",cause="no_proxy"}', values: '1x30'}
    alert_rule_test:
      - {eval_time: 10m, alertname: MuxGuaranteeOff}
      - eval_time: 20m
        alertname: MuxGuaranteeOff
        exp_alerts:
          - exp_labels: {job: mux, cause: permission, severity: warning}
            exp_annotations:
              summary: "mux: a guarantee does not hold (permission); muxcli status gives the remedy"
              runbook_url: deploy/runbooks/MuxGuaranteeOff.md
      - {eval_time: 22m, alertname: MuxGuaranteeOff}

  - name: one replica has another webhooks.allow for 20 minutes, and a record is rejected
    interval: 1m
    input_series:
      - {series: 'mux_raft_has_quorum{job="mux",instance="mux-0"}', values: '1x30'}
      - {series: 'mux_raft_has_quorum{job="mux",instance="mux-1"}', values: '1x30'}
      - {series: 'mux_setting_fingerprint{job="mux",instance="mux-0",key="webhooks.allow"}', values: '7x30'}
      - {series: 'mux_setting_fingerprint{job="mux",instance="mux-1",key="webhooks.allow"}', values: '8x20 7x9'}
      # None of these must fire: a key of a removed node, and a replica without a quorum.
      - {series: 'mux_setting_fingerprint{job="mux",instance="mux-0",key="front_nodes.a.zone"}', values: '0x30'}
      - {series: 'mux_setting_fingerprint{job="mux",instance="mux-1",key="front_nodes.a.zone"}', values: '5x30'}
      - {series: 'mux_raft_has_quorum{job="mux",instance="mux-2"}', values: '0x30'}
      - {series: 'mux_setting_fingerprint{job="mux",instance="mux-2",key="webhooks.allow"}', values: '9x30'}
      - {series: 'mux_rejected_records{job="mux",instance="mux-0"}', values: '0x10 1x19'}
    alert_rule_test:
      - {eval_time: 10m, alertname: MuxConfigurationDiffers}
      - eval_time: 20m
        alertname: MuxConfigurationDiffers
        exp_alerts:
          - exp_labels: {job: mux, key: webhooks.allow, severity: warning}
            exp_annotations:
              summary: "mux: webhooks.allow differs between the replicas; muxcli status names them"
              runbook_url: deploy/runbooks/MuxConfigurationDiffers.md
      - {eval_time: 22m, alertname: MuxConfigurationDiffers}
      - {eval_time: 10m, alertname: MuxDefinitionRejected}
      - eval_time: 12m
        alertname: MuxDefinitionRejected
        exp_alerts:
          - exp_labels: {job: mux, severity: critical}
            exp_annotations:
              summary: "mux: a privileged record in the Raft log has a wrong MAC, and is ignored"
              runbook_url: deploy/runbooks/MuxDefinitionRejected.md

  - name: a replica lacks the credential key for ten minutes
    interval: 1m
    input_series:
      - {series: 'mux_credential_key_missing{job="mux",instance="mux-0"}', values: '0x20'}
      - {series: 'mux_credential_key_missing{job="mux",instance="mux-1"}', values: '1x10 0x9'}
    alert_rule_test:
      - {eval_time: 1m, alertname: MuxCredentialKeyMissing}
      - eval_time: 5m
        alertname: MuxCredentialKeyMissing
        exp_alerts:
          - exp_labels: {job: mux, instance: mux-1, severity: critical}
            exp_annotations:
              summary: "mux-1 lacks the credential key, so it accepts no macaroon"
              runbook_url: deploy/runbooks/MuxCredentialKeyMissing.md
      - {eval_time: 12m, alertname: MuxCredentialKeyMissing}

  - name: one zone holds a majority until a replica moves
    interval: 1m
    input_series:
      - {series: 'mux_raft_has_quorum{job="mux",namespace="a",instance="mux-0"}', values: '1x30'}
      - {series: 'mux_raft_voters{job="mux",namespace="a",instance="mux-0"}', values: '3x30'}
      - {series: 'mux_zone_voters{job="mux",namespace="a",instance="mux-0",zone="x"}', values: '2x10 1x20'}
      - {series: 'mux_zone_voters{job="mux",namespace="a",instance="mux-0",zone="y"}', values: '1x30'}
      - {series: 'mux_zone_voters{job="mux",namespace="a",instance="mux-0",zone="z"}', values: '_x11 1x19'}
      # A disconnected replica keeps its outdated view.
      - {series: 'mux_raft_has_quorum{job="mux",namespace="a",instance="mux-1"}', values: '0x30'}
      - {series: 'mux_raft_voters{job="mux",namespace="a",instance="mux-1"}', values: '3x30'}
      - {series: 'mux_zone_voters{job="mux",namespace="a",instance="mux-1",zone="x"}', values: '2x30'}
      # None of these must fire: a single replica, one known zone of three, and exactly half of the voters.
      - {series: 'mux_raft_has_quorum{job="mux",namespace="b",instance="mux-0"}', values: '1x30'}
      - {series: 'mux_raft_voters{job="mux",namespace="b",instance="mux-0"}', values: '1x30'}
      - {series: 'mux_zone_voters{job="mux",namespace="b",instance="mux-0",zone="x"}', values: '1x30'}
      - {series: 'mux_raft_has_quorum{job="mux",namespace="c",instance="mux-0"}', values: '1x30'}
      - {series: 'mux_raft_voters{job="mux",namespace="c",instance="mux-0"}', values: '3x30'}
      - {series: 'mux_zone_voters{job="mux",namespace="c",instance="mux-0",zone="x"}', values: '1x30'}
      - {series: 'mux_raft_has_quorum{job="mux",namespace="d",instance="mux-0"}', values: '1x30'}
      - {series: 'mux_raft_voters{job="mux",namespace="d",instance="mux-0"}', values: '4x30'}
      - {series: 'mux_zone_voters{job="mux",namespace="d",instance="mux-0",zone="x"}', values: '2x30'}
    alert_rule_test:
      - {eval_time: 4m, alertname: MuxZoneMajority}
      - eval_time: 6m
        alertname: MuxZoneMajority
        exp_alerts:
          - exp_labels: {job: mux, namespace: a, zone: x, severity: warning}
            exp_annotations:
              summary: "mux: zone x holds 2 voters, a majority, so losing it would stop the cluster"
              runbook_url: deploy/runbooks/MuxZoneMajority.md
      - {eval_time: 12m, alertname: MuxZoneMajority}

  - name: a webhook receiver is down, and later an event becomes a dead letter
    interval: 1m
    input_series:
      - {series: 'mux_webhook_oldest_undelivered_seconds{job="mux",namespace="a",instance="mux-0"}', values: '0+60x15 0x100'}
      - {series: 'mux_webhook_deliveries_total{job="mux",namespace="a",instance="mux-0",result="dead"}', values: '0x29 1x90'}
      - {series: 'mux_webhook_oldest_undelivered_seconds{job="mux",namespace="b",instance="mux-0"}', values: '0x120'}
    alert_rule_test:
      - {eval_time: 9m, alertname: MuxWebhookFails}
      - eval_time: 12m
        alertname: MuxWebhookFails
        exp_alerts:
          - exp_labels: {job: mux, namespace: a, severity: warning}
            exp_annotations:
              summary: "mux: a webhook event has been undelivered for 10 minutes, or became a dead letter"
              runbook_url: deploy/runbooks/MuxWebhookFails.md
      - {eval_time: 20m, alertname: MuxWebhookFails}
      - eval_time: 35m
        alertname: MuxWebhookFails
        exp_alerts:
          - exp_labels: {job: mux, namespace: a, severity: warning}
            exp_annotations:
              summary: "mux: a webhook event has been undelivered for 10 minutes, or became a dead letter"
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

  - name: removed members, removed front nodes and reserved disk blocks fire no alert
    interval: 1m
    input_series:
      - {series: 'mux_ready{job="mux",namespace="a",instance="mux-0"}', values: '1x20'}
      - {series: 'mux_raft_members{job="mux",namespace="a",instance="mux-0"}', values: '1x20'}
      - {series: 'mux_raft_replication_lag_entries{job="mux",namespace="a",instance="mux-0",peer="2"}', values: '0x20'}
      - {series: 'mux_front_node_removed{job="mux",namespace="a",instance="mux-0",node="alice"}', values: '1x20'}
      - {series: 'mux_front_node_healthy{job="mux",namespace="a",instance="mux-0",node="alice"}', values: '0x20'}
      - {series: 'mux_lnd_stream_missing_seconds{job="mux",namespace="a",instance="mux-0",node="alice"}', values: '60x20'}
      - {series: 'mux_data_dir_free_bytes{job="mux",namespace="a",instance="mux-0"}', values: '10x20'}
      - {series: 'mux_data_dir_used_bytes{job="mux",namespace="a",instance="mux-0"}', values: '10x20'}
      - {series: 'mux_data_dir_size_bytes{job="mux",namespace="a",instance="mux-0"}', values: '100x20'}
      # Another program with the same names in another namespace.
      - {series: 'process_open_fds{job="mux",namespace="b",instance="mux-0"}', values: '99x20'}
      - {series: 'process_max_fds{job="mux",namespace="b",instance="mux-0"}', values: '100x20'}
    alert_rule_test:
      - {eval_time: 15m, alertname: MuxReplicaMissing}
      - {eval_time: 15m, alertname: MuxFrontNodeUnused}
      - {eval_time: 15m, alertname: MuxNoStream}
      - {eval_time: 15m, alertname: MuxRoomEnds}

  - name: the time is wrong in either direction, or at a front node
    interval: 1m
    input_series:
      - {series: 'mux_time_ahead_seconds{job="mux",namespace="a",instance="mux-0"}', values: '-1x9 -28800x9 28800x9 0x19'}
      - {series: 'mux_front_node_clock_skew_seconds{job="mux",namespace="a",instance="mux-0",node="alice"}', values: '0x39 90x9'}
    alert_rule_test:
      - {eval_time: 9m, alertname: MuxTimeWrong}
      - eval_time: 19m
        alertname: MuxTimeWrong
        exp_alerts: &time_wrong
          - exp_labels: {job: mux, namespace: a, severity: warning}
            exp_annotations:
              summary: "mux: the replicas' clocks differ from the cluster's time or a front node's clock"
              runbook_url: deploy/runbooks/MuxTimeWrong.md
      - {eval_time: 29m, alertname: MuxTimeWrong, exp_alerts: *time_wrong}
      - {eval_time: 39m, alertname: MuxTimeWrong}
      - {eval_time: 49m, alertname: MuxTimeWrong, exp_alerts: *time_wrong}

  - name: a disk fills up, and a replica loses its files
    interval: 1m
    input_series:
      - {series: 'mux_data_dir_free_bytes{job="mux",instance="mux-0"}', values: '60x30'}
      - {series: 'mux_data_dir_used_bytes{job="mux",instance="mux-0"}', values: '40x30'}
      - {series: 'mux_disk_full_in_seconds{job="mux",instance="mux-0"}', values: '7200x30'}
      - {series: 'mux_disk_stage{job="mux",instance="mux-0"}', values: '1x19 2x10'}
      - {series: 'mux_data_files_lost{job="mux",instance="mux-0"}', values: '0x19 1x10'}
    alert_rule_test:
      - {eval_time: 15m, alertname: MuxDiskReserve}
      - {eval_time: 15m, alertname: MuxDataLost}
      - eval_time: 15m
        alertname: MuxRoomEnds
        exp_alerts:
          - exp_labels: {job: mux, instance: mux-0, what: disk, severity: warning}
            exp_annotations:
              summary: "mux: mux-0 has only 60% of its disk left, which lasts 2h 0m 0s at the current rate"
              runbook_url: deploy/runbooks/MuxRoomEnds.md
      - eval_time: 21m
        alertname: MuxDiskReserve
        exp_alerts:
          - exp_labels: {job: mux, severity: critical}
            exp_annotations:
              summary: "mux: disk space is low, so the cluster refuses new work (stage 2)"
              runbook_url: deploy/runbooks/MuxDiskReserve.md
      - eval_time: 21m
        alertname: MuxDataLost
        exp_alerts:
          - exp_labels: {job: mux, instance: mux-0, severity: critical}
            exp_annotations:
              summary: "mux: the files of mux-0 were deleted or replaced; do not restart it yet"
              runbook_url: deploy/runbooks/MuxDataLost.md

  - name: alerts name a peer by its instance
    interval: 1m
    input_series:
      - {series: 'mux_raft_clock_differs{job="mux",namespace="a",instance="mux-0",peer="2"}', values: '1x20'}
      - {series: 'mux_state_differs{job="mux",namespace="a",instance="mux-0",peer="2"}', values: '1x20'}
      - {series: 'mux_replica_info{job="mux",namespace="a",instance="mux-1",peer="2"}', values: '1 stale'}
      - {series: 'mux_replica_info{job="mux",namespace="b",instance="other",peer="2"}', values: '1x20'}
    alert_rule_test:
      - eval_time: 10m
        alertname: MuxClockWrong
        exp_alerts:
          - exp_labels: {job: mux, namespace: a, instance: mux-1, peer: "2", severity: warning}
            exp_annotations:
              summary: "mux: the clock of replica mux-1 is wrong"
              runbook_url: deploy/runbooks/MuxClockWrong.md
      - eval_time: 10m
        alertname: MuxStateDiffers
        exp_alerts:
          - exp_labels: {job: mux, namespace: a, instance: mux-1, peer: "2", severity: critical}
            exp_annotations:
              summary: "mux: the state of replica mux-1 has diverged, and the leader ordered it to stop"
              runbook_url: deploy/runbooks/MuxStateDiffers.md

  - name: a low receivable amount fires, and the loss of a front node counts only if there are several
    interval: 1m
    input_series:
      # One front node with enough liquidity.
      - {series: 'mux_receivable_msat{job="one",instance="mux-0"}', values: '5000000000x40'}
      - {series: 'mux_receivable_after_loss_msat{job="one",instance="mux-0"}', values: '0x40'}
      - {series: 'mux_front_node_healthy{job="one",instance="mux-0",node="alice"}', values: '1x40'}
      - {series: 'mux_receivable_msat{job="one-low",instance="mux-0"}', values: '90000000x40'}
      - {series: 'mux_receivable_after_loss_msat{job="one-low",instance="mux-0"}', values: '0x40'}
      - {series: 'mux_front_node_healthy{job="one-low",instance="mux-0",node="alice"}', values: '1x40'}
      # Two front nodes that each have enough.
      - {series: 'mux_receivable_msat{job="two",instance="mux-0"}', values: '5000000000x40'}
      - {series: 'mux_receivable_after_loss_msat{job="two",instance="mux-0"}', values: '2000000000x40'}
      - {series: 'mux_front_node_healthy{job="two",instance="mux-0",node="alice"}', values: '1x40'}
      - {series: 'mux_front_node_healthy{job="two",instance="mux-0",node="bob"}', values: '1x40'}
      - {series: 'mux_receivable_msat{job="two-skewed",instance="mux-0"}', values: '5000000000x40'}
      - {series: 'mux_receivable_after_loss_msat{job="two-skewed",instance="mux-0"}', values: '20000000x40'}
      - {series: 'mux_front_node_healthy{job="two-skewed",instance="mux-0",node="alice"}', values: '1x40'}
      - {series: 'mux_front_node_healthy{job="two-skewed",instance="mux-0",node="bob"}', values: '1x40'}
      - {series: 'mux_receivable_msat{job="two-low",instance="mux-0"}', values: '90000000x40'}
      - {series: 'mux_receivable_after_loss_msat{job="two-low",instance="mux-0"}', values: '20000000x40'}
      - {series: 'mux_front_node_healthy{job="two-low",instance="mux-0",node="alice"}', values: '1x40'}
      - {series: 'mux_front_node_healthy{job="two-low",instance="mux-0",node="bob"}', values: '1x40'}
      # MuxFrontNodeUnused covers these two clusters.
      - {series: 'mux_receivable_msat{job="maintenance",instance="mux-0"}', values: '5000000000x40'}
      - {series: 'mux_receivable_after_loss_msat{job="maintenance",instance="mux-0"}', values: '0x40'}
      - {series: 'mux_front_node_healthy{job="maintenance",instance="mux-0",node="alice"}', values: '1x40'}
      - {series: 'mux_front_node_healthy{job="maintenance",instance="mux-0",node="bob"}', values: '0x40'}
      - {series: 'mux_receivable_msat{job="down",instance="mux-0"}', values: '0x40'}
      - {series: 'mux_receivable_after_loss_msat{job="down",instance="mux-0"}', values: '0x40'}
      - {series: 'mux_front_node_healthy{job="down",instance="mux-0",node="alice"}', values: '0x40'}
      # A second replica that cannot reach the front node.
      - {series: 'mux_receivable_msat{job="one",instance="mux-1"}', values: '0x40'}
      - {series: 'mux_front_node_healthy{job="one",instance="mux-1",node="alice"}', values: '1x40'}
    alert_rule_test:
      - {eval_time: 29m, alertname: MuxReceivableLow}
      - eval_time: 35m
        alertname: MuxReceivableLow
        exp_alerts:
          - exp_labels: {job: one-low, when: now, severity: warning}
            exp_annotations:
              summary: "one-low: the largest receivable payment is 90000 sat now"
              runbook_url: deploy/runbooks/MuxReceivableLow.md
          - exp_labels: {job: two-low, when: now, severity: warning}
            exp_annotations:
              summary: "two-low: the largest receivable payment is 90000 sat now"
              runbook_url: deploy/runbooks/MuxReceivableLow.md
          - exp_labels: {job: two-skewed, when: after losing one front node, severity: warning}
            exp_annotations:
              summary: "two-skewed: the largest receivable payment is 20000 sat after losing one front node"
              runbook_url: deploy/runbooks/MuxReceivableLow.md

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

  - name: a payment in doubt fires once for the cluster, unless it is confirmed soon
    interval: 15s
    input_series:
      - {series: 'mux_outgoing_payments_in_doubt{job="mux",instance="mux-0"}', values: '0x4 1x1 0x12 2x12 0x8'}
      - {series: 'mux_outgoing_payments_in_doubt{job="mux",instance="mux-1"}', values: '0x4 1x1 0x12 1x12 0x8'}
    alert_rule_test:
      - {eval_time: 90s, alertname: MuxPaymentInDoubt}
      - eval_time: 7m
        alertname: MuxPaymentInDoubt
        exp_alerts:
          - exp_labels: {job: mux, severity: critical}
            exp_annotations:
              summary: "mux: outgoing payments in doubt: 2"
              runbook_url: deploy/runbooks/MuxPaymentInDoubt.md
      - {eval_time: 9m, alertname: MuxPaymentInDoubt}

  - name: a paying node without its chain backend fires after a minute, until the backend responds
    interval: 15s
    input_series:
      - {series: 'mux_outgoing_stalled_nodes{job="mux",instance="mux-0"}', values: '0x4 1x1 0x12 1x12 0x8'}
    alert_rule_test:
      - {eval_time: 90s, alertname: MuxNodeCannotPay}
      - eval_time: 7m
        alertname: MuxNodeCannotPay
        exp_alerts:
          - exp_labels: {job: mux, severity: warning}
            exp_annotations:
              summary: "mux: paying nodes whose chain backend does not respond: 1"
              runbook_url: deploy/runbooks/MuxNodeCannotPay.md
      - {eval_time: 9m, alertname: MuxNodeCannotPay}

  - name: an outgoing payment fires after an hour in flight, until it ends
    interval: 1m
    input_series:
      - {series: 'mux_outgoing_oldest_in_flight_seconds{job="mux",instance="mux-0"}', values: '0+60x70 0x5'}
    alert_rule_test:
      - {eval_time: 60m, alertname: MuxPaymentStuck}
      - eval_time: 68m
        alertname: MuxPaymentStuck
        exp_alerts:
          - exp_labels: {job: mux, severity: warning}
            exp_annotations:
              summary: "mux: an outgoing payment has been in flight for more than an hour"
              runbook_url: deploy/runbooks/MuxPaymentStuck.md
      - {eval_time: 73m, alertname: MuxPaymentStuck}

  - name: a restore fires until the outgoing payments are reconciled
    interval: 1m
    input_series:
      - {series: 'mux_outgoing_needs_reconciliation{job="mux",instance="mux-0"}', values: '1x10 0x5'}
      - {series: 'mux_outgoing_needs_reconciliation{job="other",instance="mux-0"}', values: '0x15'}
    alert_rule_test:
      - {eval_time: 4m, alertname: MuxSendingNeedsReconciliation}
      - eval_time: 6m
        alertname: MuxSendingNeedsReconciliation
        exp_alerts:
          - exp_labels: {job: mux, severity: warning}
            exp_annotations:
              summary: "mux: sending is off until you reconcile the outgoing payments after the restore"
              runbook_url: deploy/runbooks/MuxSendingNeedsReconciliation.md
      - {eval_time: 12m, alertname: MuxSendingNeedsReconciliation}

  - name: a budget fires when it stays nearly used, but not for a short reservation or after its revocation
    interval: 1m
    input_series:
      - {series: 'mux_budget_used_msat{job="mux",instance="mux-0",root_key="7"}', values: '950x10'}
      - {series: 'mux_budget_day_max_msat{job="mux",instance="mux-0",root_key="7"}', values: '1000x10'}
      - {series: 'mux_budget_used_msat{job="mux",instance="mux-1",root_key="7"}', values: '950x10'}
      - {series: 'mux_budget_day_max_msat{job="mux",instance="mux-1",root_key="7"}', values: '1000x10'}
      - {series: 'mux_budget_used_msat{job="mux",instance="mux-0",root_key="8"}', values: '500x5 990x4'}
      - {series: 'mux_budget_day_max_msat{job="mux",instance="mux-0",root_key="8"}', values: '1000x10'}
      - {series: 'mux_budget_used_msat{job="mux",instance="mux-0",root_key="9"}', values: '950x10'}
      - {series: 'mux_budget_day_max_msat{job="mux",instance="mux-0",root_key="9"}', values: '0x10'}
    alert_rule_test:
      - eval_time: 8m
        alertname: MuxBudgetNearlyUsed
        exp_alerts:
          - exp_labels: {job: mux, root_key: "7", severity: warning}
            exp_annotations:
              summary: "mux: the budget of root key 7 has used 95% of its limit per day"
              runbook_url: deploy/runbooks/MuxBudgetNearlyUsed.md

  - name: the journal's alerts fire until their causes end, even if a disk fails only at times
    interval: 15s
    input_series:
      - {series: 'mux_proxy_journal_failing{instance="alice"}', values: '0x60 1 1 0 1 0 1 1 0 1 0 1 1 0 1 1 0 1 1 0 0x40'}
      - {series: 'mux_proxy_journal_failing{instance="bob"}', values: '0x69 1 0x50'}
      - {series: 'mux_proxy_journal_volatile{instance="alice"}', values: '1x80 0x40'}
      - {series: 'mux_proxy_journal_needs_backup{instance="alice"}', values: '1x80 0x40'}
      - {series: 'mux_proxy_log_copy_needs_backup{instance="bob"}', values: '1x80 0x40'}
      - {series: 'mux_fenced_nodes{job="mux",instance="mux-0"}', values: '2x80 0x40'}
      - {series: 'mux_proxy_journal_gaps{instance="alice",kind="damaged"}', values: '1x80 0x40'}
      - {series: 'mux_proxy_journal_gaps{instance="alice",kind="crashed"}', values: '0x70 1x3 0x40'}
      - {series: 'mux_proxy_journal_gaps{instance="alice",kind="slot_not_held"}', values: '1x120'}
      - {series: 'mux_restore_gaps{job="mux",instance="mux-0"}', values: '2x80 0x40'}
      - {series: 'mux_restore_gaps{job="mux",instance="mux-1"}', values: '2x80 0x40'}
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
          - exp_labels: {instance: bob, severity: warning}
            exp_annotations:
              summary: "bob: take a backup, because the journal will soon lack data that a restore needs"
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
        alertname: MuxRestoreIncomplete
        exp_alerts:
          - exp_labels: {job: mux, severity: warning}
            exp_annotations:
              summary: "mux: the restore may have missed payments; reconcile them and accept the gaps"
              runbook_url: deploy/runbooks/MuxRestoreIncomplete.md
      - {eval_time: 25m, alertname: MuxRestoreIncomplete}
      - eval_time: 18m
        alertname: MuxClusterFenced
        exp_alerts:
          - exp_labels: {job: mux, severity: critical}
            exp_annotations:
              summary: "mux: a proxy serves another generation of this cluster"
              runbook_url: deploy/runbooks/MuxClusterFenced.md
      - {eval_time: 25m, alertname: MuxClusterFenced}

  - name: the paths of offers count as the best replica with a quorum sees them
    interval: 1m
    input_series:
      - {series: 'mux_raft_has_quorum{job="mux",instance="mux-0"}', values: '1x100'}
      - {series: 'mux_offers_active{job="mux",instance="mux-0",working_paths="one"}', values: '2x79 0x20'}
      - {series: 'mux_offers_active{job="mux",instance="mux-0",working_paths="none"}', values: '0x79 2x9 0x10'}
      - {series: 'mux_raft_has_quorum{job="mux",instance="mux-1"}', values: '1x100'}
      - {series: 'mux_offers_active{job="mux",instance="mux-1",working_paths="one"}', values: '0x39 2x29 0x30'}
      - {series: 'mux_offers_active{job="mux",instance="mux-1",working_paths="none"}', values: '0x69 2x19 0x10'}
      - {series: 'mux_raft_has_quorum{job="mux",instance="mux-2"}', values: '0x100'}
      - {series: 'mux_offers_active{job="mux",instance="mux-2",working_paths="one"}', values: '0x100'}
      - {series: 'mux_offers_active{job="mux",instance="mux-2",working_paths="none"}', values: '0x100'}
    alert_rule_test:
      - {eval_time: 39m, alertname: MuxOfferSinglePath}
      - {eval_time: 69m, alertname: MuxOfferSinglePath}
      - {eval_time: 81m, alertname: MuxOfferSinglePath}
      - eval_time: 75m
        alertname: MuxOfferSinglePath
        exp_alerts:
          - exp_labels: {job: mux, severity: warning}
            exp_annotations:
              summary: "mux: only one path works for 2 of the active offers"
              runbook_url: deploy/runbooks/MuxOfferSinglePath.md
      - {eval_time: 79m, alertname: MuxOfferUnreachable}
      - {eval_time: 84m, alertname: MuxOfferUnreachable}
      - {eval_time: 91m, alertname: MuxOfferUnreachable}
      - eval_time: 86m
        alertname: MuxOfferUnreachable
        exp_alerts:
          - exp_labels: {job: mux, severity: critical}
            exp_annotations:
              summary: "mux: payers cannot reach 2 of the active offers"
              runbook_url: deploy/runbooks/MuxOfferUnreachable.md
