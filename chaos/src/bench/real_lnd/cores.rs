//! Gives the replicas a core of their own, with `taskset` from util-linux.

use crate::cluster::{Host, ProcessEnvironment, ProcessPlacement};
use anyhow::{Result, bail, ensure};
use async_trait::async_trait;
use mux_testbed::real::{NodeError, on_path};
use serde::Serialize;
use std::{fmt, io, net::SocketAddr, path::Path, process::Command};

/// A division of the CPUs that this process may use. It is also the environment that starts the replicas on theirs.
#[derive(Clone, Debug, PartialEq, Eq, Serialize)]
pub(super) struct SeparateCores {
    replicas: usize,
    others: Vec<usize>,
}

impl SeparateCores {
    /// Moves all threads of this process off the replicas' core. The processes that it starts later inherit that.
    pub(super) fn reserve() -> Result<Self> {
        if on_path("taskset").is_none() {
            let remedy = "taskset is not on the PATH: install util-linux, or omit --separate-cores";
            return Err(NodeError::MissingProgram(remedy.into()).into());
        }
        let pid = std::process::id().to_string();
        // The output ends with the mask. Unlike `/proc/self/status`, it omits CPUs that are offline.
        let output = taskset(&["--pid", &pid])?;
        let cores = Self::divide(output.split_whitespace().next_back().unwrap_or_default())?;
        taskset(&["--all-tasks", "--cpu-list", "--pid", &cores.others_list(), &pid])?;
        Ok(cores)
    }

    /// Gives the replicas the last CPU of an affinity mask in hexadecimal.
    fn divide(mask: &str) -> Result<Self> {
        let mut others = Vec::new();
        for (at, digit) in mask.chars().rev().filter_map(|digit| digit.to_digit(16)).enumerate() {
            others.extend((0..4_usize).filter(|bit| digit & (1 << *bit) != 0).map(|bit| 4 * at + bit));
        }
        match others.pop() {
            Some(replicas) if !others.is_empty() => Ok(Self { replicas, others }),
            _ => bail!(
                "--separate-cores needs two CPUs, but this process has the affinity mask {mask}: allow it more, or \
                 omit the flag"
            ),
        }
    }

    fn others_list(&self) -> String {
        Vec::from_iter(self.others.iter().map(usize::to_string)).join(",")
    }
}

impl fmt::Display for SeparateCores {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        let (replicas, others) = (self.replicas, self.others_list());
        write!(f, "separate: the replicas on CPU {replicas}, all else on CPU {others} in both set-ups")
    }
}

fn taskset(arguments: &[&str]) -> Result<String> {
    let output = Command::new("taskset").args(arguments).output()?;
    ensure!(output.status.success(), "taskset failed: {}", String::from_utf8_lossy(&output.stderr).trim());
    Ok(String::from_utf8_lossy(&output.stdout).into_owned())
}

#[async_trait]
impl ProcessEnvironment for SeparateCores {
    async fn spot(&self, host: Host) -> io::Result<ProcessPlacement> {
        let mut place = ProcessPlacement::here();
        if matches!(host, Host::Replica(_)) {
            place.enter = vec!["taskset".into(), "--cpu-list".into(), self.replicas.to_string().into()];
        }
        Ok(place)
    }

    async fn reached(&self, _host: Host, listener: SocketAddr) -> io::Result<SocketAddr> {
        Ok(listener)
    }

    fn prepare(&self, _host: Host, _data_dir: &Path) -> io::Result<()> {
        Ok(())
    }

    fn started(&self, _host: Host, _pid: u32) {}
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn the_replicas_get_the_last_allowed_cpu_and_the_others_the_rest() {
        assert_eq!(SeparateCores::divide("3").unwrap(), SeparateCores { replicas: 1, others: vec![0] });
        let cores = SeparateCores::divide("20c0").unwrap();
        assert_eq!((cores.replicas, cores.others_list().as_str()), (13, "6,7"));
    }
}
