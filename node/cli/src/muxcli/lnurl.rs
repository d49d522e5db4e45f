//! `muxcli lnurl`: encodes a Lightning address as an LNURL. Works offline.

use super::failure::Failure;
use super::output::{self, json};
use super::qr;
use muxd_replica::lnurl::{code_of_address, url_of_address};
use serde_json::json as value;

pub(super) fn run(address: &str, with_qr: bool, as_json: bool) -> Result<(), Failure> {
    let wrong = || {
        Failure::Usage(format!(
            "{address:?} is not a Lightning address: write an address such as shop@pay.example"
        ))
    };
    let url = url_of_address(address).ok_or_else(wrong)?;
    let code = code_of_address(address).ok_or_else(wrong)?;
    output::print(&if as_json { json(&value!({ "lnurl": code, "url": url })) } else { format!("{code}\n") })?;
    if with_qr { qr::show(&code, as_json) } else { Ok(()) }
}
