//! The replicas' certificates and keys.

use super::*;
use muxd_replica::credentials::KEY_REMEDY;

entries! {
    CERTIFICATE_ENDS = Entry::warning(
        "MuxCertificateEnds",
        &[Area::Certificates],
        "Run `muxcli certificates renew` for one from `muxd init`, or else replace the file. Neither needs a restart.",
    )
    .needs(&[Need::Reports])
    .alert(HOUR, &[Label::Certificate], "{job}: certificate {certificate} expires within 14 days, or has expired")
    .old_query("min by (job, namespace, certificate) (mux_certificate_expiry_timestamp_seconds) - time() < 14 * 86400");

    RELOAD_FAILS = Entry::warning(
        "MuxReloadFails",
        &[Area::Certificates],
        "Its log output names the file. It uses the previous one until you correct the file.",
    )
    .needs(&[Need::Reports])
    .alert_of_each_replica(0, "{job}: {instance} cannot load a new certificate or macaroon")
    .old_query("increase(mux_reload_failures_total[10m]) > 0");

    CREDENTIAL_KEY_MISSING = Entry::critical("MuxCredentialKeyMissing", &[Area::Certificates], KEY_REMEDY)
        .needs(&[Need::Reports])
        .alert_of_each_replica(2 * MINUTE, "{instance} lacks the credential key, so it accepts no macaroon");
}

pub(super) const CHECKS: &[Check] = &[
    Check::Metric(
        "mux_certificate_expiry_timestamp_seconds",
        Condition::Within(14.0 * 86_400.0),
        |name, id| {
            let summary = format!("The certificate {name} of replica {id} expires within 14 days.");
            CERTIFICATE_ENDS.raise(summary).about_replica(id).about(Label::Certificate, name)
        },
    ),
    Check::Metric("mux_reload_failures_total", Condition::Rose, |_, id| {
        RELOAD_FAILS
            .raise(format!("Replica {id} cannot load a new certificate or macaroon."))
            .about_replica(id)
    }),
    Check::Replica(of_credential_key),
];

fn of_credential_key(context: &Context, facts: &ReplicaFacts) -> Vec<Finding> {
    if context.valid_keys().is_ok() {
        return Vec::new();
    }
    let summary =
        format!("Replica {} lacks the credential key. It settles HTLCs, but accepts no macaroon.", facts.id);
    vec![CREDENTIAL_KEY_MISSING.raise(summary).about_replica(facts.id)]
}

#[cfg(test)]
mod tests {
    use super::*;
    use muxd_replica::telemetry::recent::MetricValues;

    #[test]
    fn a_certificate_near_its_end_and_a_failed_reload_name_the_replica() {
        let now = MetricValues::parse(
            "mux_reload_failures_total 2\n\
             mux_certificate_expiry_timestamp_seconds{certificate=\"api\"} 2000000\n\
             mux_certificate_expiry_timestamp_seconds{certificate=\"raft\"} 9000000\n",
        );
        let found =
            ReplicaFacts { id: 3, now_ms: 1_000_000_000, now, ..Default::default() }.check_metrics(CHECKS);
        assert_eq!(
            found.iter().map(|one| one.alarm.summary.as_str()).collect::<Vec<_>>(),
            [
                "The certificate api of replica 3 expires within 14 days.",
                "Replica 3 cannot load a new certificate or macaroon.",
            ]
        );
    }
}
