//! The binary encoding of the state.
//!
//! The layout is `format: u16 LE ‖ archived_up_to: u64 LE ‖ archive_hash: 32 ‖ postcard of the records ‖ CRC-32C: u32
//! LE`. The checksum covers all preceding bytes. Indexes are not stored and are rebuilt on decoding. Archived records
//! are not included either: a replica that installs a snapshot fetches those it lacks, up to `archived_up_to`.
//!
//! From feature level 2 on, the records start with the first version of `muxd` that supports the level, so that an
//! older version can report which version is needed.
//!
//! `format` is the state's feature level, so a version that supports only level 1 can read the snapshots of a cluster
//! that is still at level 1. The sections of levels 1 to 12 are positional. All later ones are tagged fields of the
//! last section, `StateExtension`.

use super::archive_reads::LoadedRecords;
use super::channels::HoldCarriers;
use super::command::COMMAND_FORMAT;
use super::extension::{StateExtension, TaggedFields};
use super::index::StateIndexes;
use super::level;
use super::state::{State, StateSinceLevel1, StateSinceLevel2};
use crate::mutant::{Mutant, planted};
use serde::{Serialize, de::DeserializeOwned};

/// The header length in bytes: `format`, `archived_up_to` and `archive_hash`.
const HEADER_LEN: usize = 2 + 8 + 32;

/// The maximum length of a valid version string, in bytes.
const VERSION_LEN_MAX: usize = 32;

const CHECKSUM_LEN: usize = 4;

/// The reason why a snapshot cannot be decoded.
#[derive(Clone, Debug, PartialEq, Eq, thiserror::Error)]
pub enum SnapshotError {
    /// The snapshot is truncated.
    #[error("the snapshot is truncated: it has only {0} bytes")]
    Truncated(usize),
    /// The snapshot was corrupted on disk or in transit.
    #[error("the snapshot is damaged: stored checksum {found:08x}, computed {computed:08x}")]
    Damaged {
        /// The checksum stored in the trailer.
        found: u32,
        /// The checksum computed from the contents.
        computed: u32,
    },
    /// A newer version of `muxd` wrote the snapshot.
    #[error(
        "the snapshot is of feature level {found}, which needs {needed}; this is muxd {}, which supports up to \
         {COMMAND_FORMAT}: upgrade this replica",
        env!("CARGO_PKG_VERSION")
    )]
    UnknownFormat {
        /// The snapshot's feature level.
        found: u16,
        /// The first version of `muxd` that supports the level.
        needed: String,
    },
    /// The checksum is valid, but the contents do not match the format.
    #[error("cannot decode the snapshot: {0}")]
    Malformed(String),
}

impl State {
    /// Encodes the state in the format that [`State::decode_snapshot`] reads.
    #[must_use]
    pub fn encode_snapshot(&self) -> Vec<u8> {
        let mut bytes = Vec::with_capacity(HEADER_LEN);
        bytes.extend(self.feature_level().to_le_bytes());
        bytes.extend(self.extended.archive.next.to_le_bytes());
        bytes.extend(self.extended.archive.hash);
        if planted(Mutant::DedupeNotInSnapshot) && !self.core.requests.is_empty() {
            let core = StateSinceLevel1 { requests: Default::default(), ..self.core.clone() };
            return Self { core, ..self.clone() }.encode_snapshot();
        }
        let plain = "serializing a record should not fail";
        if self.feature_level() == level::FIRST {
            postcard::to_extend(&self.core, &mut bytes).expect(plain);
        } else {
            let version = level::version_of(self.feature_level());
            postcard::to_extend(&(version, &self.core, &self.extended), &mut bytes).expect(plain);
            bytes = self.extend_with_later(bytes);
        }
        bytes.extend(crc32c::crc32c(&bytes).to_le_bytes());
        bytes
    }

    /// Appends the sections added after feature level 2, omitting trailing empty sections.
    fn extend_with_later(&self, mut bytes: Vec<u8>) -> Vec<u8> {
        let extension = self.extension().to_fields();
        let sections = [
            (self.member_slots.is_empty(), encode(&self.member_slots)),
            (self.wanted.is_empty(), encode(&self.wanted)),
            (self.unpaid.is_empty(), encode(&self.unpaid)),
            (self.application_data.is_empty(), encode(&self.application_data)),
            (self.deadlines.is_empty(), encode(&self.deadlines)),
            (self.settle_modes.is_empty(), encode(&self.settle_modes)),
            (self.holds.channels.is_empty(), encode(&self.holds.channels)),
            (self.competing.is_empty(), encode(&self.competing)),
            (self.slots.is_empty(), encode(&self.slots)),
            (self.firewall.is_empty(), encode(&self.firewall)),
            (self.sending.is_empty(), encode(&self.sending)),
            (self.parts.is_empty(), encode(&self.parts)),
            (self.recovery.is_empty(), encode(&self.recovery)),
            (self.exclusive_nodes.is_empty(), encode(&self.exclusive_nodes)),
            (self.applications.is_empty(), encode(&self.applications)),
            (
                self.ownership.is_empty() || self.feature_level() < level::APPLICATIONS,
                encode(&self.ownership),
            ),
            (self.raised.is_empty(), encode(&self.raised)),
            (self.offers.is_empty(), encode(&self.offers)),
            (extension.is_empty() || self.feature_level() < level::EXTENSIONS, encode(&extension)),
        ];
        let empty = sections.iter().rev().take_while(|(is_empty, _)| *is_empty).count();
        for (_, section) in sections.iter().rev().skip(empty).rev() {
            bytes.extend_from_slice(section);
        }
        bytes
    }

    fn extension(&self) -> StateExtension {
        StateExtension {
            disk_space: self.disk_space.clone(),
            refusals: self.refusals.clone(),
            clock: self.clock.clone(),
            shares: self.shares.clone(),
            pruning: self.pruning,
            lineage: self.recovery.lineage.clone(),
            definition: self.definition.clone(),
            credential_key: self.credential_key,
            ledger: self.ledger.clone(),
            term_ids: self.term_ids.clone(),
            before_wide_margin: self.before_wide_margin.clone(),
            unexplained: self.recovery.unexplained.clone(),
            issuers: self.recovery.issuers.clone(),
            internal: self.extended.internal.clone(),
            internal_in_flight: self.sending.internal.clone(),
            canceled_payments: self.sending.canceled.clone(),
            displaced: self.extended.displaced.clone(),
            hold_nodes: self.holds.nodes.clone(),
            provisional: self.extended.provisional.clone(),
            missed_events: self.applications.missed_events.clone(),
            spent_tokens: self.applications.spent_tokens.clone(),
        }
    }

    fn set_extension(&mut self, extension: StateExtension) {
        let StateExtension {
            disk_space,
            refusals,
            clock,
            shares,
            pruning,
            lineage,
            definition,
            credential_key,
            ledger,
            term_ids,
            unexplained,
            issuers,
            before_wide_margin,
            internal,
            internal_in_flight,
            canceled_payments,
            displaced,
            hold_nodes,
            provisional,
            missed_events,
            spent_tokens,
        } = extension;
        self.extended.provisional = provisional;
        (self.applications.missed_events, self.applications.spent_tokens) = (missed_events, spent_tokens);
        self.holds.nodes = hold_nodes;
        (self.extended.internal, self.sending.internal, self.extended.displaced) =
            (internal, internal_in_flight, displaced);
        (self.disk_space, self.clock, self.shares, self.pruning) = (disk_space, clock, shares, pruning);
        self.sending.canceled = canceled_payments;
        self.refusals = refusals;
        self.recovery.lineage = lineage;
        self.definition = definition;
        self.credential_key = credential_key;
        (self.ledger, self.before_wide_margin) = (ledger, before_wide_margin);
        (self.term_ids, self.recovery.unexplained, self.recovery.issuers) = (term_ids, unexplained, issuers);
    }

    /// Returns a copy of the stored parts of the state, without the indexes, for encoding a snapshot.
    #[must_use]
    pub fn for_snapshot(&self) -> Self {
        Self {
            core: self.core.clone(),
            extended: self.extended.clone(),
            member_slots: self.member_slots.clone(),
            wanted: self.wanted.clone(),
            unpaid: self.unpaid.clone(),
            application_data: self.application_data.clone(),
            deadlines: self.deadlines.clone(),
            settle_modes: self.settle_modes.clone(),
            holds: self.holds.clone(),
            competing: self.competing.clone(),
            slots: self.slots.clone(),
            firewall: self.firewall.clone(),
            sending: self.sending.clone(),
            parts: self.parts.clone(),
            recovery: self.recovery.clone(),
            exclusive_nodes: self.exclusive_nodes.clone(),
            applications: self.applications.clone(),
            ownership: self.ownership.clone(),
            raised: self.raised.clone(),
            offers: self.offers.clone(),
            disk_space: self.disk_space.clone(),
            refusals: self.refusals.clone(),
            clock: self.clock.clone(),
            shares: self.shares.clone(),
            pruning: self.pruning,
            definition: self.definition.clone(),
            credential_key: self.credential_key,
            ledger: self.ledger.clone(),
            term_ids: self.term_ids.clone(),
            before_wide_margin: self.before_wide_margin.clone(),
            index: StateIndexes::default(),
            recalled: LoadedRecords::default(),
        }
    }

    /// Removes the settle requests that wait for their decision, and returns whether there were any. Their preimages must stay
    /// secret, and after a restore a lost entry may have canceled one. Applications repeat these requests.
    pub fn forget_settle_requests(&mut self) -> bool {
        let had_any = !self.core.intents.is_empty();
        self.core.intents.clear();
        for invoice in self.core.invoices.values_mut() {
            let requested = invoice.set.as_ref().is_some_and(|set| set.settle_intent);
            if requested
                && !invoice.state.is_decided()
                && let Some(set) = &mut invoice.make_mut().set
            {
                set.settle_intent = false;
            }
        }
        if had_any {
            self.rebuild_index();
        }
        had_any
    }

    /// Decodes a state and rebuilds its indexes.
    ///
    /// # Errors
    /// Returns [`SnapshotError`] if the snapshot is truncated, damaged, malformed or from a newer version.
    pub fn decode_snapshot(bytes: &[u8]) -> Result<Self, SnapshotError> {
        let truncated = || SnapshotError::Truncated(bytes.len());
        let (body, trailer) = bytes.split_last_chunk::<CHECKSUM_LEN>().ok_or_else(truncated)?;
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
        let ((core, extended), rest) = if format == level::FIRST {
            let (core, rest) = postcard::take_from_bytes::<StateSinceLevel1>(records).map_err(malformed)?;
            ((core, StateSinceLevel2::default()), rest)
        } else {
            let ((_version, core, extended), rest) =
                postcard::take_from_bytes::<(&str, StateSinceLevel1, StateSinceLevel2)>(records)
                    .map_err(malformed)?;
            ((core, extended), rest)
        };
        let mut later = SectionDecoder { format, rest };
        // The fields are decoded in this order, which is their order in the snapshot.
        let mut state = Self {
            core,
            extended,
            member_slots: later.decode(level::SEATS)?,
            wanted: later.decode(level::WANTED)?,
            unpaid: later.decode(level::RESTING)?,
            application_data: later.decode(level::CLIENTS)?,
            deadlines: later.decode(level::COMMITMENTS)?,
            settle_modes: later.decode(level::COMMITMENTS)?,
            holds: HoldCarriers {
                channels: later.decode(level::VERIFIED_CHANNELS)?,
                ..HoldCarriers::default()
            },
            competing: later.decode(level::JAMMING)?,
            slots: later.decode(level::JAMMING)?,
            firewall: later.decode(level::JAMMING)?,
            sending: later.decode(level::SENDING)?,
            parts: later.decode(level::PARTS)?,
            recovery: later.decode(level::RECOVERY)?,
            exclusive_nodes: later.decode(level::EXCLUSIVE_NODES)?,
            applications: later.decode(level::APPLICATIONS)?,
            ownership: later.decode(level::APPLICATIONS)?,
            raised: later.decode(level::APPLICATIONS)?,
            offers: later.decode(level::OFFERS)?,
            ..Self::default()
        };
        let extension = StateExtension::from_fields(&later.decode::<TaggedFields>(level::EXTENSIONS)?);
        state.set_extension(extension.map_err(|error| SnapshotError::Malformed(error.to_string()))?);
        if !later.rest.is_empty() {
            return Err(SnapshotError::Malformed(format!("{} unexpected trailing bytes", later.rest.len())));
        }
        state.rebuild_index();
        Ok(state)
    }

    /// Rebuilds the indexes and the derived heights from the records.
    pub(super) fn rebuild_index(&mut self) {
        self.index = StateIndexes::of(&self.core, &self.deadlines);
        self.index.requests = self.requests_by_holder();
        self.index.competing = self.competing.sets.iter().map(|(id, set)| (set.started_at_ms, *id)).collect();
        self.index.refresh_heights(&mut self.core, &self.extended);
    }
}

/// Decodes the optional sections at the end of a snapshot, which feature levels after 2 added.
struct SectionDecoder<'a> {
    format: u16,
    rest: &'a [u8],
}

impl SectionDecoder<'_> {
    /// Decodes the next section, which exists from feature level `since` on. A missing section is empty.
    fn decode<T: DeserializeOwned + Default>(&mut self, since: u16) -> Result<T, SnapshotError> {
        if self.format < since || self.rest.is_empty() {
            return Ok(T::default());
        }
        let (section, rest) = postcard::take_from_bytes(self.rest).map_err(malformed)?;
        self.rest = rest;
        Ok(section)
    }
}

fn encode(section: &impl Serialize) -> Vec<u8> {
    postcard::to_vec(section).expect("serializing a snapshot section should not fail")
}

fn malformed(error: impl std::error::Error) -> SnapshotError {
    SnapshotError::Malformed(error.to_string())
}

/// Returns the version of `muxd` that a snapshot with an unsupported feature level requires.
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
