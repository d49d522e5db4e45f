//! Removes the server's file paths from the texts that applications receive.
//!
//! Errors pass through other replicas, proxies and LND as plain text, so a path is recognized by its form. The daemons
//! resolve all configured paths to absolute ones. Pass only texts about the server: a user's text may look like a path.

use parking_lot::Mutex;
use std::borrow::Cow;
use std::collections::VecDeque;

/// The text that replaces a path and all that follows it.
const OMITTED: &str = "[details are in the replica's log output]";

/// The beginnings of the HTTP routes that messages refer to.
const ROUTES: [&str; 6] = ["/v1/", "/v2/", "/mux/v1/", "/.well-known/", "/livez", "/readyz"];

/// The number of recently logged texts that are not logged again.
const LOGGED_MAX: usize = 64;

/// Cuts `text` at its first path. The end of a path cannot be recognized, because it may contain spaces.
pub fn without_paths(text: &str) -> Cow<'_, str> {
    let Some(start) = text.match_indices('/').find_map(|(slash, _)| path_start(text, slash)) else {
        return text.into();
    };
    format!("{}{OMITTED}", text[..start].trim_end_matches(['"', '\'', '`', '(', '['])).into()
}

/// Like [`without_paths`], and logs the whole text for the operator if it had a path.
pub fn log_and_hide_paths(text: &str) -> Cow<'_, str> {
    static LOGGED: Mutex<VecDeque<String>> = Mutex::new(VecDeque::new());
    let shown = without_paths(text);
    if shown != text {
        let mut logged = LOGGED.lock();
        if !logged.iter().any(|known| known == text) {
            logged.truncate(LOGGED_MAX - 1);
            logged.push_front(text.to_owned());
            tracing::warn!(error = text, "a client received this error without its file paths");
        }
    }
    shown
}

/// Returns where the path starts, if the slash at this offset is a path's first one.
fn path_start(text: &str, slash: usize) -> Option<usize> {
    let before = text[..slash].trim_end_matches(['.', '~']);
    let starts_word = before.chars().next_back().is_none_or(|c| c.is_whitespace() || "\"'`([=".contains(c));
    let word = text[slash..].split(char::is_whitespace).next()?;
    let is_route = is_grpc_method(word) || ROUTES.iter().any(|route| word.starts_with(route));
    // A link names its macaroon by a pseudo-path, which ends with the file.
    let prefix = before.rsplit(char::is_whitespace).next()?;
    let is_macaroon = prefix.ends_with(':') && (prefix == "added:" || prefix.starts_with("joined:"));
    ((starts_word || is_macaroon || before.ends_with("://")) && word != "/" && !is_route)
        .then_some(before.len())
}

/// Returns whether `word` has the form `/package.Service/Method`.
fn is_grpc_method(word: &str) -> bool {
    let is_capitalized = |name: &str| name.starts_with(|c: char| c.is_ascii_uppercase());
    word[1..].split_once('/').is_some_and(|(service, method)| {
        service.rsplit_once('.').is_some_and(|(_, name)| is_capitalized(name)) && is_capitalized(method)
    })
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn a_message_is_truncated_at_its_first_file_path() {
        for (text, kept) in [
            (
                "failed to write the Raft log in /var/lib/mux/log: I/O error",
                "failed to write the Raft log in ",
            ),
            ("/data: no space left on device", ""),
            ("macaroon file /home/jo/My Nodes/alice.macaroon: not found", "macaroon file "),
            ("macaroon file added:/etc/mux/carol.macaroon: not found", "macaroon file added:"),
            ("macaroon file joined:1:=2:/etc/mux/a.join#macaroon", "macaroon file joined:1:=2:"),
            ("Io(\"/srv/mux.d/Archive\")", "Io"),
            ("open ../lnd/channel.db: permission denied", "open "),
            ("cannot create ~/.lnd", "cannot create "),
            ("dial unix:///run/mux.sock", "dial unix://"),
            ("/lnrpc.Lightning/GetInfo failed: dir=/mux/données", "/lnrpc.Lightning/GetInfo failed: dir="),
        ] {
            assert_eq!(without_paths(text), format!("{kept}{OMITTED}"));
        }
    }

    #[test]
    fn other_texts_with_slashes_are_unchanged() {
        for text in [
            "I/O error on HTTP/2, at 3 sat/vbyte, 1 / 3 done, see docs/proxy.md",
            "https://shop.example/hooks/../paid?next=1 is refused for 10.0.0.0/8",
            "/lnrpc.Lightning/ListPeers needs an LND front node: add uri:/routerrpc.Router/SendPaymentV2",
            "use /v2/router/send or /mux/v1/invoices, and check /readyz.",
            "/",
        ] {
            assert_eq!(without_paths(text), text);
        }
    }
}
