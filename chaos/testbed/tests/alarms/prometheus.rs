//! A Prometheus that scrapes a cluster's replicas and proxies, and evaluates the shipped rules.

use crate::observer::{Finding, Reading, items};
use crate::support::SOON;
use anyhow::{Context as _, ensure};
use mux_testbed::cluster::{Cluster, Executable, Process, fetch, ports, until};
use serde_json::{Value, json};
use std::ffi::OsString;
use std::net::SocketAddr;
use std::path::{Path, PathBuf};
use std::time::Duration;
use std::{env, fs};
use tokio::io::{AsyncReadExt as _, AsyncWriteExt as _};
use tokio::net::TcpStream;

const RULES: &str = concat!(env!("CARGO_MANIFEST_DIR"), "/../../deploy/helm/mux/files/rules.yaml");

/// The length of a shortened range.
const SHORT_S: u64 = 15;
const DAY_S: u64 = 86_400;

/// Which ranges of the rules are shortened, so that an alert about a recent event clears soon.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub(crate) enum Ranges {
    AsShipped,
    ShortenedBelowADay,
}

impl Ranges {
    fn apply(self, rules: &str) -> String {
        if self == Self::AsShipped {
            return rules.to_owned();
        }
        let mut parts = rules.split('[');
        let mut text = parts.next().unwrap().to_owned();
        for part in parts {
            // This function finds the series of a process that has stopped, and does not prolong an alert.
            let is_lookup =
                text.rsplit_once("last_over_time(").is_some_and(|(_, since)| !since.contains(')'));
            match part.split_once(']').and_then(|(range, rest)| Some((seconds(range)?, rest))) {
                Some((length, rest)) if (SHORT_S..DAY_S).contains(&length) && !is_lookup => {
                    text += &format!("[{SHORT_S}s]{rest}");
                }
                _ => text += &format!("[{part}"),
            }
        }
        text
    }
}

fn seconds(range: &str) -> Option<u64> {
    let units = [('s', 1), ('m', 60), ('h', 3_600), ('d', DAY_S)];
    units.into_iter().find_map(|(unit, length)| Some(range.strip_suffix(unit)?.parse::<u64>().ok()? * length))
}

pub(crate) struct Prometheus {
    pub(crate) address: SocketAddr,
    dir: PathBuf,
    process: Process,
}

impl Prometheus {
    pub(crate) fn start(cluster: &Cluster, ranges: Ranges) -> Self {
        let path = env::var_os("PATH").unwrap_or_default();
        let program = env::split_paths(&path).map(|dir| dir.join("prometheus")).find(|file| file.is_file());
        let program = program.expect("prometheus must be on the PATH; `.ci/run alarms` installs it");
        let (dir, address) = (cluster.dir().join("prometheus"), ports::free(1).unwrap()[0]);
        let config = json!({
            "global": { "scrape_interval": "2s", "evaluation_interval": "2s" },
            "rule_files": ["rules.yaml"],
            "scrape_configs": [{ "job_name": "mux", "file_sd_configs": [{ "files": ["targets.json"] }] }],
        });
        fs::create_dir(&dir).unwrap();
        fs::write(dir.join("prometheus.yml"), config.to_string()).unwrap();
        fs::write(dir.join("rules.yaml"), ranges.apply(&fs::read_to_string(RULES).unwrap())).unwrap();
        write_targets(&dir, cluster);
        let flags = [
            format!("--config.file={}", dir.join("prometheus.yml").display()),
            format!("--storage.tsdb.path={}", dir.join("data").display()),
            format!("--web.listen-address={address}"),
            "--log.level=warn".to_owned(),
        ]
        .map(OsString::from);
        // Unlike the other children, Prometheus does not exit when the test closes its standard input.
        let wrapper = ["setpriv", "--pdeathsig", "KILL"].map(OsString::from);
        let logs = cluster.dir().join("logs");
        let process = Process::start_in(&wrapper, "prometheus", &Executable::at(program), &flags, &logs);
        Self { address, dir, process: process.unwrap() }
    }

    pub(crate) fn update_targets(&self, cluster: &Cluster) {
        write_targets(&self.dir, cluster);
    }

    pub(crate) fn drop_metrics(&mut self, pattern: &str) {
        let path = self.dir.join("prometheus.yml");
        let mut config: Value = serde_json::from_str(&fs::read_to_string(&path).unwrap()).unwrap();
        config["scrape_configs"][0]["metric_relabel_configs"] =
            json!([{ "source_labels": ["__name__"], "regex": pattern, "action": "drop" }]);
        fs::write(path, config.to_string()).unwrap();
        self.process.hang_up().unwrap();
    }

    /// Waits for two scrapes of each process that runs. The rules have then seen the first.
    pub(crate) async fn wait_scraped(&self, cluster: &Cluster) {
        for (_, name, address) in targets(cluster) {
            if fetch(address, "/metrics").await.is_err() {
                continue;
            }
            until(&format!("Prometheus has scraped {name}"), 2 * SOON, || async move {
                let found = get(self.address, "query?query=sum_over_time(up[10s])%3E1").await.ok()?;
                items(&found["result"])
                    .iter()
                    .any(|series| series["metric"]["instance"] == name)
                    .then_some(())
            })
            .await
            .unwrap();
        }
    }
}

/// Returns the job, the name and the address of each replica and proxy.
fn targets(cluster: &Cluster) -> Vec<(&'static str, &str, SocketAddr)> {
    let replicas = cluster.replicas.iter().map(|replica| ("mux", replica.name.as_str(), replica.metrics));
    let proxies = cluster.lnds.iter().filter_map(|lnd| lnd.proxy.as_ref());
    replicas.chain(proxies.map(|proxy| ("proxy", proxy.name.as_str(), proxy.metrics))).collect()
}

fn write_targets(dir: &Path, cluster: &Cluster) {
    let mut groups = Vec::new();
    for (job, name, address) in targets(cluster) {
        groups.push(json!({ "targets": [address.to_string()], "labels": { "job": job, "instance": name } }));
    }
    fs::write(dir.join("targets.new"), Value::Array(groups).to_string()).unwrap();
    fs::rename(dir.join("targets.new"), dir.join("targets.json")).unwrap();
}

/// Returns the pending and the firing alerts. Fails if a rule cannot be evaluated.
pub(crate) async fn alerts(address: SocketAddr) -> anyhow::Result<Reading> {
    let data = get(address, "rules?type=alert").await?;
    let groups = items(&data["groups"]);
    ensure!(!groups.is_empty(), "no rules are loaded");
    let mut findings = Vec::new();
    for rule in groups.iter().flat_map(|group| items(&group["rules"])) {
        ensure!(rule["health"] == "ok", "{} was not evaluated: {}", rule["name"], rule["lastError"]);
        let delay = Duration::from_secs_f64(rule["duration"].as_f64().unwrap_or_default());
        for alert in items(&rule["alerts"]) {
            findings.push(Finding {
                name: rule["name"].as_str().unwrap_or_default().to_owned(),
                severity: alert["labels"]["severity"].as_str().unwrap_or_default().to_owned(),
                pending_for: (alert["state"] == "pending").then_some(delay),
                text: alert.to_string(),
            });
        }
    }
    Ok(Reading { findings, json: Value::Null })
}

/// Returns the `data` of a response of the API. HTTP/1.0 keeps the body from being chunked.
async fn get(address: SocketAddr, path: &str) -> anyhow::Result<Value> {
    let mut stream = TcpStream::connect(address).await?;
    stream.write_all(format!("GET /api/v1/{path} HTTP/1.0\r\n\r\n").as_bytes()).await?;
    let mut response = String::new();
    stream.read_to_string(&mut response).await?;
    let (_, body) = response.split_once("\r\n\r\n").context("the response has no body")?;
    let mut json: Value = serde_json::from_str(body).with_context(|| body.to_owned())?;
    ensure!(json["status"] == "success", "{json}");
    Ok(json["data"].take())
}

#[test]
fn shortening_the_rules_changes_only_ranges_that_prolong_an_alert() {
    let rules = r#"rate(a{b=~"[.]"}[5m]) or (last_over_time(c[1h])) or d[5s] or e[1d] or f offset 1d"#;
    assert_eq!(Ranges::AsShipped.apply(rules), rules);
    assert_eq!(Ranges::ShortenedBelowADay.apply(rules), rules.replace("5m", "15s"));
}
