//! JSON messages that each end with an empty line. CLN uses this framing, and so do the plugin and the proxy.

use serde::Serialize;
use std::io;
use tokio::io::{
    AsyncBufReadExt as _, AsyncRead, AsyncReadExt as _, AsyncWrite, AsyncWriteExt as _, BufReader,
};
use tokio::sync::mpsc;

/// The largest message. CLN needs about 4 KB to list one channel.
const FRAME_BYTES_MAX: usize = 200 << 20;

/// The number of queued messages that are written with one system call.
const FRAMES_PER_WRITE: usize = 256;

/// A byte stream in both directions.
pub trait Duplex: AsyncRead + AsyncWrite + Send + Unpin {}

impl<T: AsyncRead + AsyncWrite + Send + Unpin> Duplex for T {}

/// A Unix socket, or its replacement in a simulation.
pub type Socket = Box<dyn Duplex>;

/// Splits a byte stream into messages.
#[derive(Debug)]
pub struct FrameReader<R> {
    reader: BufReader<R>,
    frame: Vec<u8>,
}

impl<R: AsyncRead + Unpin> FrameReader<R> {
    /// Creates a reader.
    pub fn new(reader: R) -> Self {
        Self { reader: BufReader::with_capacity(1 << 16, reader), frame: Vec::new() }
    }

    /// Returns the next message, or `None` if the stream has ended or failed. Cancel safe. Invalid UTF-8 is replaced,
    /// because CLN passes on the bytes of node aliases.
    pub async fn next(&mut self) -> Option<String> {
        while !self.frame.ends_with(b"\n\n") {
            let room = FRAME_BYTES_MAX.saturating_sub(self.frame.len()) as u64;
            let read = (&mut self.reader).take(room).read_until(b'\n', &mut self.frame).await;
            read.ok().filter(|bytes| *bytes > 0)?;
        }
        let frame = String::from_utf8(std::mem::take(&mut self.frame));
        Some(frame.unwrap_or_else(|error| String::from_utf8_lossy(error.as_bytes()).into_owned()))
    }
}

/// Encodes a message, including its terminator.
pub fn frame(message: &impl Serialize) -> String {
    serde_json::to_string(message).expect("messages should have only string keys") + "\n\n"
}

/// Writes encoded messages until all senders are dropped.
///
/// # Errors
/// The stream failed.
pub async fn write_frames(
    mut writer: impl AsyncWrite + Unpin,
    mut frames: mpsc::Receiver<String>,
) -> io::Result<()> {
    let mut batch = Vec::new();
    while frames.recv_many(&mut batch, FRAMES_PER_WRITE).await > 0 {
        writer.write_all(batch.concat().as_bytes()).await?;
        batch.clear();
    }
    Ok(())
}

#[cfg(test)]
mod tests {
    use super::*;

    #[tokio::test]
    async fn a_message_may_span_lines_and_contain_invalid_text() {
        let mut reader = FrameReader::new(&b"{\n}\n\n\"\xff\"\n\n{\"cut\":"[..]);
        assert_eq!(reader.next().await.as_deref(), Some("{\n}\n\n"));
        assert_eq!(reader.next().await.as_deref(), Some("\"\u{fffd}\"\n\n"));
        assert_eq!(reader.next().await, None);
    }
}
