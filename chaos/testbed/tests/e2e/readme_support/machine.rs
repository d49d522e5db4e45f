//! Emulates all machines of the manual on one: the replica hosts, the LND hosts, and the machine with the cluster's
//! files.
//!
//! A shell runs the commands as written. Only installation-specific values are replaced: addresses
//! (`zone-a.example:7401` becomes a free local port), LND public keys and backup names. Environment variables, which
//! override the configuration files, set the listen addresses. `muxd run` keeps running in the background, as under a
//! service manager.

use super::{
    document::{BlockContent, BlockLocation, CodeBlock},
    lnd::{self, Lnd},
    proxy::{self, Proxy},
};
use serde_json::Value;
use std::{
    collections::BTreeMap,
    fs::{self, File},
    net::Ipv4Addr,
    os::unix::fs::PermissionsExt as _,
    path::{Path, PathBuf},
    process::{ExitStatus, Stdio},
    time::{Duration, Instant},
};
use tempfile::TempDir;
use tokio::{
    net::TcpStream,
    process::{Child, Command},
};

/// Timeout for a single command.
const COMMAND_MAX: Duration = Duration::from_secs(120);
/// Timeout for a replica to listen or exit, or for the cluster to become healthy.
const SETTLE_MAX: Duration = Duration::from_secs(60);
/// How long a streaming command such as `invoice watch` must keep running.
const FOLLOW: Duration = Duration::from_secs(2);
/// Highest replica id that the manual uses.
const REPLICAS: u64 = 6;
/// Maximum lag, in log entries, of a replica that counts as caught up.
const LAG_MAX: u64 = 200;

pub struct DocCommandRunner {
    dir: TempDir,
    demo: PathBuf,
    /// A FIFO that is the stdin of `muxd` and `muxcli`. They exit when the test closes it.
    _life: File,
    /// Raft port of each replica, by id.
    raft_ports: BTreeMap<u64, u16>,
    pub lnds: Vec<Lnd>,
    services: BTreeMap<u64, Child>,
}

impl DocCommandRunner {
    pub async fn new(demo: &Path, aliases: &[&str]) -> Self {
        let dir = tempfile::Builder::new().prefix("mux-readme-").tempdir().unwrap();
        let base = dir.path();
        for sub in ["bin", "ports", "logs", "lnd"] {
            fs::create_dir_all(base.join(sub)).unwrap();
        }
        let fifo = base.join("life");
        assert!(std::process::Command::new("mkfifo").arg(&fifo).status().unwrap().success());
        let life = File::options().read(true).write(true).open(&fifo).unwrap();
        let raft_ports = ports(base);
        scripts(base, demo);
        let mut lnds = Vec::new();
        for (seed, alias) in aliases.iter().enumerate() {
            lnds.push(Lnd::start(demo, &base.join("lnd"), alias, seed).await);
        }
        Self { demo: demo.to_owned(), _life: life, raft_ports, lnds, services: BTreeMap::new(), dir }
    }

    /// Returns the parent of the cluster's directory.
    pub fn base(&self) -> &Path {
        self.dir.path()
    }

    pub fn replica_dir(&self, id: u64) -> PathBuf {
        let cluster = if self.base().join("restored").exists() { "restored" } else { "mux-cluster" };
        self.base().join(format!("{cluster}/replica-{id}"))
    }

    /// Returns the ids of the replicas that were started and not stopped since.
    pub fn running(&self) -> Vec<u64> {
        self.services.keys().copied().collect()
    }

    pub fn log(&self, id: u64) -> String {
        fs::read_to_string(self.base().join(format!("logs/replica-{id}.log"))).unwrap_or_default()
    }

    /// Runs or applies a code block.
    ///
    /// # Errors
    /// A command failed. The error includes the command and its output.
    pub async fn carry_out(&mut self, block: &CodeBlock) -> Result<(), String> {
        match (&block.what, &block.place) {
            (BlockContent::Flags, _) => Ok(()),
            (BlockContent::Console(commands), BlockLocation::In(dir)) => {
                self.run_all(commands, &self.base().join(dir)).await
            }
            (BlockContent::Console(commands), BlockLocation::EachLnd) => {
                for at in 0..self.lnds.len() {
                    self.run_all(commands, &self.lnds[at].dir.clone()).await?;
                }
                Ok(())
            }
            (BlockContent::Console(commands), BlockLocation::EachHost) => {
                let hosts = match self.running() {
                    none if none.is_empty() => (1..=9).filter(|id| self.replica_dir(*id).exists()).collect(),
                    running => running,
                };
                for id in hosts {
                    // In a rolling restart, wait for all members to be healthy before each replica.
                    if self.services.len() > 2 {
                        self.wait_members().await?;
                    }
                    self.run_all(commands, &self.replica_dir(id)).await?;
                }
                Ok(())
            }
            (BlockContent::Toml(text), BlockLocation::EachConfiguration) => {
                self.name_lnds(text);
                Ok(())
            }
            (BlockContent::Toml(text), BlockLocation::EachLnd) => {
                self.lnds.iter().for_each(|lnd| proxy::configure(lnd, text));
                Ok(())
            }
            (BlockContent::Toml(text), BlockLocation::Into(file)) => {
                merge(&self.base().join(file), &self.localized(text))
            }
            (what, place) => Err(format!("unsupported block {what:?} at location {place:?}")),
        }
    }

    async fn run_all(&mut self, commands: &[String], dir: &Path) -> Result<(), String> {
        if commands.is_empty() {
            return Err("the block contains no command".into());
        }
        for command in commands {
            let local = self.localized(command);
            println!("    $ {local}");
            match local.strip_prefix("muxd run --config ") {
                Some(config) => self.serve(&dir.join(config)).await?,
                None if local.starts_with("muxd proxy ") && !local.ends_with("--check") => {
                    let path = self.path();
                    let lnd = self
                        .lnds
                        .iter_mut()
                        .find(|lnd| lnd.dir == dir)
                        .ok_or("the proxy must be started in an LND's directory")?;
                    lnd.proxy = Some(Proxy::start(lnd, &local, &path).await?);
                }
                None => self.run(&local, dir).await.map(drop)?,
            }
        }
        Ok(())
    }

    /// Runs a command line unchanged and returns its standard output. Repeats a `muxcli` command that found the cluster
    /// unavailable, as its exit code advises, unless no replica runs.
    ///
    /// # Errors
    /// The command failed or timed out.
    pub async fn run(&self, line: &str, dir: &Path) -> Result<String, String> {
        let began = std::time::Instant::now();
        let may_recover = || !self.services.is_empty() && began.elapsed() < COMMAND_MAX;
        loop {
            match self.run_once(line, dir).await {
                Err(why) if why.contains("muxcli: unavailable") && may_recover() => {
                    tokio::time::sleep(Duration::from_millis(200)).await;
                }
                outcome => return outcome,
            }
        }
    }

    async fn run_once(&self, line: &str, dir: &Path) -> Result<String, String> {
        let follows = line.ends_with("invoice watch");
        let mut shell = Command::new("bash");
        shell.arg("-c").arg(if follows { format!("exec {line}") } else { line.to_owned() });
        shell.current_dir(dir).env("PATH", self.path()).kill_on_drop(true);
        shell.stdin(Stdio::null()).stdout(Stdio::piped()).stderr(Stdio::piped());
        let child = shell.spawn().map_err(|error| error.to_string())?;
        let limit = if follows { FOLLOW } else { COMMAND_MAX };
        match tokio::time::timeout(limit, child.wait_with_output()).await {
            Err(_) if follows => Ok(String::new()),
            Err(_) => Err(format!("{line}: timed out")),
            Ok(Err(error)) => Err(format!("{line}: {error}")),
            Ok(Ok(output)) if output.status.success() && !follows => {
                Ok(String::from_utf8_lossy(&output.stdout).into_owned())
            }
            Ok(Ok(output)) => Err(format!(
                "{line}: {}\n{}{}",
                output.status,
                String::from_utf8_lossy(&output.stdout),
                String::from_utf8_lossy(&output.stderr)
            )),
        }
    }

    fn path(&self) -> String {
        format!("{}:{}", self.base().join("bin").display(), std::env::var("PATH").unwrap_or_default())
    }

    /// Starts a replica in the background, as a service manager does. It does not wait for the previous process to exit,
    /// because an operator does not either.
    async fn serve(&mut self, config: &Path) -> Result<(), String> {
        let text = fs::read_to_string(config).map_err(|error| format!("{}: {error}", config.display()))?;
        let table: toml::Table = text.parse().map_err(|error| format!("{error}"))?;
        let id = table["cluster"]["replica_id"].as_integer().and_then(|id| u64::try_from(id).ok()).unwrap();
        let log = self.base().join(format!("logs/replica-{id}.log"));
        let log = File::options().create(true).append(true).open(log).unwrap();
        let mut process = Command::new(self.base().join("bin/muxd"));
        process.args(["run", "--config"]).arg(config).env_remove("RUST_LOG").kill_on_drop(true);
        process.stdin(Stdio::null()).stdout(Stdio::null()).stderr(log);
        let mut process = process.spawn().map_err(|error| error.to_string())?;
        if self.services.contains_key(&id) {
            self.ended_well(id).await?;
        }
        let address = (Ipv4Addr::LOCALHOST, self.raft_ports[&id]);
        let listens = poll_until("the replica", SETTLE_MAX, async || {
            let ended = process.try_wait().unwrap();
            let listens = TcpStream::connect(address).await.is_ok();
            (ended.is_some() || listens).then_some(ended)
        });
        match listens.await? {
            None => {
                self.services.insert(id, process);
                Ok(())
            }
            Some(status) => Err(format!("replica {id} exited with {status}:\n{}", self.log(id))),
        }
    }

    /// Waits for a replica to shut down gracefully.
    ///
    /// # Errors
    /// The replica exited with an error, or did not exit before the timeout.
    pub async fn ended_well(&mut self, id: u64) -> Result<(), String> {
        let mut process = self.services.remove(&id).unwrap();
        match tokio::time::timeout(SETTLE_MAX, process.wait()).await {
            Err(_) => Err(format!("replica {id} did not exit before the timeout")),
            Ok(ended) if ended.as_ref().is_ok_and(ExitStatus::success) => Ok(()),
            Ok(ended) => Err(format!("replica {id} exited with {ended:?}:\n{}", self.log(id))),
        }
    }

    /// Kills a replica to simulate the loss of its machine.
    pub async fn lose(&mut self, id: u64) {
        if let Some(mut process) = self.services.remove(&id) {
            process.kill().await.unwrap();
        }
    }

    /// Replaces the manual's example addresses and names with local ones.
    fn localized(&self, text: &str) -> String {
        let mut text = text.replace("mux-2026-11-21-1200.backup", "mux-*.backup");
        let raft = |id: u64| format!("127.0.0.1:{}", self.raft_ports[&id]);
        for (id, zone) in (1..).zip(["a", "b", "c"]) {
            text = text.replace(&format!("zone-{zone}.example:7401"), &raft(id));
        }
        for id in 1..=REPLICAS {
            text = text.replace(&format!("127.0.0.1:740{id}"), &raft(id));
        }
        for lnd in self.lnds.iter().filter(|lnd| text.contains(&lnd.alias)).collect::<Vec<_>>() {
            if let Some(proxy) = &lnd.proxy {
                text = text.replace(&format!("{}.example:10019", lnd.alias), &proxy.address);
            }
            text = text.replace("02...", &lnd.pubkey);
        }
        text
    }

    /// Appends the manual's front node block to each replica's configuration, once for each of the first two LND nodes,
    /// and copies their credentials.
    fn name_lnds(&self, text: &str) {
        for lnd in self.lnds.iter().take(2) {
            let block = self.localized(&text.replace("alice", &lnd.alias));
            for id in 1..=3 {
                let config = self.replica_dir(id).join("muxd.toml");
                let whole = format!("{}\n{block}\n", fs::read_to_string(&config).unwrap());
                fs::write(&config, whole).unwrap();
                self.carry_files(lnd, id);
            }
        }
    }

    /// Copies an LND's certificate and macaroon to a replica's directory.
    pub fn carry_files(&self, lnd: &Lnd, id: u64) {
        let to = |kind: &str| self.replica_dir(id).join(format!("{}.{kind}", lnd.alias));
        fs::copy(lnd.dir.join("tls.cert"), to("cert")).unwrap();
        fs::copy(lnd.dir.join("mux.macaroon"), to("macaroon")).unwrap();
        fs::set_permissions(to("macaroon"), fs::Permissions::from_mode(0o600)).unwrap();
    }

    /// Runs `muxcli` with `--json` against a replica and parses the output.
    async fn ask(&self, id: u64, arguments: &str) -> Result<Value, String> {
        let out =
            self.run(&format!("muxcli --config muxd.toml {arguments} --json"), &self.replica_dir(id)).await?;
        serde_json::from_str(&out).map_err(|error| format!("{error}: {out}"))
    }

    /// Waits, as the manual instructs, until `member list` shows all members reachable and caught up.
    ///
    /// # Errors
    /// The wait timed out.
    pub async fn wait_members(&self) -> Result<(), String> {
        let asked = self.running()[0];
        poll_until("all members up", SETTLE_MAX, async || {
            let list = self.ask(asked, "member list").await.ok()?;
            let well = |member: &Value| {
                member["reachable"] == true
                    && member["leaving"] == false
                    && member["lag_entries"].as_u64().is_some_and(|lag| lag <= LAG_MAX)
            };
            list["members"].as_array()?.iter().all(well).then_some(())
        })
        .await
    }

    /// Creates an invoice on a running replica and pays it through the first two LND nodes.
    ///
    /// # Errors
    /// The front nodes did not become healthy, or the payment failed.
    pub async fn is_paid(&self) -> Result<(), String> {
        let asked = self.running()[0];
        poll_until("healthy front nodes", SETTLE_MAX, async || {
            let status = self.ask(asked, "status").await.ok()?;
            let healthy = |front: &Value| front["healthy"] == true || front["disabled"] == true;
            let front_nodes = status["front_nodes"].as_array()?;
            (front_nodes.len() >= 2 && front_nodes.iter().all(healthy)).then_some(())
        })
        .await?;
        let invoice = self.ask(asked, "invoice add 2500sat").await?;
        let text = invoice["payment_request"].as_str().unwrap_or_default();
        let controls: Vec<_> = self.lnds.iter().take(2).map(|lnd| format!("--lnd {}", lnd.control)).collect();
        let pay = format!("{} pay --parts 2 {} {text}", self.demo.display(), controls.join(" "));
        self.run(&pay, self.base()).await.map(drop)
    }
}

/// Polls `ready` until it returns a value.
///
/// # Errors
/// `ready` returned no value before the timeout `within`.
pub async fn poll_until<T>(
    what: &str,
    within: Duration,
    mut ready: impl AsyncFnMut() -> Option<T>,
) -> Result<T, String> {
    let began = Instant::now();
    loop {
        if let Some(ready) = ready().await {
            return Ok(ready);
        }
        if began.elapsed() > within {
            return Err(format!("timed out after {within:?} waiting for {what}"));
        }
        tokio::time::sleep(Duration::from_millis(100)).await;
    }
}

/// Allocates ports for every replica in the manual and writes them to one environment file per replica. Returns the
/// Raft ports.
fn ports(base: &Path) -> BTreeMap<u64, u16> {
    let free = || mux_testbed::cluster::ports::free(1).unwrap()[0].port();
    let mut raft_ports = BTreeMap::new();
    for id in 1..=REPLICAS {
        let mut text = String::new();
        for section in ["RAFT", "API", "METRICS"] {
            let port = free();
            text.push_str(&format!("export MUX__{section}__LISTEN=127.0.0.1:{port}\n"));
            raft_ports.entry(id).or_insert(port);
        }
        fs::write(base.join(format!("ports/{id}")), text).unwrap();
    }
    // Replica 5 replaces replica 2.
    fs::copy(base.join("ports/2"), base.join("ports/5")).unwrap();
    raft_ports.insert(5, raft_ports[&2]);
    raft_ports
}

/// Writes the `muxd`, `muxcli` and `lncli` stand-ins that are on the operator's `PATH`.
fn scripts(base: &Path, demo: &Path) {
    let (life, ports, demo) = (base.join("life"), base.join("ports"), demo.display());
    for program in ["muxd", "muxcli"] {
        let text = format!(
            "#!/bin/sh\n\
             [ \"$1\" != certificates ] || . {0}/1\n\
             before=\n\
             for word in \"$@\"; do\n\
             if [ \"$before\" = --config ]; then\n\
             id=$(sed -n 's/^replica_id = //p' \"$word\")\n\
             [ -z \"$id\" ] || . {0}/\"$id\"\n\
             fi\n\
             before=$word\n\
             done\n\
             exec {demo} __{program} \"$@\" < {1}\n",
            ports.display(),
            life.display()
        );
        script(&base.join("bin").join(program), &text);
    }
    // The fake `lncli` creates the macaroon only if the requested permissions are exactly the calls in the code.
    let calls: Vec<_> = lnd::calls().into_iter().collect();
    let lncli = format!(
        "#!/bin/sh\n\
         [ \"$1 $2\" = 'bakemacaroon --save_to' ] || exit 1\n\
         file=$3\n\
         shift 3\n\
         [ \"$1\" != --root_key_id ] || shift 2\n\
         case $file in mux-proxy.macaroon) echo '{2}';; *) echo '{0}';; esac >{1}\n\
         printf '%s\\n' \"$@\" | LC_ALL=C sort | diff {1} - >&2 && cp admin.macaroon \"$file\"\n",
        calls.join("\n"),
        base.join("calls").display(),
        proxy::calls().join("\n")
    );
    script(&base.join("bin/lncli"), &lncli);
}

fn script(path: &Path, text: &str) {
    fs::write(path, text).unwrap();
    fs::set_permissions(path, fs::Permissions::from_mode(0o755)).unwrap();
}

/// Merges `change` into a configuration file. Each key in a section, including a nested table, replaces the old value
/// entirely.
fn merge(file: &Path, change: &str) -> Result<(), String> {
    let text = fs::read_to_string(file).map_err(|error| format!("{}: {error}", file.display()))?;
    let mut whole: toml::Table = text.parse().map_err(|error| format!("{error}"))?;
    let change: toml::Table = change.parse().map_err(|error| format!("{error}"))?;
    for (section, values) in change {
        let values = values.as_table().cloned().ok_or_else(|| format!("{section} is not a TOML table"))?;
        let section = whole.get_mut(&section).and_then(toml::Value::as_table_mut).ok_or("unknown section")?;
        section.extend(values);
    }
    fs::write(file, toml::to_string(&whole).unwrap()).map_err(|error| error.to_string())
}
