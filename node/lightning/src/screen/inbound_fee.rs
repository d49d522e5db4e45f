use mux_machine::machine::model::FrontNodePolicy;
use mux_machine::types::Msat;

const MILLION: i128 = 1_000_000;

/// The limit that LND applies to the rate in either direction.
const RATE_PPM_MAX: i128 = 10 * MILLION;

/// The fee that a front node announces for HTLCs that arrive on a channel. A negative fee is a discount, which LND
/// payers deduct from the fee of the next hop.
#[derive(Clone, Copy, Debug, Default, PartialEq, Eq)]
pub struct InboundFee {
    pub base_msat: i32,
    pub rate_ppm: i32,
}

impl InboundFee {
    /// Returns whether `incoming` covers `outgoing` and the hint's fee, less this discount. A discount never reduces
    /// `outgoing`, and a positive inbound fee is not required.
    ///
    /// As in LND (`CheckHtlcForward` in htlcswitch/link.go), the rate applies to the outgoing amount plus the hint's
    /// fee, and the two fees are rounded separately, towards zero.
    #[must_use]
    pub fn is_covered(self, policy: &FrontNodePolicy, outgoing: Msat, incoming: Msat) -> bool {
        let fee = outgoing.hop_fee(Msat(policy.fee_base_msat.into()), policy.fee_ppm);
        let Some(full) = fee.and_then(|fee| outgoing.checked_add(fee)).map(|full| i128::from(full.0)) else {
            return false;
        };
        let rate_ppm = i128::from(self.rate_ppm).clamp(-RATE_PPM_MAX, RATE_PPM_MAX);
        let inbound_msat = i128::from(self.base_msat) + rate_ppm * full / MILLION;
        incoming >= outgoing && i128::from(incoming.0) >= full + inbound_msat.min(0)
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    const POLICY: FrontNodePolicy =
        FrontNodePolicy { scid: 1, fee_base_msat: 1_000, fee_ppm: 2_500, cltv_delta: 80 };

    #[test]
    fn the_required_fee_is_the_hint_fee_less_the_discount_as_lnd_rounds_it() {
        // The hint's fee for this amount is 3,499 msat, so a rate applies to 1,003,498 msat.
        let outgoing = Msat(999_999);
        for (base_msat, rate_ppm, fee_msat) in [
            (0, 0, 3_499),
            (-1, 0, 3_498),
            (0, -1, 3_498),
            (0, -1_000, 2_496),
            (-100, -1_000, 2_396),
            (500, -1_000, 2_996),
            (-1_500, 1_000, 3_002),
            (2_000, -1_000, 3_499),
            (i32::MAX, i32::MAX, 3_499),
            (-3_499, 0, 0),
            (-3_500, 0, 0),
            (i32::MIN, i32::MIN, 0),
            (20_000_000, i32::MIN, 3_499),
        ] {
            let inbound = InboundFee { base_msat, rate_ppm };
            let covers = |incoming| inbound.is_covered(&POLICY, outgoing, Msat(incoming));
            assert!(covers(outgoing.0 + fee_msat) && !covers(outgoing.0 + fee_msat - 1), "{inbound:?}");
        }
    }

    #[test]
    fn an_amount_whose_fee_overflows_is_not_covered() {
        let inbound = InboundFee { base_msat: i32::MIN, rate_ppm: i32::MIN };
        assert!(!inbound.is_covered(&POLICY, Msat(u64::MAX), Msat(u64::MAX)));
    }
}
