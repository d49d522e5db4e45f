//! The encoding of an extension: a count, and then the tag, length and value of each field, in the order of the tags.
//!
//! Numbers are varints, and each value is in postcard. A field that has its default value is omitted.

use serde::de::DeserializeOwned;
use serde::{Deserialize, Serialize};

/// The error of postcard for a slice that it cannot decode.
pub(in crate::machine) type PostcardError =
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

/// The encoded fields of an extension, each with its tag.
#[derive(Clone, Default, PartialEq, Eq, Serialize, Deserialize)]
pub(in crate::machine) struct TaggedFields(pub(super) Vec<(u32, Vec<u8>)>);

impl TaggedFields {
    pub(in crate::machine) fn is_empty(&self) -> bool {
        self.0.is_empty()
    }

    pub(in crate::machine) fn put<T: Serialize + Default + PartialEq>(&mut self, tag: u32, value: &T) {
        if *value != T::default() {
            let at = self.0.partition_point(|(earlier, _)| *earlier < tag);
            self.0.insert(at, (tag, encode(value)));
        }
    }

    pub(in crate::machine) fn checked(&self) -> Result<&[(u32, Vec<u8>)], DecodeError> {
        if self.0.is_sorted_by(|earlier, later| earlier.0 < later.0) {
            Ok(self.0.as_slice())
        } else {
            Err(DecodeError::Invalid("the tags of an extension do not ascend"))
        }
    }
}

pub(in crate::machine) fn encode(value: &impl Serialize) -> Vec<u8> {
    postcard::to_vec(value).expect("serializing a record should not fail")
}

/// Decodes a value that fills `bytes`.
pub(in crate::machine) fn decode<T: DeserializeOwned>(bytes: &[u8]) -> Result<T, DecodeError> {
    Ok(postcard::from_bytes_exact(bytes)?)
}

/// Defines a struct whose fields are written as `tag => name: Type`, and its conversion to and from [`TaggedFields`].
macro_rules! tagged_struct {
    (
        $(#[$meta:meta])*
        $vis:vis struct $name:ident {
            $($(#[$field_meta:meta])* $tag:literal => $field_vis:vis $field:ident: $kind:ty,)*
        }
    ) => {
        $(#[$meta])*
        #[derive(Clone, Debug, Default, PartialEq, Eq)]
        $vis struct $name {
            $($(#[$field_meta])* $field_vis $field: $kind,)*
        }

        impl $name {
            pub(in crate::machine) fn to_fields(&self) -> TaggedFields {
                let mut fields = TaggedFields::default();
                $(fields.put($tag, &self.$field);)*
                fields
            }

            pub(in crate::machine) fn from_fields(fields: &TaggedFields) -> Result<Self, DecodeError> {
                let mut extension = Self::default();
                for (tag, value) in fields.checked()? {
                    match *tag {
                        $($tag => extension.$field = decode(value)?,)*
                        even if even.is_multiple_of(2) => return Err(DecodeError::UnknownTag(even)),
                        _ => {}
                    }
                }
                Ok(extension)
            }
        }
    };
}

pub(in crate::machine) use tagged_struct;
