//! Lists of fields that are stored together.
//!
//! Tagged fields are a count, and then the tag, length and value of each field, in the order of the tags. Numbers are varints,
//! and each value is in postcard. A field that has its default value is omitted.

use serde::de::DeserializeOwned;
use serde::{Deserialize, Serialize};

/// The error of postcard for a slice that it cannot decode.
pub(crate) type PostcardError =
    postcard::DeserializerError<postcard::UnexpectedEnd, std::convert::Infallible>;

/// The reason why a record, a command or its extension cannot be decoded.
#[derive(Clone, Debug, PartialEq, Eq, thiserror::Error)]
pub enum DecodeError {
    /// The extension has a required field that this version does not know.
    #[error("unknown required field {0}: a newer version may have written it")]
    UnknownTag(u32),
    /// The bytes are not a valid encoding.
    #[error(transparent)]
    Malformed(#[from] PostcardError),
    /// The values break a rule of the format.
    #[error("{0}")]
    Invalid(&'static str),
}

pub(crate) fn encode(value: &impl Serialize) -> Vec<u8> {
    postcard::to_vec(value).expect("serializing a record should not fail")
}

/// Decodes a value that fills `bytes`.
pub(crate) fn decode<T: DeserializeOwned>(bytes: &[u8]) -> Result<T, DecodeError> {
    Ok(postcard::from_bytes_exact(bytes)?)
}

/// Some fields of a `T`, which are stored one after the other. [`fields!`] creates this.
pub(super) struct Fields<T> {
    pub(super) are_default: fn(&T) -> bool,
    pub(super) write: fn(&T, &mut Vec<u8>),
    /// Returns the bytes that follow the fields.
    pub(super) read: for<'a> fn(&mut T, &'a [u8]) -> Result<&'a [u8], PostcardError>,
    pub(super) copy: fn(&T, &mut T),
}

pub(super) fn is_default<T: Default + PartialEq>(value: &T) -> bool {
    *value == T::default()
}

macro_rules! fields {
    ($($($field:ident).+),+ $(,)?) => {
        $crate::machine::stored::layout::Fields {
            are_default: |value| $($crate::machine::stored::layout::is_default(&value.$($field).+))&&+,
            write: |value, bytes| {
                postcard::to_extend(&($(&value.$($field).+,)+), bytes).expect("serializing a record should not fail");
            },
            read: |value, mut rest| {
                $((value.$($field).+, rest) = postcard::take_from_bytes(rest)?;)+
                Ok(rest)
            },
            copy: |from, to| { $(to.$($field).+.clone_from(&from.$($field).+);)+ },
        }
    };
}

pub(super) use fields;

/// The fields of a `T` with their tags, in ascending order.
pub(super) type Tags<T> = &'static [(u32, Fields<T>)];

/// Encoded fields, each with its tag.
#[derive(Default, Serialize, Deserialize)]
pub(super) struct TaggedFields(Vec<(u32, Vec<u8>)>);

impl TaggedFields {
    pub(super) fn of<T>(value: &T, tags: Tags<T>) -> Self {
        let present = tags.iter().filter(|(_, fields)| !(fields.are_default)(value));
        Self(Vec::from_iter(present.map(|(tag, fields)| {
            let mut bytes = Vec::new();
            (fields.write)(value, &mut bytes);
            (*tag, bytes)
        })))
    }

    pub(super) fn is_empty(&self) -> bool {
        self.0.is_empty()
    }

    /// Sets the fields in `value`, and returns it.
    pub(super) fn read_into<T>(&self, mut value: T, tags: Tags<T>) -> Result<T, DecodeError> {
        if !self.0.is_sorted_by(|earlier, later| earlier.0 < later.0) {
            return Err(DecodeError::Invalid("the tags of an extension do not ascend"));
        }
        for (tag, bytes) in &self.0 {
            match tags.iter().find(|(known, _)| known == tag) {
                Some((_, fields)) => decode::<()>((fields.read)(&mut value, bytes)?)?,
                None if tag.is_multiple_of(2) => return Err(DecodeError::UnknownTag(*tag)),
                None => {}
            }
        }
        Ok(value)
    }
}
