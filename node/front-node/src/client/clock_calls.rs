//! Compares a node's clock with a given time. No RPC returns that clock, but the node checks a macaroon's `time-before`
//! caveat against it. This needs no further permission, and works through every proxy.

use super::LndClient;
use mux_proto::lnrpc::LookupHtlcResolutionRequest;
use mux_proto::lnrpc::lightning_client::LightningClient;
use muxd_common::macaroon::Macaroon;
use muxd_common::time::format_ms;
use subtle::ConstantTimeEq as _;
use tonic::{Code, Request, Status};

const TIME_BEFORE: &str = "time-before ";

/// The end of LND's error for a `time-before` caveat in the past.
const EXPIRED: &str = "not satisfied: macaroon has expired";

/// Rounds down to a second. The caveats of later times compare greater.
fn caveat(time_ms: u64) -> String {
    format!("{TIME_BEFORE}{}", format_ms(time_ms).replace(' ', "T"))
}

impl LndClient {
    /// Returns whether the node's clock has reached a Unix time, which is rounded down to a second.
    ///
    /// # Errors
    /// The call failed, or the node does not check caveats.
    pub async fn has_clock_reached(&self, time_ms: u64) -> Result<bool, Status> {
        let bytes = hex::decode(self.macaroon.0.read().as_bytes()).unwrap_or_default();
        let macaroon = Macaroon::parse(&bytes).map_err(|error| Status::internal(error.to_string()))?;
        let header = hex::encode(&*macaroon.with_caveat(&caveat(time_ms)).to_bytes()).parse();
        let mut header: tonic::metadata::AsciiMetadataValue =
            header.map_err(|_| Status::internal("the macaroon is not a valid header"))?;
        header.set_sensitive(true);
        // Channel 0 cannot exist, and the lookup does not wait for the chain backend.
        let mut request = Request::new(LookupHtlcResolutionRequest::default());
        request.metadata_mut().insert("macaroon", header);
        match LightningClient::new(self.channel.clone()).lookup_htlc_resolution(request).await {
            Err(status) if status.message().ends_with(EXPIRED) => Ok(true),
            Err(status) if status.code() != Code::NotFound => Err(status),
            _ => Ok(false),
        }
    }
}

/// Answers [`LndClient::has_clock_reached`] as LND does, for a node whose only macaroon is `own`. Returns `None` if
/// `given` is not that macaroon with one such caveat.
pub fn check_time_caveat(own: &[u8], given: &[u8], now_ms: u64) -> Option<Result<(), Status>> {
    let condition =
        String::from_utf8(Macaroon::parse(given).ok()?.caveats().last()?.condition.clone()).ok()?;
    let (expected, now) = (Macaroon::parse(own).ok()?.with_caveat(&condition).to_bytes(), caveat(now_ms));
    let is_ours = condition.starts_with(TIME_BEFORE) && condition.len() == now.len();
    (is_ours && bool::from(expected.as_slice().ct_eq(given))).then(|| {
        if now < condition { Ok(()) } else { Err(Status::unknown(format!("caveat {condition:?} {EXPIRED}"))) }
    })
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn a_time_caveat_is_checked_only_on_the_proxys_own_macaroon() {
        const NOW_MS: u64 = 1_800_000_000_000;
        let [own, other] = [1, 2].map(|key| Macaroon::new(&[key; 32], "proxy", vec![7]));
        let check = |macaroon: &Macaroon, condition: &str| {
            let given = macaroon.clone().with_caveat(condition).to_bytes();
            check_time_caveat(&own.to_bytes(), &given, NOW_MS).map(|checked| checked.is_ok())
        };
        assert_eq!(check(&own, &caveat(NOW_MS + 1_000)), Some(true));
        assert_eq!(check(&own, &caveat(NOW_MS)), Some(false));
        assert_eq!(check(&other, &caveat(NOW_MS + 1_000)), None);
        assert_eq!(check(&own, "ipaddr 192.0.2.1"), None);
    }
}
