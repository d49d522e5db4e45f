//! The released encodings that differ from the domain types. Any other type is stored as postcard encodes it, by position.
//!
//! * `layout`: lists of fields, and their tagged form. `extension`: the tags of commands and of the definition.
//! * `records`: invoices, and the records of the archive and the journals. `snapshot`: the state.
//! * `sentences`: rejections and failures, which were stored in words.
//!
//! The released layouts are frozen, so new data is a field with a tag. A reader refuses an unknown even tag and skips an
//! unknown odd one. All replicas must compute the same state, so a field that `apply` reads or writes has an even tag.
//! Never reuse a tag, or change the type of a released field.

mod extension;
mod layout;
mod records;
mod sentences;
mod snapshot;

pub use layout::DecodeError;
pub(crate) use layout::encode;
pub use records::RecordExtension;
pub use snapshot::SnapshotError;
