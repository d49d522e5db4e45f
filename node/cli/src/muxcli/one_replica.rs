//! Keeps a command that acts on one replica from acting on another one than `--config` names.
//!
//! The replica is asked who it is, because addresses cannot be compared: one replica has several, and the address from
//! another machine's configuration leads to this machine's replica.

use super::args::ConnectionArgs;
use super::connect::Client;
use super::failure::Failure;
use super::output::warn;
use mux_proto::mux::v1::{GetStatusRequest, GetStatusResponse};
use muxd_setup::config::{Cluster, Config};

/// The ids above this one are of replicas that took over the name of another.
const NAMED_ID_MAX: u64 = 1_000;

/// Fails if the client is connected to another replica than that of `--config`.
pub(super) async fn confirm(client: &Client, target: &ConnectionArgs) -> Result<(), Failure> {
    let Some(path) = &target.config else { return Ok(()) };
    let (config, _) = Config::parse_parts(path, &[]).map_err(|error| Failure::Usage(error.to_string()))?;
    let (Cluster { replica_id, name, replica_name, .. }, address) = (&config.cluster, client.address());
    let named =
        format!("--config (or MUXCLI_CONFIG) {} is of replica {replica_id} of {name:?}", path.display());
    let unconfirmed = match client.cluster().get_status(client.request(GetStatusRequest {})).await {
        Ok(status) => match is_same(name, *replica_id, replica_name.is_some(), status.get_ref()) {
            Some(true) => return Ok(()),
            Some(false) => {
                let GetStatusResponse { replica_id, cluster_name, .. } = status.get_ref();
                let (source, remedy) = if target.rpc.is_empty() {
                    ("its address", "run the command on that replica's machine, or pass its address to --rpc")
                } else {
                    ("--rpc (or MUXCLI_RPC)", "remove one of them, or make both name the same replica")
                };
                return Err(Failure::Usage(format!(
                    "{named}, but {source} leads to replica {replica_id} of {cluster_name:?} at {address}: {remedy}"
                )));
            }
            None => Failure::Refused(format!(
                "{named}, but the replica at {address} does not report its name: remove --rpc (or MUXCLI_RPC), or --config"
            )),
        },
        Err(status) => Failure::of_read(status),
    };
    if !target.rpc.is_empty() {
        return Err(unconfirmed);
    }
    // No other source contradicts the configuration, and a macaroon may permit the command alone.
    warn(&[format!("cannot confirm that {address} is replica {replica_id}")]);
    Ok(())
}

/// Returns `None` for a replica that took over a name, but is too far behind to say which.
fn is_same(cluster: &str, id: u64, has_name: bool, status: &GetStatusResponse) -> Option<bool> {
    let slot = if status.member_slot == 0 { status.replica_id } else { status.member_slot };
    let is_same_id = [slot, status.replica_id].contains(&id);
    let is_unknown = !is_same_id && has_name && slot > NAMED_ID_MAX;
    if status.cluster_name == cluster { (!is_unknown).then_some(is_same_id) } else { Some(false) }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn a_replica_that_took_over_a_name_is_recognized_by_its_member_slot() {
        for (cluster_name, replica_id, member_slot, expected) in [
            ("mux", 2, 0, Some(true)),
            ("mux", 3, 0, Some(false)),
            ("other", 2, 2, Some(false)),
            ("mux", 1_001, 2, Some(true)),
            ("mux", 1_001, 3, Some(false)),
            ("mux", 1_001, 0, None),
        ] {
            let status = GetStatusResponse {
                cluster_name: cluster_name.into(),
                replica_id,
                member_slot,
                ..Default::default()
            };
            assert_eq!(is_same("mux", 2, true, &status), expected, "{status:?}");
        }
    }
}
