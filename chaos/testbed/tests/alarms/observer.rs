//! Reads the alarms from each place in which an operator can see them.

use crate::prometheus;
use anyhow::{Context as _, bail, ensure};
use axum::body::{Body, to_bytes};
use futures::FutureExt as _;
use futures::future::LocalBoxFuture;
use mux_testbed::cluster::{Cluster, Executable, fetch};
use serde_json::Value;
use std::ffi::OsStr;
use std::fs;
use std::net::SocketAddr;
use std::path::PathBuf;
use std::time::Duration;
use tokio::time::{Instant, sleep, timeout};
use tonic::transport::{Certificate, ClientTlsConfig, Endpoint};
use tower::ServiceExt as _;

/// The time by which `mux_alarm_active` may lag behind the other surfaces.
pub(crate) const METRIC_REFRESH: Duration = Duration::from_secs(20);

pub(crate) const POLL_INTERVAL: Duration = Duration::from_secs(1);

const READ_TIMEOUT: Duration = Duration::from_secs(30);

/// The time that an alarm has to clear. It includes the backoff of a link, and the delays of the metric and the rules.
const CLEAR_MAX: Duration = Duration::from_secs(90);

/// Only their own rows check these. The first repeats another alarm, and the others depend on the disk and the load of
/// the machine that runs the tests.
const IGNORED_ALARMS: [&str; 4] = ["MuxCriticalFinding", "MuxJournalVolatile", "MuxRoomEnds", "MuxSlow"];

#[derive(Clone, Copy, Debug, PartialEq, Eq, PartialOrd, Ord)]
pub(crate) enum Surface {
    /// The pending and the firing alerts.
    Prometheus,
    /// `mux_alarm_active` on any replica.
    Metric,
    /// The route from which the console's Overview page reads.
    Console,
    /// `muxcli status --json`.
    Status,
    /// `muxcli doctor --json`.
    Doctor,
}

impl Surface {
    /// The cheapest comes first.
    pub(crate) const ALL: [Self; 5] =
        [Self::Prometheus, Self::Metric, Self::Console, Self::Status, Self::Doctor];
}

/// An alarm, or a check that could not be made.
#[derive(derive_more::Display)]
#[display("{name} ({severity}): {text}")]
pub(crate) struct Finding {
    pub(crate) name: String,
    /// `critical`, `warning`, `unchecked`, or `isolated` for a series that the rules ignore.
    pub(crate) severity: String,
    /// The `for` of an alert that does not fire yet.
    pub(crate) pending_for: Option<Duration>,
    /// All that the surface shows of it.
    pub(crate) text: String,
}

impl Finding {
    fn of(json: &Value, severity: &str) -> Self {
        let name = json["name"].as_str().unwrap_or_default().to_owned();
        Self { name, severity: severity.to_owned(), pending_for: None, text: json.to_string() }
    }

    /// Returns whether a healthy cluster must not show this.
    pub(crate) fn is_alarm(&self) -> bool {
        matches!(self.severity.as_str(), "critical" | "warning")
            && !IGNORED_ALARMS.contains(&self.name.as_str())
    }
}

/// What one surface shows.
pub(crate) struct Reading {
    pub(crate) findings: Vec<Finding>,
    /// The whole response of the console's route or of `muxcli`.
    pub(crate) json: Value,
}

impl Reading {
    pub(crate) fn named<'a>(&'a self, name: &'a str) -> impl Iterator<Item = &'a Finding> {
        self.findings.iter().filter(move |finding| finding.name == name)
    }

    fn of_overview(json: Value) -> anyhow::Result<Self> {
        let alarms = json["alarms"].as_array().with_context(|| format!("the alarms are unknown: {json}"))?;
        let mut findings = Vec::new();
        for alarm in alarms {
            let severity = if alarm["critical"] == true { "critical" } else { "warning" };
            findings
                .push(Finding::of(alarm, if alarm["strict_only"] == true { "unchecked" } else { severity }));
        }
        findings.extend(items(&json["unchecked"]).iter().map(|one| Finding::of(one, "unchecked")));
        Ok(Self { findings, json })
    }

    fn of_doctor(json: Value) -> anyhow::Result<Self> {
        let listed = json["findings"].as_array().with_context(|| format!("no list of findings: {json}"))?;
        let findings =
            listed.iter().map(|one| Finding::of(one, one["severity"].as_str().unwrap_or_default())).collect();
        Ok(Self { findings, json })
    }
}

/// Returns the items of a JSON array that may be missing.
pub(crate) fn items(array: &Value) -> &[Value] {
    array.as_array().map(Vec::as_slice).unwrap_or_default()
}

/// Decides whether a surface shows what is expected. The error says what is wrong.
pub(crate) type Condition<'a> = dyn Fn(Surface, anyhow::Result<Reading>) -> anyhow::Result<()> + 'a;

/// Does not borrow the cluster, so that it can watch while a step changes that.
pub(crate) struct Observer {
    executable: Executable,
    muxcli_flags: Vec<String>,
    api: SocketAddr,
    /// The files are read for each request, because a key rotation replaces them.
    tls_cert: PathBuf,
    macaroon: PathBuf,
    /// The names and the metrics addresses of the running replicas.
    replicas: Vec<(String, SocketAddr)>,
    prometheus: SocketAddr,
}

impl Observer {
    pub(crate) fn new(
        cluster: &mut Cluster,
        queried: usize,
        flags: &[String],
        prometheus: SocketAddr,
    ) -> Self {
        let replicas = cluster
            .replicas
            .iter_mut()
            .filter_map(|replica| replica.is_up().then(|| (replica.name.clone(), replica.metrics)))
            .collect();
        let queried = &cluster.replicas[queried];
        let mut muxcli_flags = vec![format!("--config={}", queried.dir.join("muxd.toml").display())];
        muxcli_flags.extend_from_slice(flags);
        Self {
            executable: cluster.options().executable.clone(),
            muxcli_flags,
            api: queried.grpc,
            tls_cert: cluster.tls_cert.clone(),
            macaroon: cluster.macaroon.clone(),
            replicas,
            prometheus,
        }
    }

    pub(crate) async fn read(&self, surface: Surface) -> anyhow::Result<Reading> {
        let read: LocalBoxFuture<'_, anyhow::Result<Reading>> = match surface {
            Surface::Prometheus => prometheus::alerts(self.prometheus).boxed_local(),
            Surface::Metric => self.metric().boxed_local(),
            Surface::Console => self.console().boxed_local(),
            Surface::Status => {
                async move { Reading::of_overview(self.muxcli("status").await?) }.boxed_local()
            }
            Surface::Doctor => async move { Reading::of_doctor(self.muxcli("doctor").await?) }.boxed_local(),
        };
        timeout(READ_TIMEOUT, read).await?
    }

    /// Waits until all these surfaces meet a condition in one pass. It gives up only after a pass that began too late.
    pub(crate) async fn wait(
        &self,
        surfaces: &[Surface],
        within: Duration,
        condition: &Condition<'_>,
    ) -> Result<(), String> {
        let deadline = Instant::now() + within;
        'passes: loop {
            let is_last = Instant::now() >= deadline;
            for surface in surfaces {
                let Err(why) = condition(*surface, self.read(*surface).await) else { continue };
                if is_last {
                    return Err(format!("{surface:?}, after {within:?}: {why:#}"));
                }
                sleep(POLL_INTERVAL).await;
                continue 'passes;
            }
            return Ok(());
        }
    }

    /// Waits until no surface shows an alarm other than the `allowed` ones, or any finding named `absent`. A surface
    /// may fail to respond unless it is `needed`.
    pub(crate) async fn wait_only(
        &self,
        allowed: &[&str],
        absent: Option<&str>,
        needed: &[Surface],
    ) -> Result<(), String> {
        let is_unwanted = |finding: &&Finding| {
            let name = finding.name.as_str();
            absent == Some(name) || (finding.is_alarm() && !allowed.contains(&name))
        };
        let is_clear = |surface: Surface, reading: anyhow::Result<Reading>| {
            if reading.is_ok() || needed.contains(&surface) {
                let reading = reading?;
                if let Some(finding) = reading.findings.iter().find(is_unwanted) {
                    bail!("{finding}");
                }
            }
            anyhow::Ok(())
        };
        self.wait(&Surface::ALL, CLEAR_MAX, &is_clear).await
    }

    async fn muxcli(&self, command: &str) -> anyhow::Result<Value> {
        let flags = self.muxcli_flags.iter().map(String::as_str);
        let arguments = ["__muxcli", command, "--json"].into_iter().chain(flags).map(OsStr::new);
        let output = self.executable.run(arguments).await?;
        serde_json::from_str(&output.out).with_context(|| format!("{output:?}"))
    }

    async fn console(&self) -> anyhow::Result<Reading> {
        let certificate = Certificate::from_pem(fs::read(&self.tls_cert)?);
        let tls = ClientTlsConfig::new().ca_certificate(certificate).domain_name("localhost");
        let channel = Endpoint::from_shared(format!("https://{}", self.api))?.tls_config(tls)?.connect_lazy();
        let request = http::Request::get("/mux/v1/overview")
            .version(http::Version::HTTP_2)
            .header("grpc-metadata-macaroon", hex::encode(fs::read(&self.macaroon)?))
            .body(tonic::body::Body::empty())?;
        let response = channel.oneshot(request).await?;
        let body = to_bytes(Body::new(response.into_body()), usize::MAX).await?;
        Reading::of_overview(serde_json::from_slice(&body)?)
    }

    async fn metric(&self) -> anyhow::Result<Reading> {
        let mut pages = Vec::new();
        for (replica, address) in &self.replicas {
            let Ok(page) = fetch(*address, "/metrics").await else { continue };
            pages.push((replica, String::from_utf8(page)?));
        }
        ensure!(!pages.is_empty(), "no replica serves its metrics");
        let has_quorum = pages.iter().any(|(_, page)| page.contains("\nmux_raft_has_quorum 1\n"));
        let mut findings = Vec::new();
        for (replica, page) in &pages {
            findings.extend(page.lines().filter_map(|line| active_alarm(replica, line, has_quorum)));
        }
        Ok(Reading { findings, json: Value::Null })
    }
}

fn active_alarm(replica: &str, line: &str, has_quorum: bool) -> Option<Finding> {
    let (labels, value) = line.strip_prefix("mux_alarm_active{")?.rsplit_once("} ")?;
    let label = |key: &str| {
        let value = labels.split(',').find_map(|pair| pair.strip_prefix(key)?.strip_prefix('='));
        value.unwrap_or_else(|| panic!("{line} has no label {key}")).trim_matches('"').to_owned()
    };
    (value.parse::<f64>().unwrap() > 0.0).then(|| Finding {
        name: label("name"),
        severity: if has_quorum && labels.contains(",isolated=") {
            "isolated".into()
        } else {
            label("severity")
        },
        pending_for: None,
        text: format!("{replica} exports {line}"),
    })
}
