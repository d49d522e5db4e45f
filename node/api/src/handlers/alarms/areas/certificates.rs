//! The replicas' certificates and keys.

use super::*;
use mux_raft::consensus::HandshakeFailure;
use mux_raft::types::ReplicaId;
use muxd_common::time::format_ms;
use muxd_replica::credentials::KEY_REMEDY;
use std::collections::BTreeSet;

const NOTICE_MS: u64 = 14 * 24 * HOUR * 1_000;

/// With `--config`, the command reaches the other replicas only through Raft.
pub(super) const RENEW_ALL: &str = "Run `muxcli certificates renew --dir DIR` without --config, so that it calls the API of \
                                    each replica. It needs no quorum and no restart. If you use your own CA, replace the file.";

entries! {
    // The query keeps the alert firing when MuxCertificateExpired replaces the finding.
    CERTIFICATE_ENDS = Entry::warning(
        "MuxCertificateEnds",
        &[Area::Certificates],
        "Run `muxcli certificates renew` for one from `muxd init`, or else replace the file. Neither needs a restart.",
    )
    .needs(&[Need::Reports])
    .alert(HOUR, &[Label::Certificate], "{job}: certificate {certificate} expires within 14 days, or has expired")
    .query("min by (job, namespace, certificate) (mux_certificate_expiry_timestamp_seconds) < time()");

    CERTIFICATE_EXPIRED = Entry::critical("MuxCertificateExpired", &[Area::Certificates], RENEW_ALL)
        .needs(&[Need::Reports])
        .alert(0, &[Label::Replica, Label::Certificate], "{job}: certificate {certificate} of replica {peer} has expired, so new connections fail");

    RELOAD_FAILS = Entry::warning(
        "MuxReloadFails",
        &[Area::Certificates],
        "Correct the file that its log output names.",
    )
    .needs(&[Need::Reports])
    .alert_of_each_replica(0, "{job}: {instance} cannot load a new certificate or macaroon");

    CREDENTIAL_KEY_MISSING = Entry::critical("MuxCredentialKeyMissing", &[Area::Certificates], KEY_REMEDY)
        .needs(&[Need::Reports])
        .alert_of_each_replica(2 * MINUTE, "{instance} lacks the credential key, so it accepts no macaroon");
}

pub(super) const CHECKS: &[Check] = &[
    Check::Replica(|_, facts| of_dates(facts)),
    Check::Cluster(|_, facts| of_handshakes(facts)),
    Check::Metric("mux_reload_failing_files", Condition::Above(0.0), |_, id| {
        let summary = format!(
            "Replica {id} may fail to restart or to reconnect, because it cannot load a changed certificate, key or \
             macaroon file."
        );
        RELOAD_FAILS.raise(summary).about_replica(id)
    }),
    Check::Replica(of_credential_key),
];

fn of_dates(facts: &ReplicaFacts) -> Vec<Finding> {
    let all = facts.now.series("mux_certificate_expiry_timestamp_seconds");
    all.filter_map(|(name, seconds)| of_date(facts, name, (seconds * 1_000.0) as u64)).collect()
}

/// The replicas pin a front node's certificate and do not check a CA's dates, so those break nothing when they expire.
fn of_date(facts: &ReplicaFacts, name: &str, end_ms: u64) -> Option<Finding> {
    let (id, has_expired) = (facts.id, end_ms < facts.now_ms);
    if end_ms >= facts.now_ms + NOTICE_MS {
        return None;
    }
    let ends = format!("{} at {}", if has_expired { "expired" } else { "expires" }, format_ms(end_ms));
    let finding = match name {
        "raft" if has_expired => expired_raft(id),
        "api" if has_expired => CERTIFICATE_EXPIRED
            .raise(format!("Clients refuse replica {id}, because its API certificate {ends}.")),
        "raft" => CERTIFICATE_ENDS
            .raise(format!("Other replicas will refuse replica {id}, because its Raft certificate {ends}.")),
        "api" => CERTIFICATE_ENDS
            .raise(format!("Clients will refuse replica {id}, because its API certificate {ends}.")),
        _ if name.starts_with("lnd-") => {
            let summary = format!(
                "A restart of a front node can lock the replicas out, because their copy of its certificate {name} {ends}, \
                 and LND replaces an expired one."
            );
            let remedy = "If a CA issues the node's tls.cert, check that it is renewed. Otherwise delete tls.cert and tls.key, and \
                          restart the node. Then run `muxd setup` there, and pass the join file to `muxcli front-node join`.";
            CERTIFICATE_ENDS.raise(summary).remedy(remedy)
        }
        _ => {
            let summary = format!(
                "Other programs may refuse the certificates from {name} of replica {id}, because that CA {ends}."
            );
            let remedy = "Run `muxcli certificates renew --replace-keys` for a CA from `muxd init`, or else replace the file.";
            CERTIFICATE_ENDS.raise(summary).remedy(remedy)
        }
    };
    Some(finding.about_replica(id).about(Label::Certificate, name))
}

/// A replica with an expired certificate cannot send its own finding.
fn of_handshakes(facts: &ClusterFacts<'_>) -> Vec<Finding> {
    let mut found = Vec::new();
    for failure in BTreeSet::from_iter(facts.handshakes.values()) {
        if let HandshakeFailure::Expired(id) = *failure {
            found.push(expired_raft(id).about_replica(id).about(Label::Certificate, "raft"));
        }
    }
    found
}

fn expired_raft(id: ReplicaId) -> Finding {
    let summary = format!(
        "Replica {id} cannot open new connections to other replicas, because its Raft certificate has expired."
    );
    CERTIFICATE_EXPIRED.raise(summary)
}

fn of_credential_key(context: &Context, facts: &ReplicaFacts) -> Vec<Finding> {
    if context.valid_keys().is_ok() {
        return Vec::new();
    }
    let summary = format!("Replica {} accepts no macaroon, because it lacks the credential key.", facts.id);
    vec![CREDENTIAL_KEY_MISSING.raise(summary).about_replica(facts.id)]
}

#[cfg(test)]
mod tests {
    use super::*;
    use crate::handlers::alarms::Severity::{Critical, Warning};
    use muxd_replica::telemetry::recent::MetricValues;

    #[test]
    fn a_certificate_is_critical_once_its_expiry_breaks_connections_and_has_the_remedy_of_its_kind() {
        for (name, end, expected) in [
            ("raft", "9000000", None),
            ("lnd-bob", "inf", None),
            ("raft", "2000000", Some((Warning, "expires at 1970-01-24", "certificates renew"))),
            ("raft", "900000", Some((Critical, "Raft certificate has expired", "needs no quorum"))),
            ("api", "900000", Some((Critical, "expired at 1970-01-11", "certificates renew"))),
            ("lnd-bob", "900000", Some((Warning, "expired at", "front-node join"))),
            ("raft-ca", "900000", Some((Warning, "expired at", "--replace-keys"))),
        ] {
            let text = format!("mux_certificate_expiry_timestamp_seconds{{certificate=\"{name}\"}} {end}");
            let now = MetricValues::parse(&text);
            let found = of_dates(&ReplicaFacts { id: 3, now_ms: 1_000_000_000, now, ..Default::default() });
            assert_eq!(found.len(), usize::from(expected.is_some()), "{text}");
            for (one, (severity, cause, remedy)) in found.iter().zip(expected) {
                assert_eq!(one.severity, severity, "{text}");
                assert!(one.alarm.summary.contains(cause) && one.alarm.remedy.contains(remedy), "{one:?}");
            }
        }
    }
}
