//! Replicas, zones, clocks, versions, configuration, certificates, disks and backups.

mod backups;
mod certificates;
mod clocks;
mod configuration;
mod disks;
mod members;
mod monitoring;
mod steps;

use crate::case::Case;
use backups::*;
use certificates::*;
use clocks::*;
use configuration::*;
use disks::*;
use members::*;
use monitoring::*;

rows![
    two_killed_replicas_of_three_raise_no_quorum,
    a_killed_replica_raises_replica_missing,
    a_corrupted_state_raises_state_differs,
    a_restore_of_three_replicas_into_one_raises_no_fault_tolerance,
    a_log_file_on_a_full_disk_raises_log_lines_dropped,
    a_prometheus_that_drops_the_alarm_metrics_raises_checks_stopped,
    lookups_without_a_quorum_raise_api_fails,
    an_election_every_second_raises_slow,
    a_wrong_address_raises_api_unreachable,
    two_voters_of_three_in_one_zone_raise_zone_majority,
    an_unfinished_upgrade_raises_versions_differ,
    a_hold_raises_feature_level_held,
    a_key_in_only_one_file_raises_configuration_differs,
    a_backup_from_before_a_key_rotation_raises_definition_rejected,
    a_clock_that_is_a_minute_ahead_raises_clock_wrong,
    a_clock_that_is_three_days_behind_raises_clock_wrong_on_both_sides,
    a_clock_that_no_front_node_confirms_raises_time_wrong,
    a_raft_certificate_with_a_week_left_raises_certificate_ends,
    expired_raft_certificates_raise_certificate_expired_also_after_a_restart,
    an_invalid_certificate_file_raises_reload_fails,
    replaced_tls_keys_raise_recovery_file_outdated,
    a_missed_key_rotation_raises_credential_key_missing,
    a_replaced_archive_raises_data_lost,
    a_leader_whose_syncs_hang_raises_disk_stalled,
    slow_syncs_raise_timeouts_short,
    leaked_connections_raise_room_ends,
    typos_in_the_files_of_a_replica_and_a_proxy_raise_config_invalid,
    a_full_small_volume_raises_disk_reserve,
    a_small_volume_with_a_seventh_left_raises_room_ends,
    few_file_descriptors_on_a_small_volume_raise_room_ends,
    a_day_without_a_backup_raises_backup_old,
    a_restore_without_journals_raises_restore_incomplete,
];
