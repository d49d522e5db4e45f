//! The definitions of all metrics, grouped by component. `node/metrics.md` is generated from them.

use super::{Metric, MetricKind};
use crate::macaroon::Refusal;
use metrics::Unit;

const SECONDS: Option<Unit> = Some(Unit::Seconds);
const BYTES: Option<Unit> = Some(Unit::Bytes);

const fn counter(name: &'static str, labels: &'static [&'static str], help: &'static str) -> Metric {
    Metric { name, kind: MetricKind::Counter, unit: None, labels, values: &[], help }
}

const fn gauge(name: &'static str, labels: &'static [&'static str], help: &'static str) -> Metric {
    Metric { name, kind: MetricKind::Gauge, unit: None, labels, values: &[], help }
}

const fn histogram(name: &'static str, labels: &'static [&'static str], help: &'static str) -> Metric {
    Metric { name, kind: MetricKind::Histogram, unit: SECONDS, labels, values: &[], help }
}

const fn of(unit: Option<Unit>, metric: Metric) -> Metric {
    Metric { unit, ..metric }
}

/// Sets the known values of the metric's label.
const fn with(values: &'static [&'static str], metric: Metric) -> Metric {
    Metric { values, ..metric }
}

/// All metrics that a replica or a proxy exports.
pub const CATALOGUE: &[Metric] = &[
    // Consensus.
    gauge("mux_raft_is_leader", &[], "1 if this replica is the leader and a quorum follows it"),
    gauge("mux_raft_has_leader", &[], "1 if this replica knows the current leader"),
    gauge("mux_raft_has_quorum", &[], "1 if this replica is in contact with a quorum"),
    gauge("mux_raft_members", &[], "Members of the cluster, including learners"),
    gauge("mux_raft_voters", &[], "Voting members of the cluster"),
    gauge("mux_zone_voters", &["zone"], "Voters in each known zone; 0 for a zone that no longer has voters"),
    gauge("mux_raft_term", &[], "Current Raft term"),
    counter("mux_raft_leader_changes_total", &[], "Leader changes that this replica has observed"),
    counter(
        "mux_raft_elections_total",
        &[],
        "Elections observed, counted as new terms since this replica started",
    ),
    gauge("mux_raft_commit_index", &[], "Index of the last Raft entry known to be committed"),
    gauge("mux_raft_applied_index", &[], "Index of the last Raft entry applied to the state machine"),
    gauge("mux_raft_last_log_index", &[], "Index of the last entry in this replica's Raft log"),
    gauge(
        "mux_raft_replication_lag_entries",
        &["peer"],
        "Raft entries by which a member lags behind the leader; 0 on followers",
    ),
    histogram(
        "mux_raft_peer_round_trip_seconds",
        &["peer"],
        "Round-trip time from the leader to a voter, measured once per second",
    ),
    counter(
        "mux_raft_proposals_committed_total",
        &[],
        "Proposals of this replica that were committed and applied",
    ),
    with(
        &["unavailable", "unknown", "fatal"],
        counter(
            "mux_raft_proposals_failed_total",
            &["outcome"],
            "Failed proposals of this replica: unavailable (no effect), unknown (may still be committed), fatal (the replica stopped)",
        ),
    ),
    gauge("mux_raft_proposals_pending", &[], "Proposals of this replica that are in flight"),
    histogram("mux_raft_proposal_duration_seconds", &[], "Time from submitting a proposal to its result"),
    gauge(
        "mux_raft_clock_differs",
        &["peer"],
        "1 if a replica's wall clock differs from the other replicas' clocks; reported by the leader",
    ),
    gauge(
        "mux_raft_clock_outvoted",
        &[],
        "1 if this replica is the leader and a majority of the replicas disagrees with its clock",
    ),
    // Raft log, state machine and snapshots.
    histogram("mux_log_fsync_duration_seconds", &[], "Time to write and sync a batch of Raft entries"),
    counter("mux_log_entries_written_total", &[], "Raft entries written and synced to disk"),
    histogram(
        "mux_apply_duration_seconds",
        &[],
        "Time to apply a batch of Raft entries to the state machine",
    ),
    histogram("mux_snapshot_duration_seconds", &["what"], "Time to build or install a snapshot"),
    of(BYTES, gauge("mux_snapshot_bytes", &[], "Size of the last snapshot built")),
    gauge("mux_archive_records", &[], "Number of invoice and event records in the on-disk archive"),
    of(
        BYTES,
        gauge(
            "mux_archive_bytes",
            &[],
            "Size of the archive file, including reusable space from deleted records",
        ),
    ),
    histogram(
        "mux_archive_append_seconds",
        &[],
        "Time to queue records for the archive; high values mean that its disk is too slow and delays commits",
    ),
    counter(
        "mux_archive_fetched_records_total",
        &[],
        "Archive records fetched from other replicas to install a snapshot",
    ),
    histogram("mux_archive_write_duration_seconds", &[], "Time to write a batch of archive records"),
    counter(
        "mux_snapshots_refused_total",
        &[],
        "Received snapshots that failed verification; the sender retries them",
    ),
    gauge(
        "mux_state_differs",
        &["peer"],
        "1 if the leader detected state divergence on a replica and ordered it to stop; reported by the leader",
    ),
    gauge(
        "mux_state_hash",
        &[],
        "Low 48 bits of the state hash; if replicas differ at the same applied index, their state has diverged and you must stop them",
    ),
    with(
        &["settled_without_decision", "decided_part_lost", "unconfirmed", "contradicting_final"],
        counter(
            "mux_alarms_total",
            &["alarm"],
            "Alarms that need an operator's attention: settled_without_decision, decided_part_lost, unconfirmed, contradicting_final",
        ),
    ),
    of(
        SECONDS,
        gauge(
            "mux_log_time_lag_seconds",
            &[],
            "This replica's wall clock minus the time recorded in the Raft log",
        ),
    ),
    of(
        SECONDS,
        gauge("mux_time_ahead_seconds", &[], "The cluster's time minus the leader's clock; 0 on a follower"),
    ),
    of(
        SECONDS,
        gauge(
            "mux_front_node_clock_skew_seconds",
            &["node"],
            "The least difference between a front node's clock and the leader's; 0 on a follower",
        ),
    ),
    // Invoices and HTLCs in the replicated state.
    gauge("mux_invoices", &["state"], "Invoices in memory, by state"),
    gauge("mux_sets", &["state"], "Undecided HTLC sets: collecting, or accepted and waiting for a decision"),
    counter(
        "mux_received_msat_total",
        &[],
        "Amount received, in msat; only the leader counts a payment, so sum over all replicas",
    ),
    gauge("mux_held_msat", &[], "Total amount of the undecided HTLC sets, in msat"),
    gauge(
        "mux_set_min_blocks_to_deadline",
        &[],
        "Blocks left to decide the most urgent HTLC set; +Inf if no set is waiting",
    ),
    gauge("mux_event_sequence", &[], "Sequence number of the last event"),
    gauge(
        "mux_htlc_held",
        &["node"],
        "Undecided HTLCs held at a front node, according to the replicated state",
    ),
    gauge("mux_htlc_unresolved", &["node"], "HTLCs at a front node whose final resolution is not known yet"),
    gauge(
        "mux_htlc_unconfirmed",
        &["node"],
        "HTLCs at a front node whose final resolution is unconfirmed and needs an operator",
    ),
    gauge(
        "mux_htlc_min_blocks_to_deadline",
        &["node"],
        "Blocks until LND automatically fails the most urgent HTLC; +Inf if the front node holds none",
    ),
    gauge(
        "mux_htlc_unexpected_settles",
        &[],
        "HTLCs that LND settled without a decision by the cluster; each one is an incident",
    ),
    gauge(
        "mux_front_node_healthy",
        &["node"],
        "1 if the front node is healthy, so that new invoices can use it in route hints",
    ),
    gauge(
        "mux_front_node_removed",
        &["node"],
        "1 if the front node was removed from the cluster, so that alerts can ignore it",
    ),
    gauge("mux_front_node_block_height", &["node"], "Block height that the front node last reported"),
    // This replica's links.
    gauge("mux_lnd_stream_up", &["node"], "1 if this replica holds the front node's interceptor stream"),
    counter(
        "mux_lnd_stream_reconnects_total",
        &["node"],
        "Times that this replica reopened the interceptor stream",
    ),
    histogram(
        "mux_lnd_stream_gap_seconds",
        &["node"],
        "Upper bound on the time that no replica held the interceptor stream, recorded when this replica acquires it",
    ),
    of(
        SECONDS,
        gauge(
            "mux_lnd_stream_missing_seconds",
            &["node"],
            "Time for which no replica has held the interceptor stream, during which LND fails new HTLCs; 0 on followers",
        ),
    ),
    gauge(
        "mux_front_node_channels",
        &["node", "state"],
        "Active and inactive channels of a front node; 0 if this replica is not connected to it",
    ),
    gauge(
        "mux_front_node_receivable_msat",
        &["node"],
        "Inbound liquidity of a front node's active channels, in msat; 0 if this replica is not connected to it",
    ),
    gauge(
        "mux_receivable_msat",
        &[],
        "Largest payment that the front nodes in one invoice can receive from a payer without a channel to them, in msat",
    ),
    gauge(
        "mux_receivable_after_loss_msat",
        &[],
        "The same as `mux_receivable_msat`, if any one of those front nodes is lost",
    ),
    gauge(
        "mux_channels_under_pressure",
        &["node"],
        "Channels of a front node on which incomplete payments use their whole share of the HTLC slots",
    ),
    gauge(
        "mux_front_node_info",
        &["node", "kind"],
        "1 once this replica has connected to a front node; `kind` is lnd or cln",
    ),
    gauge(
        "mux_link_unoffered_htlcs",
        &["node"],
        "HTLCs for this cluster that are pending in LND but not delivered to the interceptor, so no replica can settle or fail them",
    ),
    counter(
        "mux_htlc_intercepted_total",
        &["node"],
        "HTLCs that LND delivered to this replica's interceptor, including replays",
    ),
    with(
        &["settled", "failed"],
        counter(
            "mux_htlc_results_total",
            &["result"],
            "HTLCs for this cluster that this replica settled or failed; unlike `mux_htlc_verdicts_total`, both series start at 0",
        ),
    ),
    counter(
        "mux_htlc_verdicts_total",
        &["node", "action", "reason"],
        "Responses sent to LND: resume, settle, fail (decided through Raft), reject (failed stateless validation)",
    ),
    histogram(
        "mux_htlc_answer_duration_seconds",
        &["node"],
        "Time from intercepting an HTLC to responding to LND",
    ),
    counter(
        "mux_htlc_rescue_alarms_total",
        &["node"],
        "Alarms for HTLCs that the cluster decided to settle but that came close to expiry",
    ),
    gauge(
        "mux_link_outstanding_htlcs",
        &["node"],
        "HTLCs intercepted on this replica's stream that have no response yet",
    ),
    // Outgoing payments. The totals and budgets are the same on every replica.
    with(
        &["succeeded", "failed"],
        counter(
            "mux_outgoing_payments_total",
            &["result"],
            "Outgoing payments of the cluster that succeeded or failed",
        ),
    ),
    counter(
        "mux_outgoing_declined_total",
        &[],
        "Sends that this replica failed without a record: their caller has no budget, or is beyond its share",
    ),
    counter("mux_outgoing_sent_msat_total", &[], "Amounts that the cluster has paid, without routing fees"),
    counter("mux_outgoing_fees_msat_total", &[], "Routing fees that the cluster has paid"),
    counter(
        "mux_internal_payments_total",
        &[],
        "Payments of the cluster's own invoices that succeeded without a route",
    ),
    counter(
        "mux_internal_paid_msat_total",
        &[],
        "Amounts of those payments, which also count as sent and as received",
    ),
    gauge("mux_outgoing_payments_in_flight", &[], "Outgoing payments that have not ended"),
    of(
        SECONDS,
        gauge("mux_outgoing_oldest_in_flight_seconds", &[], "Age of the oldest outgoing payment in flight"),
    ),
    gauge(
        "mux_outgoing_payments_in_doubt",
        &[],
        "Outgoing payments in flight that this replica has been unable to confirm with LND for two minutes",
    ),
    gauge(
        "mux_outgoing_stalled_nodes",
        &[],
        "Paying nodes that get no new payments, because their chain backend does not respond",
    ),
    gauge(
        "mux_outgoing_largest_payment_msat",
        &[],
        "About the largest payment that a healthy paying node can send, within its balance and its proxy's cap",
    ),
    gauge("mux_outgoing_needs_reconciliation", &[], "1 while sending is off because of a restore"),
    gauge("mux_budget_used_msat", &["root_key"], "A budget's charges of the last day, and its reservations"),
    gauge("mux_budget_day_max_msat", &["root_key"], "A budget's limit per day; 0 if its root key is revoked"),
    // The client API.
    counter(
        "mux_grpc_server_handled_total",
        &["method", "code"],
        "Finished calls of the client API; a series appears with its first call",
    ),
    with(
        &["ok", "refused", "failed", "canceled"],
        counter(
            "mux_api_calls_total",
            &["result"],
            "Finished calls of the client API: ok, refused (client error), failed (server error), canceled (the client disconnected or timed out before the response)",
        ),
    ),
    counter(
        "mux_application_calls_total",
        &["application", "result"],
        "Calls with an application's valid macaroon: admitted, denied (closed to the application), limited (over its calls per second)",
    ),
    counter(
        "mux_application_share_refusals_total",
        &["resource"],
        "Calls refused because their application exceeded its share of this replica: of the open `calls`, or of the processing `time`",
    ),
    with(
        Refusal::REASONS,
        counter(
            "mux_api_refused_macaroons_total",
            &["reason"],
            "Client API calls rejected because of their macaroon: missing, malformed, foreign (from another cluster, or altered), revoked, expired, insufficient (permissions), caveat (not satisfied)",
        ),
    ),
    histogram(
        "mux_grpc_server_handling_seconds",
        &["method"],
        "Time to respond to a client API call; for a stream, time to the first response",
    ),
    of(
        SECONDS,
        gauge(
            "mux_backup_stored_timestamp_seconds",
            &[],
            "Unix time at which `muxcli backup` last told this replica that a backup was stored and verified; 0 if none since the replica started",
        ),
    ),
    of(
        SECONDS,
        gauge(
            "mux_backup_last_timestamp_seconds",
            &[],
            "Unix time at which a complete backup was last downloaded from this replica, or confirmed if it has a receipt; 0 if none since the replica started",
        ),
    ),
    gauge(
        "mux_restore_gaps",
        &[],
        "Gaps of a restore that the operator has not accepted, and proxies whose journals are still needed",
    ),
    gauge(
        "mux_fenced_nodes",
        &[],
        "Front nodes whose proxy serves another generation of the cluster instead of this one",
    ),
    // The process.
    gauge(
        "mux_alarm_active",
        &[
            "name",
            "severity",
            "area",
            "isolated",
            "alarm",
            "cause",
            "certificate",
            "key",
            "kind",
            "node",
            "peer",
            "root_key",
            "webhook",
            "what",
            "when",
            "zone",
        ],
        "1 for each area of each finding that `muxcli status` shows at this replica; the \
         series ends with the finding. `isolated` marks what a replica that lags or has no quorum reports about the cluster",
    ),
    counter("mux_alarm_checks_total", &[], "Runs of the checks that update `mux_alarm_active`"),
    gauge(
        "mux_guarantee_off",
        &["cause"],
        "1 while a guarantee does not hold on this replica, by cause: `permission`, `force_close_off`, \
         `no_proxy`, `no_journal`, `no_fence`, `node_version` or `key_rotation`. `muxcli status` gives the remedy",
    ),
    gauge(
        "mux_setting_fingerprint",
        &["key"],
        "A hash of the value that this replica applies for a key that must be equal on all replicas, or 0 for a key of a removed front node",
    ),
    gauge(
        "mux_rejected_records",
        &[],
        "Records of the cluster's definition that this replica ignores because their MAC is wrong",
    ),
    gauge(
        "mux_credential_key_missing",
        &[],
        "1 while this replica lacks the credential key that is in force, and so accepts no macaroon",
    ),
    gauge("mux_ready", &[], "1 if /readyz reports ready"),
    gauge(
        "mux_replica_info",
        &["peer"],
        "Always 1; the label holds this replica's own id, to map `peer` to `instance` in queries",
    ),
    gauge("mux_build_info", &["version"], "Always 1; the label holds the muxd version"),
    of(
        SECONDS,
        gauge(
            "mux_certificate_expiry_timestamp_seconds",
            &["certificate"],
            "Unix time at which a certificate expires; +Inf after its front node was removed",
        ),
    ),
    counter("mux_reloads_total", &[], "Certificates and macaroons reloaded without a restart"),
    counter(
        "mux_reload_failures_total",
        &[],
        "Failed reloads of certificates, macaroons or a proxy; the previous ones stay in use",
    ),
    gauge(
        "mux_reload_failing_files",
        &[],
        "Changed certificates or macaroons that currently cannot be loaded",
    ),
    of(
        BYTES,
        gauge(
            "mux_data_dir_free_bytes",
            &[],
            "Free space available to this process on the data directory's file system",
        ),
    ),
    of(
        BYTES,
        gauge(
            "mux_data_dir_used_bytes",
            &[],
            "Used space on the data directory's file system, excluding reserved blocks",
        ),
    ),
    of(BYTES, gauge("mux_data_dir_size_bytes", &[], "Size of the data directory's file system")),
    gauge(
        "mux_data_files_lost",
        &[],
        "1 if the replica's files were deleted or replaced while it was running",
    ),
    of(
        BYTES,
        gauge(
            "mux_disk_headroom_bytes",
            &[],
            "Disk space for new work: free and reusable space, less what accepted work still needs",
        ),
    ),
    of(
        BYTES,
        gauge(
            "mux_disk_reserve_bytes",
            &[],
            "Headroom below which this replica has no space for new payments",
        ),
    ),
    of(
        SECONDS,
        gauge(
            "mux_disk_full_in_seconds",
            &[],
            "Time until the disk is full at the rate of the last ten minutes, or infinity",
        ),
    ),
    gauge(
        "mux_disk_stage",
        &[],
        "What the cluster refuses for lack of disk space: nothing (0), applications beyond their share (1), stored \
         invoices, offers and outgoing payments (2), also incoming payments (3)",
    ),
    of(SECONDS, counter("process_cpu_seconds_total", &[], "CPU time used, in whole seconds")),
    of(SECONDS, gauge("process_start_time_seconds", &[], "Unix time at which the process started")),
    of(BYTES, gauge("process_resident_memory_bytes", &[], "Resident memory of the process")),
    with(
        &["api", "http", "lnurl", "raft"],
        gauge(
            "mux_connections",
            &["listener"],
            "Open inbound connections by listener: client API (api), metrics and probes (http), Lightning \
             addresses (lnurl), other replicas (raft)",
        ),
    ),
    with(
        &["api", "http", "lnurl", "raft"],
        counter(
            "mux_connections_refused_total",
            &["listener"],
            "Connections refused because the listener (api, http, lnurl or raft) reached its connection limit",
        ),
    ),
    gauge(
        "mux_connections_max",
        &["listener"],
        "Limit on the inbound connections of a listener that has had one",
    ),
    gauge(
        "mux_config_invalid",
        &[],
        "1 if the process would not start with the configuration file that is on disk",
    ),
    gauge(
        "mux_disk_stalled",
        &["what"],
        "1 if the disk has stopped responding for the Raft log, the archive or a snapshot",
    ),
    of(SECONDS, gauge("mux_raft_election_timeout_seconds", &[], "The configured raft.election_min_ms")),
    gauge("process_open_fds", &[], "Open file descriptors"),
    gauge("process_max_fds", &[], "Maximum number of open file descriptors"),
    with(
        &["log", "audit"],
        counter(
            "mux_dropped_log_lines_total",
            &["kind"],
            "Lines that standard error did not accept: audit (the audit log), log (all others)",
        ),
    ),
    with(
        &["delivered", "failed", "dead"],
        counter(
            "mux_webhook_deliveries_total",
            &["result"],
            "Webhook delivery attempts by the leader: delivered, failed (will be retried), dead (dead-lettered)",
        ),
    ),
    of(
        SECONDS,
        gauge(
            "mux_webhook_oldest_undelivered_seconds",
            &[],
            "Age of the oldest event not yet delivered to a webhook, excluding paused webhooks; 0 on followers",
        ),
    ),
    gauge(
        "mux_webhook_dead_letters",
        &[],
        "Dead-lettered events retained across all webhooks; 0 on followers",
    ),
    with(
        &["described", "invoice", "unknown", "refused", "limited", "failed"],
        counter(
            "mux_lnurl_requests_total",
            &["result"],
            "Requests for Lightning addresses: described (first request of a payment), invoice (issued), verified (status query), \
             unknown (no such name or invoice), refused (invalid amount or comment), limited (rate limit), failed",
        ),
    ),
    with(
        &["invoice", "refused", "failed", "undelivered", "unconfirmed", "invalid", "limited", "deferred"],
        counter(
            "mux_offer_requests_total",
            &["result"],
            "Invoice requests for offers: invoice (sent), refused (wrong terms or inactive offer), failed (no invoice could be \
             created), undelivered (no front node passed the reply on), unconfirmed (sent to a relay without a channel, which \
             may drop it), invalid (unreadable, or not on its offer's path), limited (too many at once), deferred (left to \
             another replica)",
        ),
    ),
    histogram(
        "mux_offer_request_seconds",
        &[],
        "Time from receiving an invoice request until a front node has passed the invoice on",
    ),
    gauge(
        "mux_offers_active",
        &["working_paths"],
        "Active offers by their working paths (none, one or several). A path counts as working until it has failed for 20 s",
    ),
    // `muxd proxy` exports only these metrics and the process metrics.
    with(
        &["sent", "refused"],
        counter("mux_proxy_payments_total", &["result"], "Replicas' payments that the proxy sent or refused"),
    ),
    gauge("mux_proxy_seat_held", &[], "`muxd proxy`: 1 if the proxy holds LND's interceptor stream"),
    gauge(
        "mux_proxy_lnd_waiting",
        &[],
        "`muxd proxy`: 1 if LND waits to start, as a standby of its leader election does",
    ),
    histogram(
        "mux_proxy_seat_gap_seconds",
        &[],
        "`muxd proxy`: time spent without LND's interceptor stream, recorded at each reconnect",
    ),
    of(BYTES, gauge("mux_proxy_journal_bytes", &[], "`muxd proxy`: size of the receipt journal")),
    histogram(
        "mux_proxy_journal_sync_seconds",
        &[],
        "`muxd proxy`: time to write and sync one batch of receipts",
    ),
    gauge("mux_proxy_journal_failing", &[], "`muxd proxy`: 1 while the receipt journal cannot be written"),
    gauge(
        "mux_proxy_journal_volatile",
        &[],
        "`muxd proxy`: 1 if the receipt journal is not on persistent storage",
    ),
    gauge("mux_proxy_log_copy_bytes", &[], "`muxd proxy`: the size of the copy of the Raft log"),
    gauge(
        "mux_proxy_log_copy_needs_backup",
        &[],
        "`muxd proxy`: 1 if the copy of the Raft log cannot be written, or since the last verified backup has a hole or has \
         reached half of a limit",
    ),
    gauge(
        "mux_proxy_journal_needs_backup",
        &[],
        "`muxd proxy`: 1 if the receipts since the last verified backup have reached half of the journal's limit on age or size",
    ),
    gauge(
        "mux_proxy_journal_gaps",
        &["kind"],
        "`muxd proxy`: gaps in the receipt journal that no verified backup covers, by kind: `not_started`, `pruned`, \
         `write_failed`, `no_receipt`, `damaged`, `crashed`, `unused` or `slot_not_held`",
    ),
    counter(
        "mux_proxy_onion_messages_total",
        &["result"],
        "`muxd proxy`: onion messages, by result. To a replica: `delivered`, `redelivered` or `reply`. Dropped: \
         `unknown_path`, `rate_limited`, `queue_full` or `expired`. To the node: `sent` or `not_sent`",
    ),
    gauge("mux_proxy_onion_queue_bytes", &[], "`muxd proxy`: size of the unanswered invoice requests"),
    gauge(
        "mux_proxy_onion_transport_up",
        &[],
        "`muxd proxy`: 0 if the last test of the offers' path through the node failed, or if no replica needs \
         that path any more, and otherwise 1. Absent until a replica needs it",
    ),
    gauge("mux_proxy_standbys", &[], "`muxd proxy`: standby processes that are connected to LND"),
    gauge(
        "mux_proxy_probing_standbys",
        &[],
        "`muxd proxy`: standby processes that would kill this process if it froze. 0 if the standby is in another container",
    ),
    histogram(
        "mux_proxy_added_seconds",
        &[],
        "`muxd proxy`: time from receiving a client's response to passing the result on to LND or the next client, without the wait for the journal",
    ),
    gauge(
        "mux_proxy_clients",
        &["client"],
        "`muxd proxy`: open streams per client (an interceptor, or the cluster's replicas)",
    ),
    gauge("mux_proxy_htlcs", &["client"], "`muxd proxy`: HTLCs that are waiting for a client's response"),
    of(
        SECONDS,
        gauge(
            "mux_proxy_oldest_htlc_seconds",
            &["client"],
            "`muxd proxy`: age of the oldest HTLC that is waiting for a client's response",
        ),
    ),
    counter(
        "mux_proxy_answers_total",
        &["action"],
        "`muxd proxy`: responses sent to LND: settle, fail, resume",
    ),
    gauge(
        "mux_firewall_enforcing",
        &[],
        "`muxd proxy`: 1 if the firewall refuses forwards, 0 if it only observes",
    ),
    gauge(
        "mux_firewall_degraded",
        &[],
        "`muxd proxy`: 1 if the firewall cannot apply its rules, or cannot keep them across a restart",
    ),
    gauge(
        "mux_firewall_htlcs",
        &["state"],
        "`muxd proxy`: pending HTLCs by state: forwarded, queued, receiving",
    ),
    counter("mux_firewall_forwards_total", &[], "`muxd proxy`: new forwards that the firewall resumed"),
    counter(
        "mux_firewall_resolved_total",
        &["result"],
        "`muxd proxy`: resolved forwards by result: settled, failed",
    ),
    counter(
        "mux_firewall_limited_total",
        &["action", "rule"],
        "`muxd proxy`: forwards that broke a rule, by action (rejected, queued, would_reject) and the rule that decided",
    ),
    counter(
        "mux_firewall_reconciled_total",
        &[],
        "`muxd proxy`: HTLCs whose start or resolution the firewall learned only from LND's channel list",
    ),
    counter(
        "mux_firewall_channels_total",
        &["result"],
        "`muxd proxy`: decisions of the channel acceptance policy: accepted, rejected",
    ),
];
