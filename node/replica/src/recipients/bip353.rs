//! Resolves BIP 353 names. The replica verifies DNSSEC from the root keys, so it need not trust its resolver.

use anyhow::{Context as _, anyhow, bail, ensure};
use dnssec_prover::query::build_txt_proof_async;
use dnssec_prover::rr::{Name, RR};
use dnssec_prover::ser::parse_rr_stream;
use dnssec_prover::validation::verify_rr_stream;
use std::net::{IpAddr, SocketAddr};
use std::time::Duration;
use tokio::time::timeout;

const LOOK_UP_MAX: Duration = Duration::from_secs(3);

/// Returns the `bitcoin:` URI of a name, from the system's first resolver.
///
/// # Errors
/// The name has no single, validly signed record at the Unix time `now_s`.
pub async fn resolve(user: &str, domain: &str, now_s: u64) -> anyhow::Result<String> {
    let name = Name::try_from(format!("{user}.user._bitcoin-payment.{domain}."));
    let name = name.ok().filter(|_| !domain.contains(':')).context("it is not a name in DNS")?;
    let config = resolv_conf::Config::parse(tokio::fs::read("/etc/resolv.conf").await?)?;
    let resolver = IpAddr::from(config.nameservers.first().context("the replica has no resolver")?);
    resolve_at(SocketAddr::new(resolver, 53), &name, now_s).await
}

async fn resolve_at(resolver: SocketAddr, name: &Name, now_s: u64) -> anyhow::Result<String> {
    let (proof, _) = timeout(LOOK_UP_MAX, build_txt_proof_async(resolver, name))
        .await
        .context("the resolver is silent")??;
    // The signatures of a long chain take milliseconds.
    let name = name.clone();
    tokio::task::spawn_blocking(move || uri_in(&proof, &name, now_s)).await?
}

fn uri_in(proof: &[u8], name: &Name, now_s: u64) -> anyhow::Result<String> {
    let records = parse_rr_stream(proof).map_err(|()| anyhow!("the resolver's answer is malformed"))?;
    let verified = verify_rr_stream(&records).map_err(|_| anyhow!("its DNSSEC signatures are invalid"))?;
    ensure!(
        (verified.valid_from..=verified.expires).contains(&now_s),
        "its DNSSEC signatures are not current"
    );
    let texts = verified.resolve_name(name).into_iter().filter_map(|record| match record {
        RR::Txt(text) => String::from_utf8(text.data.as_vec()).ok(),
        _ => None,
    });
    let mut uris =
        texts.filter(|text| text.get(..8).is_some_and(|start| start.eq_ignore_ascii_case("bitcoin:")));
    match (uris.next(), uris.next()) {
        (Some(uri), None) => Ok(uri),
        _ => bail!("it does not have exactly one `bitcoin:` record"),
    }
}

#[cfg(test)]
mod tests {
    use super::*;
    use dnssec_prover::rr::Txt;
    use dnssec_prover::ser::write_rr;

    #[test]
    fn a_record_without_signatures_is_refused() {
        let name = Name::try_from("tips.user._bitcoin-payment.pay.example.").unwrap();
        let mut proof = Vec::new();
        write_rr(&Txt { name: name.clone(), data: "bitcoin:?lno=lno1".try_into().unwrap() }, 60, &mut proof);
        assert!(uri_in(&proof, &name, 1_800_000_000).unwrap_err().to_string().contains("DNSSEC"));
    }
}
