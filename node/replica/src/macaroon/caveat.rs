//! Conditions under which a macaroon holds, in LND's words: `time-before`, `ipaddr`, `iprange`.

use ipnet::IpNet;
use std::fmt::Write as _;
use std::net::IpAddr;
use time::OffsetDateTime;
use time::format_description::well_known::Rfc3339;

/// Who calls, and when.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub struct Caller {
    /// Where from. `None`: nobody knows, so that nothing that asks for an address holds.
    pub address: Option<IpAddr>,
    /// Milliseconds since the Unix epoch.
    pub now_ms: u64,
}

/// A caveat that does not hold.
#[derive(Clone, Debug, PartialEq, Eq)]
pub(super) struct Unsatisfied {
    /// In LND's words.
    pub(super) text: String,
    /// It held once.
    pub(super) is_expired: bool,
}

/// The caveat that ends a macaroon at this time, in milliseconds since the Unix epoch.
#[must_use]
pub fn expiry_caveat(at_ms: u64) -> Option<String> {
    let at = OffsetDateTime::from_unix_timestamp_nanos(i128::from(at_ms) * 1_000_000).ok()?;
    at.format(&Rfc3339).ok().map(|at| format!("time-before {at}"))
}

/// The caveat that binds a macaroon to an address.
#[must_use]
pub fn ip_caveat(address: IpAddr) -> String {
    format!("ipaddr {}", address.to_canonical())
}

/// Whether a condition holds. One that nobody knows never does.
pub(super) fn check(condition: &[u8], caller: &Caller) -> Result<(), Unsatisfied> {
    let wrong = |why: String| Unsatisfied {
        text: format!("caveat {} not satisfied: {why}", quoted(condition)),
        is_expired: why == EXPIRED,
    };
    let Ok(text) = std::str::from_utf8(condition) else { return Err(wrong(UNKNOWN.into())) };
    if text.is_empty() || text.starts_with(' ') {
        let why = if text.is_empty() { "empty caveat" } else { "caveat starts with space character" };
        let text = format!("cannot parse caveat {}: {why}", quoted(condition));
        return Err(Unsatisfied { text, is_expired: false });
    }
    let (name, argument) = text.split_once(' ').unwrap_or((text, ""));
    let result = match name {
        "time-before" => time_before(argument, caller.now_ms),
        "ipaddr" => address(argument, caller.address),
        "iprange" => range(argument, caller.address),
        "lnd-custom" => custom(argument),
        _ => Err(UNKNOWN.into()),
    };
    result.map_err(wrong)
}

const UNKNOWN: &str = "caveat not recognized";
const EXPIRED: &str = "macaroon has expired";

fn time_before(end: &str, now_ms: u64) -> Result<(), String> {
    let end =
        OffsetDateTime::parse(end, &Rfc3339).map_err(|error| format!("parsing time {end:?}: {error}"))?;
    let is_over = i128::from(now_ms) * 1_000_000 >= end.unix_timestamp_nanos();
    if is_over { Err(EXPIRED.into()) } else { Ok(()) }
}

fn address(only: &str, caller: Option<IpAddr>) -> Result<(), String> {
    let caller = caller.ok_or("unable to get peer info from context")?;
    let only = only.parse::<IpAddr>().ok();
    let is_same = only.is_some_and(|only| only.to_canonical() == caller.to_canonical());
    if is_same { Ok(()) } else { Err("macaroon locked to different IP address".into()) }
}

fn range(network: &str, caller: Option<IpAddr>) -> Result<(), String> {
    let caller = caller.ok_or("unable to get peer info from context")?;
    let parsed = network
        .split_once('/')
        .and_then(|(base, bits)| IpNet::new(base.parse().ok()?, bits.parse().ok()?).ok());
    let range = parsed
        .ok_or_else(|| format!("unable to parse macaroon IP range: invalid CIDR address: {network}"))?;
    if range.contains(&caller.to_canonical()) {
        Ok(())
    } else {
        Err("macaroon locked to different IP range".into())
    }
}

/// Programs that LND asks about such a caveat cannot be registered here.
fn custom(argument: &str) -> Result<(), String> {
    if argument != argument.trim() {
        return Err("unexpected white space found in caveat condition".into());
    }
    match argument.split(' ').next() {
        None | Some("") => Err("expected custom caveat, got empty string".into()),
        Some(name) => Err(format!(
            "cannot accept macaroon with custom caveat '{name}', no middleware registered to handle it"
        )),
    }
}

/// As Go quotes a string.
fn quoted(bytes: &[u8]) -> String {
    let mut text = String::from("\"");
    for chunk in bytes.utf8_chunks() {
        for char in chunk.valid().chars() {
            match char {
                '"' => text.push_str("\\\""),
                // Rust writes quotes apart from these in the same way, and other signs nearly so.
                '\'' => text.push('\''),
                char => text.extend(char.escape_debug()),
            }
        }
        for byte in chunk.invalid() {
            // Writing to a string does not fail.
            let _ = write!(text, "\\x{byte:02x}");
        }
    }
    text.push('"');
    text
}
