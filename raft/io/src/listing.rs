//! The text form of a list in the log output.

use std::fmt::Display;

/// Formats items as `[a, b]`.
pub fn list(items: impl IntoIterator<Item = impl Display>) -> String {
    let items: Vec<String> = items.into_iter().map(|item| item.to_string()).collect();
    format!("[{}]", items.join(", "))
}
