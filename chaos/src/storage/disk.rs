use anyhow::{Context as _, ensure};
use rustix::fs::{MemfdFlags, SealFlags, fcntl_add_seals, ftruncate, memfd_create};
use std::fs::File;
use std::os::fd::{AsRawFd as _, OwnedFd};
use std::path::{Path, PathBuf};
use std::process::{Command, Stdio};
use std::time::{Duration, Instant};
use tempfile::TempDir;

/// Size of the disk image, in bytes. It is small so that it fills quickly.
const IMAGE_BYTES: u64 = 192 << 20;

/// A Python script that calls `EXT4_IOC_SHUTDOWN` with `EXT4_GOING_FLAGS_NOLOGFLUSH` (Linux, fs/ext4/ext4.h).
const SHUT_DOWN: &str = "
import fcntl, os, struct, sys
fd = os.open(sys.argv[1], os.O_RDONLY)
fcntl.ioctl(fd, 0x8004587d, struct.pack('I', 2))
";

const UNMOUNT_TIMEOUT: Duration = Duration::from_secs(10);

/// A private ext4 file system on a loop device.
#[derive(Debug)]
pub(super) struct LoopDisk {
    dir: TempDir,
    /// The in-memory backing file, for a disk whose writes can be made to fail.
    medium: Option<OwnedFd>,
    mounted: bool,
}

/// Returns the reason why this machine cannot create a test disk, if any.
pub(super) fn why_unsupported() -> Option<String> {
    for program in ["mkfs.ext4", "e2fsck", "mount", "umount", "python3"] {
        let found = Command::new(program).arg("--version").output().is_ok();
        if !found {
            return Some(format!("{program} is not installed"));
        }
    }
    LoopDisk::new()
        .and_then(|_| LoopDisk::breakable())
        .err()
        .map(|error| format!("cannot create a test file system: {error:#}"))
}

impl LoopDisk {
    pub(super) fn new() -> anyhow::Result<Self> {
        Self::on(None)
    }

    /// Creates an in-memory disk whose writes can be made to fail.
    pub(super) fn breakable() -> anyhow::Result<Self> {
        let medium = memfd_create("disk", MemfdFlags::ALLOW_SEALING | MemfdFlags::CLOEXEC)?;
        ftruncate(&medium, IMAGE_BYTES)?;
        Self::on(Some(medium))
    }

    fn on(medium: Option<OwnedFd>) -> anyhow::Result<Self> {
        let dir = TempDir::new()?;
        std::fs::create_dir(dir.path().join("mnt"))?;
        let mut disk = Self { dir, medium, mounted: false };
        if disk.medium.is_none() {
            File::create(disk.image())?.set_len(IMAGE_BYTES)?;
        }
        run("mkfs.ext4", &[Path::new("-q"), Path::new("-F"), &disk.image()])?;
        disk.mount()?;
        Ok(disk)
    }

    /// Returns the path of the backing file, for use by other programs.
    fn image(&self) -> PathBuf {
        match &self.medium {
            None => self.dir.path().join("image"),
            Some(medium) => format!("/proc/{}/fd/{}", std::process::id(), medium.as_raw_fd()).into(),
        }
    }

    /// Makes all further writes fail with EIO. Reads still work.
    pub(super) fn break_down(&self) -> anyhow::Result<()> {
        let medium = self.medium.as_ref().context("cannot inject write errors: the disk is not in memory")?;
        Ok(fcntl_add_seals(medium, SealFlags::FUTURE_WRITE)?)
    }

    /// Replaces the broken disk with a repaired copy. Data that was only in the page cache is lost.
    pub(super) fn replace(&mut self) -> anyhow::Result<()> {
        self.unmount()?;
        let (broken, medium) = (self.image(), self.medium.take());
        std::fs::copy(broken, self.image())?;
        drop(medium);
        let checked =
            Command::new("e2fsck").arg("-fy").arg(self.image()).output().context("cannot run e2fsck")?;
        // Exit code 1 means that e2fsck repaired errors.
        ensure!(
            matches!(checked.status.code(), Some(0 | 1)),
            "e2fsck could not repair the disk: {}",
            checked.status
        );
        self.mount()
    }

    pub(super) fn path(&self) -> PathBuf {
        self.dir.path().join("mnt")
    }

    pub(super) fn mount(&mut self) -> anyhow::Result<()> {
        run("mount", &[Path::new("-o"), Path::new("loop"), &self.image(), &self.path()])?;
        self.mounted = true;
        Ok(())
    }

    pub(super) fn unmount(&mut self) -> anyhow::Result<()> {
        let started = Instant::now();
        // The kernel may keep the file system busy briefly after its last user exits.
        while let Err(error) = run("umount", &[&self.path()]) {
            ensure!(started.elapsed() < UNMOUNT_TIMEOUT, "{error:#}");
            std::thread::sleep(Duration::from_millis(20));
        }
        self.mounted = false;
        Ok(())
    }

    /// Simulates a power cut: unsynced data is lost, and all further writes fail.
    pub(super) fn cut_power(&self) -> anyhow::Result<()> {
        run("python3", &[Path::new("-c"), Path::new(SHUT_DOWN), &self.path()])
    }

    /// Remounts the file system, as after a reboot. Without a preceding power cut, this flushes all earlier writes.
    pub(super) fn power_on(&mut self) -> anyhow::Result<()> {
        self.unmount()?;
        self.mount()
    }

    pub(super) fn fill(&self) -> anyhow::Result<()> {
        let mut filler = File::create(self.path().join("filler"))?;
        let block = vec![0x5a; 1 << 16];
        while std::io::Write::write_all(&mut filler, &block).is_ok() {}
        Ok(())
    }

    pub(super) fn free_space(&self) -> anyhow::Result<()> {
        Ok(std::fs::remove_file(self.path().join("filler"))?)
    }
}

impl Drop for LoopDisk {
    fn drop(&mut self) {
        if self.mounted && self.unmount().is_err() {
            eprintln!("storage: {} is still mounted", self.path().display());
        }
    }
}

fn run(program: &str, arguments: &[&Path]) -> anyhow::Result<()> {
    let output = Command::new(program).args(arguments).stdin(Stdio::null()).output();
    let output = output.with_context(|| program.to_owned())?;
    let why = String::from_utf8_lossy(&output.stderr);
    ensure!(output.status.success(), "{program}: {}", why.trim());
    Ok(())
}
