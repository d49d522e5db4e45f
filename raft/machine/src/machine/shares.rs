//! The bounds on each application, from feature level 13 on.

use serde::{Deserialize, Serialize};

/// The snapshot section of the applications' shares.
#[derive(Clone, Debug, Default, PartialEq, Eq, Serialize, Deserialize)]
pub(super) struct Shares {}

impl Shares {
    pub(super) fn is_empty(&self) -> bool {
        *self == Self::default()
    }
}
