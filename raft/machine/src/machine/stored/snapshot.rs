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
//! last section.

use super::layout::fields;
use super::layout::{Fields, TaggedFields, Tags, encode};
use crate::machine::level;
use crate::machine::level::{COMMAND_FORMAT, Rules, SINCE};
use crate::machine::state::State;
use crate::mutant::{Mutant, planted};
use serde::{Deserialize, Deserializer, Serialize, Serializer};

/// The header length in bytes: `format`, `archived_up_to` and `archive_hash`.
const HEADER_LEN: usize = 2 + 8 + 32;

/// The maximum length of a valid version string, in bytes.
const VERSION_LEN_MAX: usize = 32;

const CHECKSUM_LEN: usize = 4;

/// The positional sections in their order, each with the feature level from which it exists.
#[rustfmt::skip]
const SECTIONS: &[(u16, Fields<State>)] = &[
    (level::FIRST, fields!(
        now.applied, now.time_ms, receiving.grace_until_ms, cluster.settings, cluster.front_nodes,
        cluster.former_streams, receiving.invoices, receiving.htlcs, receiving.intents,
        receiving.last_add_index, receiving.last_decision_index, receiving.last_settle_index,
        receiving.last_event, receiving.events, applications.requests.replies, chain_hash
    )),
    (SINCE.archive, fields!(
        rules, books.archive, books.archived_counts, books.keep_finished_ms, restore.status,
        cluster.members.stores, cluster.extra, cluster.members.retired
    )),
    (SINCE.member_slots, fields!(cluster.members.taken)),
    (SINCE.desired_members, fields!(cluster.members.wanted)),
    (SINCE.unpaid_archive, fields!(books.unpaid)),
    (SINCE.clients, fields!(applications.root_keys, receiving.deleted, applications.webhooks)),
    (SINCE.commitments, fields!(receiving.deadlines)),
    (SINCE.commitments, fields!(receiving.settle_modes)),
    (SINCE.verified_channels, fields!(cluster.holds.channels)),
    (SINCE.competing_sets, fields!(receiving.competing)),
    (SINCE.competing_sets, fields!(cluster.slots)),
    (SINCE.firewall, fields!(cluster.firewall)),
    (SINCE.sending, fields!(
        sending.budgets, sending.in_flight, sending.last_sequence, sending.totals, sending.used_nodes,
        sending.reconciled
    )),
    (SINCE.parts, fields!(receiving.parts)),
    (SINCE.generations, fields!(
        restore.generations, restore.voided_before, restore.gaps, restore.are_gaps_accepted,
        restore.earlier_gaps, restore.unchecked, restore.pending, restore.revived,
        restore.backup_height, restore.last_pruned_event, restore.closes_until_ms
    )),
    (SINCE.exclusive_nodes, fields!(sending.exclusive_nodes)),
    (SINCE.applications, fields!(
        applications.all, applications.key_notes, applications.addresses, applications.webhook_owners,
        applications.payment_deliveries
    )),
    (SINCE.applications, fields!(applications.ownership)),
    (SINCE.applications, fields!(receiving.skipped_settles, sending.raised_index)),
    (SINCE.offers, fields!(applications.offers)),
];

/// The number of sections that are written even if they have their default values, and no later section has another.
const REQUIRED_SECTIONS: usize = 2;

const TAGS: Tags<State> = &[
    (2, fields!(books.disk_space)),
    (4, fields!(cluster.calendar)),
    (
        6,
        fields!(
            applications.requests.holders,
            applications.shares.deleted,
            applications.shares.active_at_ms,
            sending.declined
        ),
    ),
    (8, fields!(books.pruning)),
    (10, fields!(restore.lineage)),
    (12, fields!(cluster.definition)),
    (14, fields!(cluster.credential_key)),
    (40, fields!(books.ledger)),
    (50, fields!(receiving.refusals)),
    (60, fields!(restore.term_ids)),
    (62, fields!(restore.unexplained)),
    (64, fields!(restore.issuers)),
    (66, fields!(receiving.before_wide_margin)),
    (68, fields!(receiving.internal)),
    (70, fields!(sending.internal)),
    (72, fields!(receiving.displaced)),
    (90, fields!(cluster.holds.nodes)),
    (92, fields!(sending.canceled)),
    (94, fields!(receiving.provisional)),
    (96, fields!(applications.missed_events)),
    (98, fields!(applications.spent_tokens)),
    (100, fields!(applications.event_types)),
    // A restore sets this at any feature level, so an older version may skip it.
    (101, fields!(restore.may_lack_keys)),
    (104, fields!(applications.takeovers)),
    (106, fields!(books.lasting_tail)),
];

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
        if planted(Mutant::DedupeNotInSnapshot) && !self.applications.requests.replies.is_empty() {
            let mut state = self.clone();
            state.applications.requests.replies.clear();
            return state.encode_snapshot();
        }
        let (format, archive) = (self.feature_level(), &self.books.archive);
        let mut bytes = [&format.to_le_bytes()[..], &archive.next.to_le_bytes(), &archive.hash].concat();
        if format != level::FIRST {
            bytes.extend(encode(&level::version_of(format)));
        }
        let tagged =
            Some(TaggedFields::of(self, TAGS)).filter(|tagged| self.rules.extensions && !tagged.is_empty());
        let sections =
            Vec::from_iter(SECTIONS.iter().filter(|(since, _)| *since <= format).map(|(_, fields)| fields));
        let omitted = sections
            .iter()
            .skip(REQUIRED_SECTIONS)
            .rev()
            .take_while(|fields| tagged.is_none() && (fields.are_default)(self));
        for fields in sections.iter().rev().skip(omitted.count()).rev() {
            (fields.write)(self, &mut bytes);
        }
        bytes.extend(tagged.iter().flat_map(encode));
        bytes.extend(crc32c::crc32c(&bytes).to_le_bytes());
        bytes
    }

    /// Returns a copy of the stored parts of the state, without the indexes, for encoding a snapshot.
    #[must_use]
    pub fn for_snapshot(&self) -> Self {
        let mut copy = Self::default();
        let all = SECTIONS.iter().map(|(_, fields)| fields).chain(TAGS.iter().map(|(_, fields)| fields));
        all.for_each(|fields| (fields.copy)(self, &mut copy));
        copy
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
        let mut state = Self::default();
        let mut rest = if format == level::FIRST {
            records
        } else {
            postcard::take_from_bytes::<&str>(records).map_err(malformed)?.1
        };
        for (at, (_, fields)) in SECTIONS.iter().enumerate().filter(|(_, (since, _))| *since <= format) {
            if at < REQUIRED_SECTIONS || !rest.is_empty() {
                rest = (fields.read)(&mut state, rest).map_err(malformed)?;
            }
        }
        if format >= SINCE.extensions && !rest.is_empty() {
            let tagged: TaggedFields;
            (tagged, rest) = postcard::take_from_bytes(rest).map_err(malformed)?;
            state = tagged.read_into(state, TAGS).map_err(malformed)?;
        }
        if !rest.is_empty() {
            return Err(SnapshotError::Malformed(format!("{} unexpected trailing bytes", rest.len())));
        }
        state.rebuild_index();
        Ok(state)
    }
}

impl Serialize for Rules {
    fn serialize<S: Serializer>(&self, serializer: S) -> Result<S::Ok, S::Error> {
        self.level.serialize(serializer)
    }
}

impl<'de> Deserialize<'de> for Rules {
    fn deserialize<D: Deserializer<'de>>(deserializer: D) -> Result<Self, D::Error> {
        u16::deserialize(deserializer).map(Self::at)
    }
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
