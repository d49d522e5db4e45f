//! Cluster and replica names. A replica name such as `mux-0` is a StatefulSet's pod name, which stays the same when the
//! pod's disk is lost.
//!
//! Raft identifies replicas by numeric ids. The initial members' ids are derived from their names, so that all
//! configurations agree without coordination: `mux-0` starts as replica 1 and `mux-1` as replica 2. The id depends on
//! the ordinal in the name and not on the position in a list, because the list may grow.

use super::sections::Cluster;
use anyhow::anyhow;
use mux_raft::types::ReplicaId;
use muxd_common::config::Problem;

const ORDINAL_MAX: u64 = 998;

/// Maximum length of a replica name. Pod names and names in certificates must fit into a DNS label.
const LENGTH_MAX: usize = 63;

/// Maximum length of a cluster name, short enough for table output and metric labels.
const CLUSTER_LENGTH_MAX: usize = 32;

/// A text is not a valid name for a cluster or a replica.
#[derive(Debug, PartialEq, Eq, thiserror::Error)]
#[error("{wrong}: {remedy}")]
pub struct InvalidName {
    pub(super) wrong: String,
    pub(super) remedy: String,
}

/// Validates a cluster name.
///
/// # Errors
/// The name is invalid. The message describes the valid format.
pub fn cluster_name(name: &str) -> Result<String, InvalidName> {
    let plain = |c: char| c.is_ascii_lowercase() || c.is_ascii_digit() || c == '-';
    if (1..=CLUSTER_LENGTH_MAX).contains(&name.len()) && name.chars().all(plain) {
        return Ok(name.to_owned());
    }
    Err(InvalidName {
        wrong: format!("{name:?} is not a valid cluster name"),
        remedy: format!("use 1 to {CLUSTER_LENGTH_MAX} lower-case letters, digits and '-'"),
    })
}

/// Returns the initial replica id for a replica name.
///
/// # Errors
/// The name is invalid. The message describes the valid format.
pub fn first_id(name: &str) -> Result<ReplicaId, InvalidName> {
    let plain = |c: char| c.is_ascii_lowercase() || c.is_ascii_digit() || c == '-';
    let stem = name.trim_end_matches(|c: char| c.is_ascii_digit());
    let number = name.get(stem.len()..).unwrap_or_default();
    let sound = stem.starts_with(|c: char| c.is_ascii_lowercase()) && stem.ends_with('-');
    let sound = sound
        && name.len() <= LENGTH_MAX
        && name.chars().all(plain)
        && (number == "0" || !number.starts_with('0'));
    match number.parse::<u64>() {
        Ok(number) if sound && number <= ORDINAL_MAX => Ok(number.saturating_add(1)),
        _ => Err(InvalidName {
            wrong: format!("{name:?} is not a valid replica name"),
            remedy: "write lower-case letters, digits and '-', ending in the replica's ordinal, as in mux-0"
                .to_owned(),
        }),
    }
}

/// Parses a table key that is either a replica id or a replica name.
pub fn id_of_key(key: &str) -> anyhow::Result<ReplicaId> {
    match key.parse::<ReplicaId>() {
        Ok(0) => Err(anyhow!("replica id \"0\" is not a positive number")),
        Ok(id) => Ok(id),
        Err(_) => Ok(first_id(key)?),
    }
}

impl Cluster {
    /// Sets `replica_id` from the configured id or replica name.
    pub(super) fn resolve_replica_id(&mut self, problems: &mut Vec<Problem>) {
        let given = Some(self.replica_id).filter(|id| *id != 0);
        let named = self.replica_name.as_deref().map(first_id);
        self.replica_id = match (given, named) {
            (_, Some(Err(InvalidName { wrong, remedy }))) => {
                problems.push(Problem::new("cluster.replica_name", wrong, remedy));
                1
            }
            (Some(id), Some(Ok(named))) if id != named => {
                let wrong = format!("the name belongs to replica {named}, but cluster.replica_id is {id}");
                problems.push(Problem::new(
                    "cluster.replica_name",
                    wrong,
                    "remove cluster.replica_name or cluster.replica_id",
                ));
                id
            }
            (_, Some(Ok(id))) | (Some(id), None) => id,
            (None, None) => {
                let remedy =
                    "set it to an id of 1 or more, or set a name such as cluster.replica_name = \"mux-0\"";
                let wrong = "neither a replica id nor a replica name is set";
                problems.push(Problem::new("cluster.replica_id", wrong, remedy));
                1
            }
        };
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn a_replica_name_maps_to_its_initial_id_and_an_invalid_name_is_refused() {
        for (name, id) in [("mux-0", 1), ("mux-2", 3), ("shop-eu-1-10", 11)] {
            assert_eq!(first_id(name), Ok(id));
            assert_eq!(id_of_key(name).unwrap(), id);
        }
        assert_eq!(id_of_key("7").unwrap(), 7);
        for wrong in [
            "",
            "mux",
            "0",
            "mux0",
            "Mux-0",
            "mux-",
            "-1",
            "mux-00",
            "mux-01",
            "mux-999",
            "mux_1",
            "mux-0.mux",
        ] {
            let error = first_id(wrong).unwrap_err().to_string();
            assert!(error.contains("write") && error.contains("mux-0"), "{error}");
        }
        assert!(id_of_key("0").is_err());
    }
}
