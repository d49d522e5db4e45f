//! The tags of commands and of the definition.

#[cfg(test)]
mod tests;

use super::layout::fields;
use super::layout::{DecodeError, TaggedFields, Tags, decode, encode};
use crate::machine::cluster::definition::{DefinitionRecords, Subject};
use crate::machine::command::{CommandExtension, ExtendedCommand};
use serde::{Deserialize, Deserializer, Serialize, Serializer};
use sha2::{Digest as _, Sha256};
const COMMAND_TAGS: Tags<CommandExtension> = &[
    (2, fields!(offer_payments)),
    (30, fields!(sent_msat)),
    (32, fields!(settled_at_ms)),
    (50, fields!(refusals)),
    (60, fields!(term_id)),
    (74, fields!(caller)),
    (90, fields!(carries_holds)),
    (94, fields!(premise)),
    (96, fields!(is_provisional)),
    (98, fields!(annotation)),
    (100, fields!(pay_details)),
    (102, fields!(event_types)),
];

const DEFINITION_TAGS: Tags<DefinitionRecords> = &[
    (2, fields!(revision)),
    (4, fields!(domain)),
    (6, fields!(zones)),
    (8, fields!(webhook_networks)),
    (10, fields!(joins)),
    (12, fields!(applied_files)),
    (14, fields!(checked_paths)),
    (16, fields!(left_nodes)),
];

/// The number with which postcard encodes `Command::Extended`.
const EXTENDED_VARIANT: u32 = 42;

/// The base command stays encoded, so that the decoder can refuse nested commands before it recurses.
#[derive(Serialize, Deserialize)]
struct StoredCommand {
    base: Vec<u8>,
    fields: TaggedFields,
}

impl Serialize for ExtendedCommand {
    fn serialize<S: Serializer>(&self, serializer: S) -> Result<S::Ok, S::Error> {
        StoredCommand { base: encode(&self.base), fields: TaggedFields::of(&self.extension, COMMAND_TAGS) }
            .serialize(serializer)
    }
}

impl<'de> Deserialize<'de> for ExtendedCommand {
    fn deserialize<D: Deserializer<'de>>(deserializer: D) -> Result<Self, D::Error> {
        StoredCommand::deserialize(deserializer)?.read().map_err(serde::de::Error::custom)
    }
}

impl StoredCommand {
    fn read(&self) -> Result<ExtendedCommand, DecodeError> {
        if postcard::take_from_bytes::<u32>(&self.base)?.0 == EXTENDED_VARIANT {
            return Err(DecodeError::Invalid("a command has two extensions"));
        }
        let extension = self.fields.read_into(CommandExtension::default(), COMMAND_TAGS)?;
        Ok(ExtendedCommand { base: decode(&self.base)?, extension })
    }
}

impl Serialize for DefinitionRecords {
    fn serialize<S: Serializer>(&self, serializer: S) -> Result<S::Ok, S::Error> {
        TaggedFields::of(self, DEFINITION_TAGS).serialize(serializer)
    }
}

impl<'de> Deserialize<'de> for DefinitionRecords {
    fn deserialize<D: Deserializer<'de>>(deserializer: D) -> Result<Self, D::Error> {
        TaggedFields::deserialize(deserializer)?
            .read_into(Self::default(), DEFINITION_TAGS)
            .map_err(serde::de::Error::custom)
    }
}

impl DefinitionRecords {
    /// Returns a hash of all records, by which a restore checks those of a backup. The proxies store it, so every later
    /// version must compute the same.
    #[must_use]
    pub fn digest(&self) -> [u8; 32] {
        Sha256::digest(encode(self)).into()
    }
}

impl Subject<'_> {
    /// Returns the bytes to authenticate.
    #[must_use]
    pub fn encode(&self) -> Vec<u8> {
        encode(self)
    }
}
