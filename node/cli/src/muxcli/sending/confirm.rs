//! Asks the user to confirm an action that cannot be undone.

use crate::muxcli::failure::Failure;
use crate::muxcli::output;
use std::io::IsTerminal as _;

/// Shows `details` on standard error, and succeeds only if the user answers yes to `question`.
pub(in crate::muxcli) fn confirm(details: &str, question: &'static str) -> Result<(), Failure> {
    output::note(details);
    if !std::io::stdin().is_terminal() {
        return Err(Failure::Usage("cannot ask for confirmation without a terminal: pass --yes".into()));
    }
    output::note_own(&format!("{question} [y/N] "));
    let mut answer = String::new();
    let is_read = std::io::stdin().read_line(&mut answer).is_ok();
    if is_read && matches!(answer.trim().to_lowercase().as_str(), "y" | "yes") {
        return Ok(());
    }
    Err(Failure::Refused("not confirmed, so nothing was done".into()))
}
