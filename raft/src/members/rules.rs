use super::desired::check_desired;
use super::{MemberChange, MemberList, MemberView, PROMOTE_LAG_MAX, Refusal, RefusalKind};
use crate::types::ReplicaId;
use std::collections::BTreeSet;

/// Decides whether the leader may make a membership change. Returns `Ok(None)` if the change is already in effect, and
/// otherwise warnings about the resulting cluster.
///
/// # Errors
/// A [`Refusal`] with advice on what to do instead.
pub fn judge(list: &MemberList, change: &MemberChange) -> Result<Option<Vec<String>>, Refusal> {
    match change {
        MemberChange::AddLearner { id, address } => check_add(list, *id, address),
        MemberChange::Promote { id } => check_promotion(list, *id),
        MemberChange::Remove { id, force } => check_removal(list, *id, *force),
        MemberChange::Want { names, force } => check_desired(list, names, *force).map(Some),
    }
}

/// Decides whether a member may shut down temporarily. Returns warnings about the cluster while the member is down.
///
/// # Errors
/// A [`Refusal`] if the cluster would lose its quorum and `force` is not set.
pub fn judge_drain(members: &[MemberView], id: ReplicaId, force: bool) -> Result<Vec<String>, Refusal> {
    let voters = voters(members);
    if !voters.contains(&id) {
        return Ok(Vec::new());
    }
    let staying = reachable(members).into_iter().filter(|other| *other != id).collect();
    let without = QuorumHealth::of(&voters, &staying);
    match without.spare() {
        Some(0) => {
            let back = format!("until replica {id} is back, one more failure stops the cluster");
            Ok(vec![format!("{}: {back}", without.text())])
        }
        Some(_) => Ok(Vec::new()),
        None => {
            let risk = format!(
                "without replica {id} the cluster has no quorum ({}): no payment can be settled or failed until it is back",
                without.text()
            );
            let remedy = format!("{}, or repeat with --force", without.remedy(members, id));
            if force { Ok(vec![risk]) } else { Err(needs_force(format!("{risk}; {remedy}"))) }
        }
    }
}

fn check_add(list: &MemberList, id: ReplicaId, address: &str) -> Result<Option<Vec<String>>, Refusal> {
    let is_valid = address
        .rsplit_once(':')
        .is_some_and(|(host, port)| !host.is_empty() && port.parse::<u16>().is_ok_and(|port| port > 0));
    if id == 0 || !is_valid {
        let text = "a member needs an id of 1 or higher and the host:port of its Raft listener";
        return Err(Refusal::new(RefusalKind::Invalid, text));
    }
    if list.get(id).is_some_and(|known| known.address == address) {
        return Ok(None);
    }
    if list.retired.contains(&id) {
        let text = format!(
            "replica {id} was removed, and its id cannot be reused; give the new replica another id, such as {}",
            list.free_id()
        );
        return Err(Refusal::new(RefusalKind::Exists, text));
    }
    if let Some(other) = list.members.iter().find(|member| member.address == address) {
        let text =
            format!("{address} is the address of replica {}; every replica needs its own address", other.id);
        return Err(Refusal::new(RefusalKind::Exists, text));
    }
    Ok(Some(Vec::new()))
}

/// Builds the rejection for an address change when the member does not respond at the new address.
pub(crate) fn not_there(list: &MemberList, id: ReplicaId, address: &str, why: &str) -> Refusal {
    let text = format!(
        "replica {id} is already a member and does not answer at {address} ({why}): to move it, start it there first; if this \
         is a new replica, give it another id, such as {}",
        list.free_id()
    );
    Refusal::new(RefusalKind::Exists, text)
}

fn check_promotion(list: &MemberList, id: ReplicaId) -> Result<Option<Vec<String>>, Refusal> {
    let member = list.get(id).ok_or_else(|| {
        let text = format!("replica {id} is not a member; add it first: muxcli member add {id} HOST:PORT");
        Refusal::new(RefusalKind::NotFound, text)
    })?;
    let mut after = voters(&list.members);
    let before = QuorumHealth::of(&after, &reachable(&list.members));
    if member.voter {
        return Ok(None);
    }
    if !member.reachable {
        let text = format!(
            "replica {id} does not answer at {}; check that it is running and reachable there, then promote it",
            member.address
        );
        return Err(Refusal::new(RefusalKind::NotYet, text));
    }
    if member.leaving {
        return Err(Refusal::new(
            RefusalKind::NotYet,
            format!("replica {id} is draining; promote it after its restart"),
        ));
    }
    let lag = member.lag.unwrap_or(u64::MAX);
    if lag > PROMOTE_LAG_MAX {
        let behind =
            member.lag.map_or_else(|| "has no log yet".into(), |lag| format!("is {lag} entries behind"));
        let text =
            format!("replica {id} {behind}; wait until it is at most {PROMOTE_LAG_MAX} entries behind");
        return Err(Refusal::new(RefusalKind::NotYet, text));
    }
    after.insert(id);
    let health = QuorumHealth::of(&after, &reachable(&list.members));
    check_quorum(&before, &health, &list.members, id, true).map(Some)
}

pub(super) fn check_removal(
    list: &MemberList,
    id: ReplicaId,
    force: bool,
) -> Result<Option<Vec<String>>, Refusal> {
    let Some(member) = list.get(id) else {
        if list.retired.contains(&id) {
            return Ok(None);
        }
        return Err(Refusal::new(RefusalKind::NotFound, format!("replica {id} is not a member")));
    };
    if !member.voter {
        return Ok(Some(Vec::new()));
    }
    let mut after = voters(&list.members);
    let before = QuorumHealth::of(&after, &reachable(&list.members));
    after.remove(&id);
    if after.is_empty() {
        let text = format!("replica {id} is the last voter; add another one first, or shut the cluster down");
        return Err(Refusal::new(RefusalKind::Impossible, text));
    }
    let health = QuorumHealth::of(&after, &reachable(&list.members));
    check_quorum(&before, &health, &list.members, id, force).map(Some)
}

/// Checks that a quorum of the new voters can acknowledge the change, and that the cluster still tolerates a failure
/// afterwards.
fn check_quorum(
    before: &QuorumHealth,
    after: &QuorumHealth,
    members: &[MemberView],
    id: ReplicaId,
    force: bool,
) -> Result<Vec<String>, Refusal> {
    let Some(spare) = after.spare() else {
        let text = format!(
            "the cluster would lose its quorum ({}), so the change could not be committed, not even \
             with --force; {}",
            after.text(),
            after.remedy(members, id)
        );
        return Err(Refusal::new(RefusalKind::Impossible, text));
    };
    let mut warnings = Vec::new();
    if spare == 0 {
        let risk = format!("{}: the next failure stops the cluster", after.text());
        // Removing an unreachable member does not reduce fault tolerance, so it needs no `force`. Neither does
        // promoting a learner, for which the caller always sets `force`.
        if !before.silent.contains(&id) && !force {
            let remedy = "add another replica first, or repeat with --force";
            return Err(needs_force(format!("{risk}; {remedy}")));
        }
        warnings.push(risk);
    }
    let count = after.voters.len();
    if count > 1 && count.is_multiple_of(2) {
        let fewer = count.saturating_sub(1);
        warnings.push(format!(
            "{count} voters tolerate no more failures than {fewer}: use an odd number of voters"
        ));
    }
    Ok(warnings)
}

/// A set of voters and the subset that is unreachable.
struct QuorumHealth {
    voters: BTreeSet<ReplicaId>,
    silent: BTreeSet<ReplicaId>,
}

impl QuorumHealth {
    fn of(voters: &BTreeSet<ReplicaId>, reachable: &BTreeSet<ReplicaId>) -> Self {
        Self { voters: voters.clone(), silent: voters.difference(reachable).copied().collect() }
    }

    /// Returns how many more voters can fail without loss of quorum, or `None` if there is no quorum already.
    fn spare(&self) -> Option<usize> {
        let quorum = self.voters.len() / 2 + 1;
        self.voters.len().checked_sub(self.silent.len())?.checked_sub(quorum)
    }

    fn text(&self) -> String {
        let count = self.voters.len();
        let answering = count.saturating_sub(self.silent.len());
        format!("{answering} of {count} voters are reachable, quorum is {}", count / 2 + 1)
    }

    /// Returns advice for the operator. It never names `id`, the replica that is being stopped or removed.
    fn remedy(&self, members: &[MemberView], id: ReplicaId) -> String {
        let which = |is_it: fn(&MemberView) -> bool| {
            let found = members.iter().filter(|member| member.voter && member.id != id && is_it(member));
            found.map(|member| member.id.to_string()).collect::<Vec<_>>().join(" and ")
        };
        let (down, leaving) = (which(|member| !member.reachable), which(|member| member.leaving));
        match (down.is_empty(), leaving.is_empty()) {
            (false, _) => format!("first bring back, or remove, replica {down}"),
            // Advise a short wait: the leader counts a replica as draining for a few seconds after its restart.
            (true, false) => {
                format!("replica {leaving} is draining: retry a few seconds after it has restarted")
            }
            (true, true) => "add another replica first".to_owned(),
        }
    }
}

impl MemberList {
    fn get(&self, id: ReplicaId) -> Option<&MemberView> {
        self.members.iter().find(|member| member.id == id)
    }

    /// Returns the lowest id above all ids that were ever used.
    fn free_id(&self) -> ReplicaId {
        let used = self.members.iter().map(|member| member.id).chain(self.retired.iter().copied());
        used.max().unwrap_or(0).saturating_add(1)
    }
}

fn needs_force(text: String) -> Refusal {
    Refusal::new(RefusalKind::NeedsForce, text)
}

fn voters(members: &[MemberView]) -> BTreeSet<ReplicaId> {
    members.iter().filter(|member| member.voter).map(|member| member.id).collect()
}

/// A member that is draining will be down soon, so it does not count.
fn reachable(members: &[MemberView]) -> BTreeSet<ReplicaId> {
    members.iter().filter(|member| member.reachable && !member.leaving).map(|member| member.id).collect()
}

#[cfg(test)]
mod tests;
