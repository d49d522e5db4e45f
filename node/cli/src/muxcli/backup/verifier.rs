//! Verifies a backup as it streams past, so that its plaintext is neither written to disk nor held in memory.

use crate::muxcli::Failure;
use mux_raft::backup::{BackupError, BackupOutline, verify};
use std::io::{self, ErrorKind, PipeWriter, Write};
use std::path::Path;
use std::thread::{self, JoinHandle};

/// A writer that passes a backup through a pipe to [`verify`], which runs on another thread.
pub(super) struct StreamVerifier {
    pipe: PipeWriter,
    thread: JoinHandle<Result<BackupOutline, BackupError>>,
}

impl StreamVerifier {
    /// `file` is the name in messages.
    pub(super) fn start(file: &Path) -> io::Result<Self> {
        let ((reader, pipe), file) = (io::pipe()?, file.to_owned());
        Ok(Self { pipe, thread: thread::Builder::new().spawn(move || verify(&file, reader))? })
    }

    pub(super) fn finish(self) -> Result<BackupOutline, Failure> {
        drop(self.pipe);
        self.thread
            .join()
            .unwrap_or_else(|panic| std::panic::resume_unwind(panic))
            .map_err(|error| Failure::Refused(error.to_string()))
    }
}

impl Write for StreamVerifier {
    fn write(&mut self, bytes: &[u8]) -> io::Result<usize> {
        match self.pipe.write(bytes) {
            // The thread stopped reading at a defect, which `finish` reports.
            Err(error) if error.kind() == ErrorKind::BrokenPipe => Ok(bytes.len()),
            written => written,
        }
    }

    fn flush(&mut self) -> io::Result<()> {
        Ok(())
    }
}
