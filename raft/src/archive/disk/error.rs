use crate::damage::{self, CHECK_DISK, JOIN_ANEW};
use std::io::ErrorKind;
use std::path::Path;

/// The reason why the archive file cannot be used.
#[derive(Debug, thiserror::Error)]
pub(super) enum StoreError {
    #[error("{0}")]
    Engine(#[from] redb::Error),
    #[error("{0}")]
    Io(#[from] std::io::Error),
    #[error("{0}")]
    Damaged(String),
    #[error("the file belongs to another cluster")]
    Foreign,
    #[error("already closed")]
    Closed,
}

impl StoreError {
    /// Returns whether the file is permanently corrupted, so that reading it again will not help.
    pub(super) fn is_damage(&self) -> bool {
        use redb::Error;
        match self {
            Self::Damaged(_) => true,
            Self::Engine(Error::Io(error)) => {
                // A page lies beyond the end of the file, or the redb header is invalid. Disk failures have other error
                // kinds.
                matches!(error.kind(), ErrorKind::UnexpectedEof | ErrorKind::InvalidData)
            }
            // All tables are created before the file gets its final name, so a missing or changed table means
            // corruption.
            Self::Engine(error) => matches!(
                error,
                Error::Corrupted(_)
                    | Error::TableDoesNotExist(_)
                    | Error::TableTypeMismatch(_)
                    | Error::TableIsMultimap(_)
                    | Error::TypeDefinitionChanged(_)
            ),
            Self::Io(_) | Self::Foreign | Self::Closed => false,
        }
    }

    pub(super) fn advice(&self, file: &Path) -> String {
        if self.is_damage() { damage::damaged(file) } else { uncertain(file) }
    }
}

/// Returns advice for the operator when it is unclear whether the file is damaged.
pub(super) fn uncertain(file: &Path) -> String {
    format!("{}: {CHECK_DISK}; if this file is damaged, {JOIN_ANEW}", file.display())
}

macro_rules! engine_errors {
    ($($error:ty),*) => {
        $(impl From<$error> for StoreError {
            fn from(error: $error) -> Self {
                Self::Engine(error.into())
            }
        })*
    };
}

engine_errors!(
    redb::DatabaseError,
    redb::TransactionError,
    redb::TableError,
    redb::StorageError,
    redb::CommitError,
    redb::SetDurabilityError
);

#[cfg(test)]
mod tests {
    use super::*;
    use redb::Error;
    use std::io;

    #[test]
    fn advice_reports_damage_for_a_lost_page_or_table_and_suggests_a_disk_check_otherwise() {
        let read = |kind: ErrorKind| StoreError::Engine(Error::Io(io::Error::from(kind)));
        let file = Path::new("archive/records.redb");
        let table = || StoreError::Engine(Error::TableDoesNotExist("records".into()));
        for damage in [read(ErrorKind::UnexpectedEof), table(), StoreError::Damaged("a record".into())] {
            let advice = damage.advice(file);
            assert!(advice.starts_with("archive/records.redb is damaged, and a restart"), "{advice}");
            assert!(advice.contains("new id") && !advice.contains("check the disk"), "{advice}");
        }
        let full = read(ErrorKind::StorageFull);
        for other in
            [full, StoreError::Engine(Error::PreviousIo), StoreError::Engine(Error::DatabaseAlreadyOpen)]
        {
            let advice = other.advice(file);
            assert!(
                advice.contains("check the disk") && advice.contains("if this file is damaged"),
                "{advice}"
            );
        }
    }
}
