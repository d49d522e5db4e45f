//! Operator advice for disk failures, and context for panics in the storage engines.

use parking_lot::Mutex;
use std::cell::RefCell;
use std::path::{Path, PathBuf};
use std::sync::Arc;

/// Advice for failures that may be temporary.
pub(crate) const CHECK_DISK: &str = "check the disk (space, mount, permissions, health), then start again: all \
                                     acknowledged data is on the other replicas";

/// Advice for data that can no longer be trusted.
pub(crate) const JOIN_ANEW: &str = "do not repair the data or replace it with a copy: this replica must join under a new id with an \
                                    empty data directory";

/// Returns the error message for a file that is definitely damaged.
pub(crate) fn damaged(file: &Path) -> String {
    let file = file.display();
    format!(
        "{file} is damaged, and a restart will not help: {JOIN_ANEW} (in a single-replica cluster, restore a backup)"
    )
}

static OPENING: Mutex<Option<PathBuf>> = Mutex::new(None);

/// A guard that is held while the files in a directory are opened, so that a panic is reported as damage in that
/// directory. Storage engines panic on some kinds of corruption.
pub(crate) struct OpenPanicContext(());

impl OpenPanicContext {
    pub(crate) fn begin(dir: &Path) -> Self {
        *OPENING.lock() = Some(dir.to_owned());
        Self(())
    }
}

impl Drop for OpenPanicContext {
    fn drop(&mut self) {
        *OPENING.lock() = None;
    }
}

thread_local! {
    static READING: RefCell<Option<Arc<Path>>> = const { RefCell::new(None) };
}

/// A guard that is held while the current thread uses a file, so that a panic is reported as damage to that file.
pub(crate) struct FilePanicContext(());

impl FilePanicContext {
    pub(crate) fn begin(file: &Arc<Path>) -> Self {
        READING.set(Some(Arc::clone(file)));
        Self(())
    }
}

impl Drop for FilePanicContext {
    fn drop(&mut self) {
        READING.set(None);
    }
}

/// Returns the likely cause of a panic and advice for the operator, if the panic happened while storage files were in
/// use.
#[must_use]
pub fn blame() -> Option<String> {
    let reading = READING.try_with(|reading| reading.try_borrow().ok()?.clone());
    if let Some(file) = reading.ok().flatten() {
        let file = file.display();
        return Some(format!(
            "while using {file}: the file is probably damaged; unless other replicas report the same error, {JOIN_ANEW}"
        ));
    }
    let dir = OPENING.try_lock()?.clone()?;
    Some(format!("while opening {}: a file in this directory is damaged; {JOIN_ANEW}", dir.display()))
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn a_panic_while_a_file_is_used_is_blamed_on_that_file_and_a_later_one_is_not() {
        let file: Arc<Path> = Path::new("archive/records.redb").into();
        let reading = FilePanicContext::begin(&file);
        let blamed = blame().unwrap();
        assert!(
            blamed.starts_with("while using archive/records.redb: the file is probably damaged"),
            "{blamed}"
        );
        let elsewhere = std::thread::spawn(|| READING.with_borrow(Option::is_none)).join().unwrap();
        assert!(elsewhere, "the panic context must not apply to other threads");
        drop(reading);
        assert!(READING.with_borrow(Option::is_none));
    }
}
