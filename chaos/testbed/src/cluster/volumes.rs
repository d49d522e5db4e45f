//! Gives each replica a small file system of its own, which can fill up and grow.
//!
//! The volumes are mounted in a mount namespace that belongs to the test, so they disappear with its process.

use super::{Host, ProcessEnvironment, ProcessPlacement};
use async_trait::async_trait;
use parking_lot::Mutex;
use std::{
    collections::BTreeMap,
    fs::File,
    io::{self, Write as _},
    net::SocketAddr,
    path::{Path, PathBuf},
    process::Command,
    sync::Arc,
};

/// Set in the process that runs in the namespace.
const IN_NAMESPACE: &str = "MUX_TEST_IN_MOUNT_NAMESPACE";

/// The name of the file with which [`SmallVolumes::fill`] uses up a volume.
const FILLER: &str = "filler";

/// A [`ProcessEnvironment`] on loopback in which each replica's data directory is a tmpfs.
#[derive(Debug)]
pub struct SmallVolumes {
    megabytes: u64,
    mounted: Mutex<BTreeMap<Host, PathBuf>>,
}

impl SmallVolumes {
    /// Call this first in a test, on the test's own thread. It runs the same test again in a child process that has its
    /// own mount namespace. The child gets the volumes. The parent gets `None` once the child has passed, and must
    /// return.
    ///
    /// # Errors
    /// The namespace cannot be created, or the test failed in it.
    pub fn for_this_test(megabytes: u64) -> io::Result<Option<Arc<Self>>> {
        if std::env::var_os(IN_NAMESPACE).is_some() {
            return Ok(Some(Arc::new(Self { megabytes, mounted: Mutex::default() })));
        }
        let thread = std::thread::current();
        let test = thread.name().unwrap_or_default();
        // The child cannot remove directories that contain its mount points.
        let dir = tempfile::Builder::new().prefix("mux-volumes-").tempdir()?;
        let output = Command::new("unshare")
            .args(["--map-root-user", "--mount"])
            .arg(std::env::current_exe()?)
            .args(["--include-ignored", "--exact", test, "--nocapture"])
            .env(IN_NAMESPACE, "1")
            .env("TMPDIR", dir.path())
            .output()?;
        let text = [output.stdout, output.stderr].map(|bytes| String::from_utf8_lossy(&bytes).into_owned());
        show(&text.concat());
        if output.status.success() && text[0].contains(" 1 passed") {
            return Ok(None);
        }
        let (status, dir) = (output.status, dir.keep());
        Err(io::Error::other(format!(
            "{test} failed in its mount namespace ({status}): see {}",
            dir.display()
        )))
    }

    /// Changes the size of a replica's volume.
    ///
    /// # Errors
    /// The replica has no volume, or its files need more space.
    pub fn resize(&self, replica: u64, megabytes: u64) -> io::Result<()> {
        mount(&["-o", &format!("remount,size={megabytes}m")], &self.path(replica)?)
    }

    /// Returns the free space of a replica's volume in bytes.
    ///
    /// # Errors
    /// The replica has no volume.
    pub fn free_bytes(&self, replica: u64) -> io::Result<u64> {
        let volume = rustix::fs::statvfs(self.path(replica)?)?;
        Ok(volume.f_bavail * volume.f_frsize)
    }

    /// Fills a replica's volume as another program would, until `left_bytes` are free. An earlier filling is replaced.
    ///
    /// # Errors
    /// The replica has no volume.
    pub fn fill(&self, replica: u64, left_bytes: u64) -> io::Result<()> {
        let mut file = File::create(self.path(replica)?.join(FILLER))?;
        while self.free_bytes(replica)? > left_bytes && file.write_all(&[7; 16_384]).is_ok() {}
        Ok(())
    }

    fn path(&self, replica: u64) -> io::Result<PathBuf> {
        let path = self.mounted.lock().get(&Host::Replica(replica)).cloned();
        path.ok_or_else(|| io::Error::other(format!("replica {replica} has no volume")))
    }
}

#[allow(clippy::print_stdout, reason = "the test harness captures only this macro's output")]
fn show(output: &str) {
    println!("{output}");
}

fn mount(arguments: &[&str], path: &Path) -> io::Result<()> {
    let status = Command::new("mount").args(arguments).arg(path).status()?;
    let failed = || io::Error::other(format!("mount {arguments:?} {}: {status}", path.display()));
    status.success().then_some(()).ok_or_else(failed)
}

#[async_trait]
impl ProcessEnvironment for SmallVolumes {
    async fn spot(&self, _host: Host) -> io::Result<ProcessPlacement> {
        Ok(ProcessPlacement::here())
    }

    async fn reached(&self, _host: Host, listener: SocketAddr) -> io::Result<SocketAddr> {
        Ok(listener)
    }

    fn prepare(&self, host: Host, data_dir: &Path) -> io::Result<()> {
        std::fs::create_dir_all(data_dir)?;
        mount(&["-t", "tmpfs", "-o", &format!("size={}m,mode=700", self.megabytes), "none"], data_dir)?;
        self.mounted.lock().insert(host, data_dir.into());
        Ok(())
    }

    fn started(&self, _host: Host, _pid: u32) {}
}
