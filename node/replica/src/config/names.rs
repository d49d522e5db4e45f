//! Names of clusters, of front nodes, and of replicas: `mux-0` is what a StatefulSet calls its first pod, and what stays when its
//! disk is lost.
//!
//! Consensus knows replicas by numbers. The first members' follow from their names, so that all configurations agree on them
//! without asking anybody: `mux-0` begins as replica 1, `mux-1` as replica 2. The name's own number counts and not its place
//! in a list, which may grow.

use super::sections::Cluster;
use mux_raft::types::ReplicaId;
use muxd_common::config::Problem;

/// The greatest number of a name.
const ORDINAL_MAX: u64 = 998;

/// As long as a DNS label: pods, and names in certificates.
const LENGTH_MAX: usize = 63;

/// Of a cluster's name: as long as fits into a table of people and a metric label.
const CLUSTER_LENGTH_MAX: usize = 32;

/// A cluster's name.
///
/// # Errors
/// It is none: what to write.
pub fn cluster_name(name: &str) -> Result<String, String> {
    let plain = |c: char| c.is_ascii_lowercase() || c.is_ascii_digit() || c == '-';
    if (1..=CLUSTER_LENGTH_MAX).contains(&name.len()) && name.chars().all(plain) {
        return Ok(name.to_owned());
    }
    Err(format!("{name:?} is no name: use 1 to {CLUSTER_LENGTH_MAX} lower-case letters, digits and '-'"))
}

/// The number under which the replica of this name begins.
///
/// # Errors
/// It is no name: what to write.
pub fn first_id(name: &str) -> Result<ReplicaId, String> {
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
        _ => Err(format!(
            "{name:?} is no replica's name: write lower-case letters, digits and '-', with its own number at the end, as in mux-0"
        )),
    }
}

/// A number, or a name.
pub fn id_of_key(key: &str) -> Result<ReplicaId, String> {
    match key.parse::<ReplicaId>() {
        Ok(0) => Err("replica id \"0\" is not a positive number".to_owned()),
        Ok(id) => Ok(id),
        Err(_) => first_id(key),
    }
}

impl Cluster {
    /// Finds out which replica this is: by its number, or by its name.
    pub(super) fn settle_name(&mut self, problems: &mut Vec<Problem>) {
        let given = Some(self.replica_id).filter(|id| *id != 0);
        let named = self.replica_name.as_deref().map(first_id);
        self.replica_id = match (given, named) {
            (_, Some(Err(wrong))) => {
                let (wrong, remedy) = wrong.split_once(": ").unwrap_or((&wrong, ""));
                problems.push(Problem::new("cluster.replica_name", wrong, remedy));
                1
            }
            (Some(id), Some(Ok(named))) if id != named => {
                let wrong = format!("it is replica {named}, but cluster.replica_id says {id}");
                problems.push(Problem::new("cluster.replica_name", wrong, "remove one of the two"));
                id
            }
            (_, Some(Ok(id))) | (Some(id), None) => id,
            (None, None) => {
                let remedy =
                    "number replicas from 1, or give this one its name: cluster.replica_name = \"mux-0\"";
                problems.push(Problem::new(
                    "cluster.replica_id",
                    "nothing says which replica this is",
                    remedy,
                ));
                1
            }
        };
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn a_name_has_the_number_with_which_its_replica_begins() {
        for (name, id) in [("mux-0", 1), ("mux-2", 3), ("shop-eu-1-10", 11)] {
            assert_eq!(first_id(name), Ok(id));
            assert_eq!(id_of_key(name), Ok(id));
        }
        assert_eq!(id_of_key("7"), Ok(7));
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
            let told = first_id(wrong).unwrap_err();
            assert!(told.contains("write") && told.contains("mux-0"), "{told}");
        }
        assert!(id_of_key("0").is_err());
    }
}
