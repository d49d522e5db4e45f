//! Records panics. A panicking tokio task exits silently, so the simulation has to poll for panics.

use parking_lot::Mutex;

static FIRST: Mutex<Option<String>> = Mutex::new(None);

/// Installs a hook that records the first panic in the process.
pub fn keep() {
    let tell = std::panic::take_hook();
    std::panic::set_hook(Box::new(move |panic| {
        FIRST.lock().get_or_insert_with(|| panic.to_string());
        tell(panic);
    }));
}

/// Returns the first panic since the previous call.
#[must_use]
pub fn take() -> Option<String> {
    FIRST.lock().take()
}
