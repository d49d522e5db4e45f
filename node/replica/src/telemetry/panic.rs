//! The panic hook.

use super::EXIT_FATAL;
use muxd_common::output;

/// Installs a hook that logs a panic in any thread or task and exits with [`EXIT_FATAL`]. Logging the panic message is
/// safe because secret types never print their content.
pub fn exit_on_panic() {
    std::panic::set_hook(Box::new(|info| {
        let place = info.location().map_or_else(|| "unknown".to_owned(), ToString::to_string);
        let blame = mux_raft::replica::blame().map(|blame| format!("{blame}: ")).unwrap_or_default();
        let payload = info.payload();
        let text = payload
            .downcast_ref::<&str>()
            .map(ToString::to_string)
            .or_else(|| payload.downcast_ref::<String>().cloned())
            .unwrap_or_else(|| "no message".to_owned());
        let backtrace = std::backtrace::Backtrace::capture();
        tracing::error!(at = %place, backtrace = %backtrace, "{blame}panic: {text}");
        // The log filter may drop the line above.
        output::note(format_args!("muxd: {blame}panic at {place}: {text}"));
        output::exit(EXIT_FATAL);
    }));
}
