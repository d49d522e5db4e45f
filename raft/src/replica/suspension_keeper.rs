//! Stores the [`crate::suspension`] of this replica, and exchanges it with the other replicas.
//!
//! The file is a protobuf `Suspension`, followed by its CRC-32C in little-endian order.

use super::config::StartError;
use super::core::LocalReplica;
use super::peer_status::ask;
use crate::blocking::BlockingWork;
use crate::machine::State;
use crate::machine::restore::history::Head;
use crate::mutant::{Mutant, planted};
use crate::suspension::{MarkCause, SuspensionState};
use crate::types::ReplicaId;
use mux_proto::mux::raft::v1 as pb;
use prost::Message as _;
use std::collections::BTreeMap;
use std::fs::{self, File};
use std::io;
use std::path::Path;
use std::sync::Arc;
use std::time::Duration;
use tokio::time::{Instant, sleep, timeout};

const FILE: &str = "suspension";

/// The interval at which a replica that awaits the proxies looks for one that serves.
const COMPARING_INTERVAL: Duration = Duration::from_millis(50);

/// The interval at which a mark is sent again, and a failed write is repeated.
const RETRY: Duration = Duration::from_secs(1);

/// Reads the file in a data directory. Blocks.
pub(super) fn load(dir: &Path) -> Result<pb::Suspension, StartError> {
    let path = dir.join(FILE);
    let decode = |bytes: Vec<u8>| {
        let (body, _) =
            bytes.split_last_chunk().filter(|(body, sum)| crc32c::crc32c(body).to_le_bytes() == **sum)?;
        pb::Suspension::decode(body).ok()
    };
    let why = match fs::read(&path).map(decode) {
        Ok(Some(stored)) => return Ok(stored),
        Err(error) if error.kind() == io::ErrorKind::NotFound => return Ok(pb::Suspension::default()),
        Ok(None) => "it is damaged. If no restore has replaced this cluster, delete the file".to_owned(),
        Err(error) => error.to_string(),
    };
    Err(StartError::Storage(format!("cannot read {}: {why}", path.display())))
}

/// Records in a restored data directory that the restore has fenced a proxy, so that the cluster yields to no older one. Blocks.
pub fn note_fencing_restore(dir: &Path) -> Result<(), String> {
    let stored = save(dir, &pb::Suspension { has_fenced: true, ..Default::default() });
    stored.map_err(|error| format!("{}: {error}", dir.display()))
}

fn save(dir: &Path, suspension: &pb::Suspension) -> io::Result<()> {
    let (new, mut bytes) = (dir.join("suspension.new"), suspension.encode_to_vec());
    bytes.extend(crc32c::crc32c(&bytes).to_le_bytes());
    fs::write(&new, bytes)?;
    File::open(&new)?.sync_all()?;
    fs::rename(&new, dir.join(FILE))?;
    File::open(dir)?.sync_all()
}

/// Writes every change to the file. `stored` is what the file has.
pub(super) async fn store(local: Arc<LocalReplica>, mut stored: pb::Suspension) {
    let (mut changes, mut logged) = (local.cell.suspension().subscribe(), String::new());
    loop {
        let wanted = changes.borrow_and_update().to_pb();
        if wanted.reason != logged {
            logged.clone_from(&wanted.reason);
            match logged.as_str() {
                "" => tracing::warn!("an operator has lifted the cluster's suspension"),
                reason => tracing::error!("CRITICAL: taking no work, because {reason}"),
            }
        }
        if wanted != stored && !planted(Mutant::SuspensionNotStored) {
            let (dir, content) = (local.data_dir.clone(), wanted.clone());
            let saved = local.peers.blocking().run(BlockingWork::Open, move || save(&dir, &content)).await;
            if let Err(error) = saved.map_err(io::Error::other).flatten() {
                tracing::error!(%error, "cannot store whether the cluster is suspended; retrying");
                sleep(RETRY).await;
                continue;
            }
            stored = wanted;
        }
        // This cannot fail, because `local` holds the sender.
        let _ = changes.changed().await;
    }
}

/// Tells the other members of every change, and ends the wait for the proxies if one of them serves.
pub(super) async fn exchange(local: Arc<LocalReplica>) {
    let (mut changes, mut told) = (local.cell.suspension().subscribe(), SuspensionState::default());
    loop {
        let own = changes.borrow_and_update().clone();
        if own.awaits_proxies || own != told {
            let members: BTreeMap<_, _> = local.other_members().into_iter().collect();
            for peer in ask(&local, members.iter()).await.into_iter().filter_map(|(_, peer)| peer.history) {
                if local.cell.suspension().get().is_comparing() {
                    follow(&local, &peer).await;
                }
            }
        }
        let pause = match (own.is_comparing(), own.awaits_proxies) {
            (true, _) => COMPARING_INTERVAL,
            (false, true) => RETRY,
            (false, false) => Duration::MAX,
        };
        told = own;
        let _ = timeout(pause, changes.changed()).await;
    }
}

/// Ends the wait if the peer serves, and this replica has reached its state.
async fn follow(local: &LocalReplica, peer: &pb::History) {
    let Some(head) = head_of(peer).filter(|_| peer.serves) else { return };
    if local.applied(head.origin.index, Instant::now() + RETRY).await
        && local.cell.read(|state| state.has_reached(&head))
    {
        local.cell.suspension().confirm(peer.suspension.as_ref().map_or(0, |theirs| theirs.revision));
    }
}

/// Returns what this replica tells its peers.
pub(super) fn own_history(local: &LocalReplica) -> pb::History {
    let own = local.cell.suspension().get();
    let head = postcard::to_vec(&local.cell.read(State::head)).unwrap_or_default().into();
    pb::History { suspension: Some(own.to_pb()), serves: !own.awaits_proxies, head }
}

/// Adds what a peer has told. Two replicas with different histories suspend the cluster, before either is found to have diverged.
pub(super) fn note_history(local: &LocalReplica, peer: ReplicaId, history: Option<&pb::History>) {
    let (Some(history), suspension) = (history, local.cell.suspension()) else { return };
    history.suspension.iter().for_each(|theirs| suspension.merge(theirs));
    if head_of(history).is_some_and(|head| local.cell.read(|state| state.has_diverged_from(&head))) {
        let reason = format!(
            "this cluster's data is outdated: replicas {} and {peer} have committed different entries, so a data directory \
             was rolled back",
            local.id
        );
        suspension.suspend(suspension.revision(), MarkCause::Outdated, reason);
    }
}

fn head_of(history: &pb::History) -> Option<Head> {
    postcard::from_bytes(&history.head).ok()
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn a_damaged_file_stops_the_start_instead_of_lifting_the_mark() {
        let dir = tempfile::tempdir().unwrap();
        assert_eq!(load(dir.path()).unwrap(), pb::Suspension::default());
        let marked = pb::Suspension { revision: 1, reason: "fenced".into(), ..Default::default() };
        save(dir.path(), &marked).unwrap();
        assert_eq!(load(dir.path()).unwrap(), marked);
        let bytes = fs::read(dir.path().join(FILE)).unwrap();
        assert_eq!(hex::encode(&bytes[..10]), "0801120666656e636564");
        for length in 0..bytes.len() {
            fs::write(dir.path().join(FILE), &bytes[..length]).unwrap();
            assert!(load(dir.path()).is_err(), "{length}");
        }
    }
}
