//! The proxy that the manual starts next to each LND.

use super::{lnd::Lnd, machine::poll_until};
use std::{fs, process::Stdio, time::Duration};
use tokio::process::{Child, Command};

const START_MAX: Duration = Duration::from_secs(60);

/// Writes the manual's `proxy.toml` with this LND's address and any free port.
pub fn configure(lnd: &Lnd, text: &str) {
    let text = text.replace("127.0.0.1:10009", &lnd.grpc).replace("0.0.0.0:10019", "127.0.0.1:0");
    fs::write(lnd.dir.join("proxy.toml"), text).unwrap();
}

/// Returns the permissions that docs/proxy.md lists for the proxy's macaroon, sorted.
pub fn calls() -> Vec<&'static str> {
    let page = include_str!("../../../../../docs/proxy.md");
    let mut calls: Vec<_> = page.split_whitespace().filter(|word| word.starts_with("uri:/")).collect();
    calls.sort_unstable();
    calls
}

/// A running proxy.
pub struct Proxy {
    /// The address that replicas connect to.
    pub address: String,
    _process: Child,
}

impl Proxy {
    /// Runs the manual's command line in LND's directory, and waits for the standby.
    pub async fn start(lnd: &Lnd, line: &str, path: &str) -> Result<Self, String> {
        let log = lnd.dir.join("proxy.log");
        let mut shell = Command::new("bash");
        shell.arg("-c").arg(format!("exec {line}")).current_dir(&lnd.dir).kill_on_drop(true);
        shell.env("PATH", path).env("MUX__METRICS__LISTEN", "127.0.0.1:0").env_remove("RUST_LOG");
        shell.env("MUX__LND__PEER_ADDRESS", &lnd.peer_address);
        let process = shell.stdout(Stdio::null()).stderr(fs::File::create(&log).unwrap()).spawn().unwrap();
        let output = || fs::read_to_string(&log).unwrap();
        let address = poll_until("the proxy and its standby", START_MAX, async || {
            let output = output();
            let (address, rest) = output.split_once("listeners=[")?.1.split_once(']')?;
            rest.contains("waiting as the standby").then(|| address.to_owned())
        });
        let address = address.await.map_err(|why| format!("{why}\n{}", output()))?;
        Ok(Self { address, _process: process })
    }
}
