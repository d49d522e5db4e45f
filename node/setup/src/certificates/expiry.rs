//! Certificate expiry metrics and warnings.

use muxd_front_node::CertificateSource;
use std::collections::{BTreeMap, BTreeSet};

/// A certificate whose expiry is monitored.
#[derive(Clone, Debug, PartialEq, Eq)]
pub struct CertificateFile {
    /// The metric label: "api", "raft", "raft-ca", or "lnd-" followed by an alias.
    pub name: String,
    /// The source of the PEM-encoded certificate.
    pub source: CertificateSource,
}

/// Time before expiry at which warnings start, in seconds.
const SOON_S: i64 = 30 * DAY_S;
const DAY_S: i64 = 86_400;

/// Monitors certificate expiry. Warns once a day per certificate, and again as soon as a certificate is replaced by
/// another that needs a warning.
#[derive(Debug, Default)]
pub struct ExpiryMonitor {
    warned: BTreeMap<String, LastWarning>,
    /// Labels that were exported. The recorder cannot remove a series.
    exported: BTreeSet<String>,
}

/// The Unix time of the last warning, and the certificate's expiry at that time (`None` if it was unreadable).
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
struct LastWarning {
    at: i64,
    end: Option<i64>,
}

impl ExpiryMonitor {
    /// Sets `mux_certificate_expiry_timestamp_seconds` for each certificate, and warns about those that expire soon.
    /// Rereads the files on every call, because certificates are rotated while the replica runs. The certificate of a
    /// removed front node gets the value +Inf, so that its expiry alert resolves.
    pub fn record(&mut self, certificates: &[CertificateFile], now_ms: u64) {
        let now = i64::try_from(now_ms / 1_000).unwrap_or(i64::MAX);
        for certificate in certificates {
            let end = not_after(certificate);
            let known = end.as_ref().ok().copied();
            let last = self.warned.get(&certificate.name);
            let same = last.filter(|last| last.end == known);
            let due = same.is_none_or(|last| now.saturating_sub(last.at) >= DAY_S);
            let is_another = same.is_none();
            if record_one(certificate, end, now, due) {
                self.warned.insert(certificate.name.clone(), LastWarning { at: now, end: known });
            } else if is_another {
                self.warned.remove(&certificate.name);
            }
        }
        let watched: BTreeSet<_> = certificates.iter().map(|certificate| certificate.name.clone()).collect();
        for gone in self.exported.difference(&watched) {
            show(gone, f64::INFINITY);
            self.warned.remove(gone);
        }
        self.exported = watched;
    }
}

fn show(certificate: &str, end: f64) {
    metrics::gauge!("mux_certificate_expiry_timestamp_seconds", "certificate" => certificate.to_owned())
        .set(end);
}

/// Returns the warning, if any, for a certificate that expires at `end`.
fn warning(certificate: &CertificateFile, now: i64, end: i64) -> Option<String> {
    let left = end.saturating_sub(now);
    let CertificateFile { name, source } = certificate;
    if left >= SOON_S {
        None
    } else if left >= 0 {
        Some(format!("the certificate {name} in {source} expires in {} days: issue a new one", left / DAY_S))
    } else if name.starts_with("lnd-") {
        // The replica pins this exact certificate and ignores its dates, but LND's other clients check them.
        Some(format!(
            "the certificate {name} in {source} has expired: LND generates a new one when its tls.cert is removed"
        ))
    } else {
        Some(format!(
            "the certificate {name} in {source} has expired, so TLS peers reject it: issue a new one"
        ))
    }
}

/// Records one certificate's expiry. Returns whether a warning was logged.
fn record_one(certificate: &CertificateFile, end: anyhow::Result<i64>, now: i64, due: bool) -> bool {
    match end {
        Ok(seconds) => {
            // An `f64` represents any realistic timestamp exactly.
            show(&certificate.name, seconds as f64);
            let warning = warning(certificate, now, seconds).filter(|_| due);
            if let Some(warning) = &warning {
                tracing::warn!(certificate = certificate.name, "{warning}");
            }
            warning.is_some()
        }
        Err(error) => {
            if due {
                let (path, error) = (&certificate.source, format!("{error:#}"));
                tracing::warn!(certificate = certificate.name, %path, error, "cannot read a certificate to check its expiry");
            }
            due
        }
    }
}

/// Returns the certificate's expiry in seconds since the Unix epoch.
fn not_after(certificate: &CertificateFile) -> anyhow::Result<i64> {
    let pem = certificate.source.read()?;
    let (_, pem) = x509_parser::pem::parse_x509_pem(&pem).map_err(anyhow::Error::msg)?;
    let parsed = pem.parse_x509().map_err(anyhow::Error::msg)?;
    Ok(parsed.validity().not_after.timestamp())
}

#[cfg(test)]
mod tests {
    use super::*;
    use std::path::PathBuf;

    #[test]
    fn a_certificate_causes_a_warning_a_month_before_and_after_its_expiry() {
        let own = CertificateFile { name: "raft".into(), source: PathBuf::from("/etc/raft.pem").into() };
        assert_eq!(warning(&own, 0, SOON_S), None);
        let soon = warning(&own, 0, SOON_S - 1).unwrap();
        assert!(soon.contains("/etc/raft.pem expires in 29 days"), "{soon}");
        let ended = warning(&own, 10, 9).unwrap();
        assert!(
            ended.contains("raft in /etc/raft.pem has expired") && ended.contains("issue a new one"),
            "{ended}"
        );
    }

    #[test]
    fn a_certificate_warning_is_repeated_once_a_day() {
        let dir = tempfile::tempdir().unwrap();
        let gone = [CertificateFile { name: "api".into(), source: dir.path().join("none").into() }];
        let mut expiries = ExpiryMonitor::default();
        let mut warned_at = Vec::new();
        for hour in 0..49 {
            expiries.record(&gone, hour * 3_600_000);
            warned_at.push(expiries.warned["api"].at);
        }
        warned_at.dedup();
        assert_eq!(warned_at, [0, 86_400, 172_800]);
    }

    #[test]
    fn an_expired_replacement_certificate_causes_a_new_warning_immediately() {
        let dir = tempfile::tempdir().unwrap();
        let path = dir.path().join("api.pem");
        let file = [CertificateFile { name: "api".into(), source: path.clone().into() }];
        let mut expiries = ExpiryMonitor::default();
        let key = rcgen::KeyPair::generate().unwrap();
        let mut ends = Vec::new();
        for year in [2_020, 2_021] {
            let mut params = rcgen::CertificateParams::new(vec!["localhost".to_owned()]).unwrap();
            params.not_after = rcgen::date_time_ymd(year, 1, 1);
            std::fs::write(&path, params.self_signed(&key).unwrap().pem()).unwrap();
            expiries.record(&file, 1_800_000_000_000 + u64::try_from(year).unwrap());
            ends.push(expiries.warned["api"].end);
        }
        assert_eq!(ends, [Some(1_577_836_800), Some(1_609_459_200)]);
    }

    #[test]
    fn the_expiry_is_read_from_the_file() {
        let dir = tempfile::tempdir().unwrap();
        let written =
            crate::init::write_cluster(&crate::init::ClusterPlan::loopback(dir.path().join("c"), 1));
        let path = written.unwrap().replicas[0].dir.join("api.pem");
        let now = std::time::SystemTime::now().duration_since(std::time::UNIX_EPOCH).unwrap().as_secs();
        let seconds =
            not_after(&CertificateFile { name: "api".into(), source: path.clone().into() }).unwrap();
        let days = (u64::try_from(seconds).unwrap() - now) / 86_400;
        assert!((7_280..=7_310).contains(&days), "{days}");
        std::fs::write(&path, "no certificate").unwrap();
        assert!(not_after(&CertificateFile { name: "api".into(), source: path.into() }).is_err());
    }
}
