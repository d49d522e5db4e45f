//! The state as bytes.
//!
//! `format: u16 LE ‖ archived_up_to: u64 LE ‖ archive_hash: 32 ‖ postcard of the records ‖ CRC-32C: u32 LE`,
//! the checksum over everything before it. Indexes are not stored: reading rebuilds them. Archived records are
//! not part of it: whoever installs a snapshot fetches those it lacks up to `archived_up_to`.
//!
//! From level 2 on the records begin with the first version of `muxd` that knows the level: one that does not can
//! say which is needed.
//!
//! The format is the feature level of the state, so that a version that knows only level 1 reads the snapshots
//! of a cluster that is still at level 1.

use super::clients::Clients;
use super::command::COMMAND_FORMAT;
use super::deadlines::PinnedDeadlines;
use super::index::Index;
use super::level;
use super::recall::Recalled;
use super::resting::Resting;
use super::seats::Seats;
use super::state::{Core, More, State};
use super::wanted::Wanted;
use crate::mutant::{Mutant, planted};

/// Format, archived_up_to, archive_hash.
const HEADER_LEN: usize = 2 + 8 + 32;

/// A longer one is none.
const VERSION_LEN_MAX: usize = 32;

/// CRC-32C.
const TRAILER_LEN: usize = 4;

/// Why bytes are not a snapshot this version can read.
#[derive(Clone, Debug, PartialEq, Eq, thiserror::Error)]
pub enum SnapshotError {
    /// Cut off.
    #[error("a snapshot of {0} bytes is cut off")]
    Truncated(usize),
    /// Damaged on disk or on the way.
    #[error("checksum {found:08x}, computed {computed:08x}: the snapshot is damaged")]
    Damaged {
        /// What the trailer says.
        found: u32,
        /// What the bytes give.
        computed: u32,
    },
    /// A newer version wrote it.
    #[error(
        "the snapshot is of feature level {found}, which needs {needed}; this is muxd {}, which knows up to \
         {COMMAND_FORMAT}: upgrade this replica",
        env!("CARGO_PKG_VERSION")
    )]
    UnknownFormat {
        /// Its level.
        found: u16,
        /// The first version that knows it.
        needed: String,
    },
    /// Intact, but not what its format says.
    #[error("the snapshot does not decode: {0}")]
    Malformed(String),
}

impl State {
    /// The state as bytes, for [`State::decode_snapshot`].
    #[must_use]
    pub fn encode_snapshot(&self) -> Vec<u8> {
        let mut bytes = Vec::with_capacity(HEADER_LEN);
        bytes.extend(self.feature_level().to_le_bytes());
        bytes.extend(self.more.archive.next.to_le_bytes());
        bytes.extend(self.more.archive.hash);
        if planted(Mutant::DedupeNotInSnapshot) && !self.core.requests.is_empty() {
            let core = Core { requests: Default::default(), ..self.core.clone() };
            return Self { core, ..self.clone() }.encode_snapshot();
        }
        let plain = "the records are plain data";
        let bytes = if self.feature_level() == level::FIRST {
            postcard::to_extend(&self.core, bytes).expect(plain)
        } else {
            let version = level::version_of(self.feature_level());
            let bytes = postcard::to_extend(&(version, &self.core, &self.more), bytes).expect(plain);
            self.extend_with_later(bytes)
        };
        let checksum = crc32c::crc32c(&bytes);
        let mut bytes = bytes;
        bytes.extend(checksum.to_le_bytes());
        bytes
    }

    /// What is there at a later level only follows, as far as there is something.
    fn extend_with_later(&self, bytes: Vec<u8>) -> Vec<u8> {
        let settle_modes = !self.settle_modes.is_empty();
        let deadlines = settle_modes || !self.deadlines.is_empty();
        let clients = deadlines || !self.clients.is_empty();
        let resting = clients || !self.resting.is_empty();
        let wanted = resting || !self.wanted.is_empty();
        let seats = wanted || !self.seats.is_empty();
        let plain = "the records are plain data";
        let mut bytes = bytes;
        if seats {
            bytes = postcard::to_extend(&self.seats, bytes).expect(plain);
        }
        if wanted {
            bytes = postcard::to_extend(&self.wanted, bytes).expect(plain);
        }
        if resting {
            bytes = postcard::to_extend(&self.resting, bytes).expect(plain);
        }
        if clients {
            bytes = postcard::to_extend(&self.clients, bytes).expect(plain);
        }
        if deadlines {
            bytes = postcard::to_extend(&self.deadlines, bytes).expect(plain);
        }
        if settle_modes {
            bytes = postcard::to_extend(&self.settle_modes, bytes).expect(plain);
        }
        bytes
    }

    /// As it goes into a snapshot: a copy of what is stored, without what follows from it.
    #[must_use]
    pub fn for_snapshot(&self) -> Self {
        Self {
            core: self.core.clone(),
            more: self.more.clone(),
            seats: self.seats.clone(),
            wanted: self.wanted.clone(),
            resting: self.resting.clone(),
            clients: self.clients.clone(),
            deadlines: self.deadlines.clone(),
            settle_modes: self.settle_modes.clone(),
            index: Index::default(),
            recalled: Recalled::default(),
        }
    }

    /// As it goes into a backup: without what applications asked for and nothing has decided yet, whose preimages
    /// nobody may see before. They ask again.
    #[must_use]
    pub fn for_backup(&self) -> Self {
        let mut state = self.clone();
        state.core.intents.clear();
        for invoice in state.core.invoices.values_mut() {
            let asked = invoice.set.as_ref().is_some_and(|set| set.settle_intent);
            if asked
                && !invoice.state.is_decided()
                && let Some(set) = &mut invoice.make_mut().set
            {
                set.settle_intent = false;
            }
        }
        state.rebuild_index();
        state
    }

    /// Reads a state and rebuilds its indexes.
    ///
    /// # Errors
    /// [`SnapshotError`].
    pub fn decode_snapshot(bytes: &[u8]) -> Result<Self, SnapshotError> {
        let truncated = || SnapshotError::Truncated(bytes.len());
        let (body, trailer) = bytes.split_last_chunk::<TRAILER_LEN>().ok_or_else(truncated)?;
        let (found, computed) = (u32::from_le_bytes(*trailer), crc32c::crc32c(body));
        if found != computed {
            return Err(SnapshotError::Damaged { found, computed });
        }
        let (format, _) = body.split_first_chunk::<2>().ok_or_else(truncated)?;
        let format = u16::from_le_bytes(*format);
        if format == 0 || format > COMMAND_FORMAT {
            return Err(SnapshotError::UnknownFormat { found: format, needed: version_needed(body) });
        }
        let (_, records) = body.split_first_chunk::<HEADER_LEN>().ok_or_else(truncated)?;
        let malformed = |error: postcard::Error| SnapshotError::Malformed(error.to_string());
        let ((core, more), rest) = if format == level::FIRST {
            let (core, rest) = postcard::take_from_bytes::<Core>(records).map_err(malformed)?;
            ((core, More::default()), rest)
        } else {
            let ((_version, core, more), rest) =
                postcard::take_from_bytes::<(&str, Core, More)>(records).map_err(malformed)?;
            ((core, more), rest)
        };
        let (seats, rest) = if format >= level::SEATS && !rest.is_empty() {
            postcard::take_from_bytes::<Seats>(rest).map_err(malformed)?
        } else {
            (Seats::default(), rest)
        };
        let (wanted, rest) = if format >= level::WANTED && !rest.is_empty() {
            postcard::take_from_bytes::<Wanted>(rest).map_err(malformed)?
        } else {
            (Wanted::default(), rest)
        };
        let (resting, rest) = if format >= level::RESTING && !rest.is_empty() {
            postcard::take_from_bytes::<Resting>(rest).map_err(malformed)?
        } else {
            (Resting::default(), rest)
        };
        let (clients, rest) = if format >= level::CLIENTS && !rest.is_empty() {
            postcard::take_from_bytes::<Clients>(rest).map_err(malformed)?
        } else {
            (Clients::default(), rest)
        };
        let (deadlines, rest) = if format >= level::COMMITMENTS && !rest.is_empty() {
            postcard::take_from_bytes::<PinnedDeadlines>(rest).map_err(malformed)?
        } else {
            (PinnedDeadlines::default(), rest)
        };
        let (settle_modes, rest) = if format >= level::COMMITMENTS && !rest.is_empty() {
            postcard::take_from_bytes(rest).map_err(malformed)?
        } else {
            (Vec::new(), rest)
        };
        if !rest.is_empty() {
            return Err(SnapshotError::Malformed(format!("{} bytes too many", rest.len())));
        }
        let (index, recalled) = Default::default();
        let mut state =
            Self { core, more, seats, wanted, resting, clients, deadlines, settle_modes, index, recalled };
        state.rebuild_index();
        Ok(state)
    }

    /// Rebuilds what follows from the records.
    pub(super) fn rebuild_index(&mut self) {
        self.index = Index::of(&self.core, &self.deadlines);
        self.refresh_heights();
    }
}

/// What a snapshot of an unknown level says about itself.
fn version_needed(body: &[u8]) -> String {
    let records = body.split_first_chunk::<HEADER_LEN>().map(|(_, records)| records);
    let version = records.and_then(|records| postcard::take_from_bytes::<&str>(records).ok());
    match version {
        Some((version, _)) if is_version(version) => format!("muxd {version} or later"),
        _ => "a later version".to_owned(),
    }
}

fn is_version(text: &str) -> bool {
    (1..=VERSION_LEN_MAX).contains(&text.len()) && text.bytes().all(|byte| byte.is_ascii_graphic())
}
