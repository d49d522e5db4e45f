//! A log collector: it copies a process's standard error from a pipe to a file, and can stall.

use parking_lot::Mutex;
use rustix::fs::{OFlags, fcntl_setfl};
use std::fs::File;
use std::io::{self, ErrorKind, PipeReader, PipeWriter, Read as _, Write as _};
use std::os::fd::AsRawFd as _;
use std::sync::Arc;
use std::time::Duration;

const COPY_INTERVAL: Duration = Duration::from_millis(20);

/// The byte with which a stalled pipe is filled. It is not copied.
const FILLER: u8 = 0;

/// The copying continues until all writers have exited, because a proxy's standby outlives the proxy.
pub(super) struct LogPipe(Arc<Mutex<Collector>>);

struct Collector {
    pipe: PipeReader,
    file: File,
    is_stalled: bool,
}

impl LogPipe {
    pub(super) fn start(file: File) -> io::Result<(Self, PipeWriter)> {
        let (pipe, writer) = io::pipe()?;
        fcntl_setfl(&pipe, OFlags::NONBLOCK)?;
        let collector = Arc::new(Mutex::new(Collector { pipe, file, is_stalled: false }));
        let shared = Arc::clone(&collector);
        std::thread::Builder::new().name("log-pipe".into()).spawn(move || {
            while shared.lock().copy() {
                std::thread::sleep(COPY_INTERVAL);
            }
        })?;
        Ok((Self(collector), writer))
    }

    /// Copies all that the process has written so far, unless the pipe is stalled.
    pub(super) fn catch_up(&self) {
        self.0.lock().copy();
    }

    /// Stops reading, and fills the pipe so that the next write blocks.
    pub(super) fn stall(&self) -> io::Result<()> {
        let mut collector = self.0.lock();
        collector.copy();
        collector.is_stalled = true;
        // A new open file description leaves that of the process in blocking mode.
        let path = format!("/proc/self/fd/{}", collector.pipe.as_raw_fd());
        let mut filler = File::options().write(true).open(path)?;
        fcntl_setfl(&filler, OFlags::NONBLOCK)?;
        while filler.write(&[FILLER; 4_096]).is_ok() {}
        while filler.write(&[FILLER]).is_ok() {}
        Ok(())
    }

    pub(super) fn resume(&self) {
        let mut collector = self.0.lock();
        collector.is_stalled = false;
        collector.copy();
    }
}

impl Drop for LogPipe {
    fn drop(&mut self) {
        self.resume();
    }
}

impl Collector {
    /// Returns whether a writer may be left.
    fn copy(&mut self) -> bool {
        if self.is_stalled {
            return true;
        }
        let mut bytes = Vec::new();
        // The limit ends the call even if the process writes without pause.
        let result = (&self.pipe).take(1 << 20).read_to_end(&mut bytes);
        bytes.retain(|byte| *byte != FILLER);
        // A test that needs the lines fails without them.
        let _ = self.file.write_all(&bytes);
        result.map_or_else(|error| error.kind() == ErrorKind::WouldBlock, |read| read > 0)
    }
}
