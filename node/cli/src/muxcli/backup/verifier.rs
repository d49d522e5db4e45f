//! Verifies a backup as it streams past, so that its plaintext is neither written to disk nor held in memory.

use crate::backup_encryption::path_of;
use crate::muxcli::Failure;
use mux_raft::backup::{BackupError, BackupSummary, inspect};
use std::io::{self, ErrorKind, PipeWriter, Write};
use std::path::{Path, PathBuf};
use std::thread::{self, JoinHandle};

/// A writer that passes a backup through a pipe to [`inspect`], which runs on another thread.
pub(super) struct StreamVerifier {
    pipe: PipeWriter,
    /// The path from which the thread reads.
    source: PathBuf,
    thread: JoinHandle<Result<BackupSummary, BackupError>>,
}

impl StreamVerifier {
    pub(super) fn start() -> io::Result<Self> {
        let (reader, pipe) = io::pipe()?;
        let source = path_of(&reader);
        let thread = thread::Builder::new().spawn(move || inspect(&path_of(&reader)))?;
        Ok(Self { pipe, source, thread })
    }

    /// Returns the result, with the name and size of `file`, the encrypted file.
    pub(super) fn finish(self, file: &Path) -> Result<BackupSummary, Failure> {
        let Self { pipe, source, thread } = self;
        drop(pipe);
        let named = |error: BackupError| {
            error.to_string().replace(&*source.to_string_lossy(), &file.to_string_lossy())
        };
        let result = thread.join().unwrap_or_else(|panic| std::panic::resume_unwind(panic));
        let summary = result.map_err(|error| Failure::Refused(named(error)))?;
        let bytes = file.metadata().map_err(|error| super::local(file, &error))?.len();
        Ok(BackupSummary { bytes, ..summary })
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
