use crate::blocking::{BlockingRunner, BlockingWork};
use crate::damage::CHECK_DISK;
use crate::fault;
use crate::latch::FatalErrorLatch;
use crate::snapshot::{SnapshotDirectory, SnapshotFile};
use mux_proto::mux::raft::v1 as pb;
use std::fs::File;
use std::io::{self, Write as _};
use std::path::{Path, PathBuf};
use std::sync::Arc;
use std::time::Duration;
use tonic::{Status, Streaming};

/// Maximum time to wait for the next chunk.
const CHUNK_TIMEOUT: Duration = Duration::from_secs(10);

/// A snapshot that is being received into a file. The file is deleted on drop unless `taken` was called.
#[derive(Debug)]
pub(super) struct IncomingSnapshot {
    path: PathBuf,
    taken: bool,
    file: Arc<File>,
    blocking: BlockingRunner,
    latch: FatalErrorLatch,
}

impl IncomingSnapshot {
    pub(super) async fn create(
        directory: &SnapshotDirectory,
        blocking: BlockingRunner,
        latch: FatalErrorLatch,
    ) -> Result<Self, Status> {
        let path = directory.unfinished_path();
        let create = {
            let path = path.clone();
            move || File::create(path)
        };
        let file = on_disk(&blocking, &latch, &path, create).await?;
        Ok(Self { path, taken: false, file: Arc::new(file), blocking, latch })
    }

    async fn with_file(
        &self,
        work: impl FnOnce(&File) -> io::Result<()> + Send + 'static,
    ) -> Result<(), Status> {
        let file = Arc::clone(&self.file);
        on_disk(&self.blocking, &self.latch, &self.path, move || work(&file)).await
    }

    /// Writes `first` and all remaining chunks, then syncs the file.
    pub(super) async fn receive(
        &mut self,
        first: pb::SnapshotChunk,
        chunks: &mut Streaming<pb::SnapshotChunk>,
    ) -> Result<SnapshotFile, Status> {
        let mut chunk = first;
        loop {
            let found = crc32c::crc32c(&chunk.data);
            if found != chunk.crc {
                return Err(Status::data_loss("checksum mismatch in a snapshot chunk"));
            }
            let (data, last) = (chunk.data, chunk.last);
            self.with_file(move |mut file| file.write_all(&data)).await?;
            fault::point("install.part");
            if last {
                break;
            }
            let next = tokio::time::timeout(CHUNK_TIMEOUT, chunks.message()).await;
            chunk = next
                .map_err(|_| Status::deadline_exceeded("timed out waiting for the next snapshot chunk"))??
                .ok_or_else(|| Status::aborted("the snapshot stream ended before its last chunk"))?;
        }
        self.with_file(File::sync_all).await?;
        SnapshotFile::open(&self.path).map_err(|error| stop(&self.latch, error))
    }

    /// Passes ownership of the file to the caller, so that it is not deleted on drop.
    pub(super) fn taken(mut self) {
        self.taken = true;
    }
}

impl Drop for IncomingSnapshot {
    fn drop(&mut self) {
        if !self.taken {
            // If the deletion fails, the next startup removes the file.
            let _ = std::fs::remove_file(&self.path);
        }
    }
}

async fn on_disk<T: Send + 'static>(
    blocking: &BlockingRunner,
    latch: &FatalErrorLatch,
    path: &Path,
    work: impl FnOnce() -> io::Result<T> + Send + 'static,
) -> Result<T, Status> {
    let done = blocking.run(BlockingWork::SnapshotPart, work).await;
    done.map_err(io::Error::other).flatten().map_err(|error| failed(latch, path, &error))
}

/// Stops the replica because of a disk error.
fn failed(latch: &FatalErrorLatch, path: &Path, error: &io::Error) -> Status {
    stop(latch, format!("{}: {error}: {CHECK_DISK}", path.display()))
}

fn stop(latch: &FatalErrorLatch, reason: impl std::fmt::Display) -> Status {
    let reason = format!("failed to store a received snapshot: {reason}");
    latch.trip(reason.clone());
    Status::internal(reason)
}
