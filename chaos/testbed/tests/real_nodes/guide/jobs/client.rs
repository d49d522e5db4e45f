//! A client of the cluster's API, with its own copies of `api.pem` and a macaroon.

use super::super::FIRST;
use super::super::machines::Machines;
use super::super::shell::Shell;
use crate::network::TIMEOUT;
use std::{
    fs,
    time::{Duration, Instant},
};

pub const ADMIN_TOKEN: &str = "mux-cluster/admin.macaroon";
pub const LND_ADMIN: &str = "mux-cluster/lnd-admin.macaroon";

/// The parts of the errors for an untrusted certificate in `lncli`, and for a foreign macaroon in `lncli` and `muxcli`.
pub const UNTRUSTED: &str = "x509: certificate signed by unknown authority";
pub const LNCLI_REFUSED: &str = "verification failed";
pub const MUXCLI_REFUSED: &str = "authentication failed";

const RETRY_PAUSE: Duration = Duration::from_millis(250);

pub struct Client {
    shell: Shell,
    /// The directory with the client's files.
    name: &'static str,
    /// One command line for each replica.
    calls: [String; 3],
}

impl Client {
    /// Creates a client that uses LND's `lncli`. The path of the macaroon is absolute, or starts at the home directory.
    pub fn lncli(machines: &Machines, name: &'static str, macaroon: &str, addresses: [&str; 3]) -> Self {
        let files = format!("--tlscertpath {name}/api.pem --macaroonpath {name}/own.macaroon");
        let calls =
            addresses.map(|at| format!("lncli --rpcserver {at} {files} listinvoices --max_invoices 1"));
        Self::new(machines, name, macaroon, calls)
    }

    /// Like [`Self::lncli`], with `muxcli`.
    pub fn muxcli(machines: &Machines, name: &'static str, macaroon: &str, addresses: [&str; 3]) -> Self {
        let files = format!("--tls-cert {name}/api.pem --macaroon {name}/own.macaroon");
        let calls = addresses.map(|at| format!("muxcli --rpc {at} {files} invoice list --limit 1"));
        Self::new(machines, name, macaroon, calls)
    }

    fn new(machines: &Machines, name: &'static str, macaroon: &str, calls: [String; 3]) -> Self {
        let shell = machines.shell(FIRST);
        fs::create_dir(shell.home.join(name)).unwrap();
        fs::copy(shell.home.join(macaroon), shell.home.join(name).join("own.macaroon")).unwrap();
        let this = Self { shell, name, calls };
        this.update_certificate();
        this
    }

    /// Gives the client the cluster directory's current `api.pem`.
    pub fn update_certificate(&self) {
        let home = &self.shell.home;
        fs::copy(home.join("mux-cluster/api.pem"), home.join(self.name).join("api.pem")).unwrap();
    }

    /// Asserts that every replica answers.
    pub async fn assert_served(&self) {
        for line in &self.calls {
            if let Err(failure) = self.call(line).await {
                panic!("a client is locked out: {failure}");
            }
        }
    }

    /// Asserts that the call fails at every replica, for this reason.
    pub async fn assert_refused(&self, reason: &str) {
        for line in &self.calls {
            match self.call(line).await {
                Ok(output) => panic!("this command must fail: {line}\n{output}"),
                Err(failure) => assert!(failure.contains(reason), "expected {reason:?}: {failure}"),
            }
        }
    }

    /// Repeats a call while a replica starts or has no leader, but never after it was refused.
    async fn call(&self, line: &str) -> Result<String, String> {
        let is_temporary = |failure: &String| {
            failure.to_lowercase().contains("unavailable") && !failure.contains("certificate")
        };
        let began = Instant::now();
        loop {
            let result = self.shell.run(line).await;
            if !result.as_ref().is_err_and(is_temporary) || began.elapsed() > TIMEOUT {
                return result;
            }
            tokio::time::sleep(RETRY_PAUSE).await;
        }
    }
}
