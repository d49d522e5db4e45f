//! Rules for the desired members: which current members must be removed, and whether that is safe.

use super::rules::check_removal;
use super::{MemberList, Refusal, RefusalKind};
use crate::machine::{NAME_LENGTH_MAX, NAMES_MAX};
use crate::types::ReplicaId;
use std::cmp::Reverse;
use std::collections::BTreeMap;

impl MemberList {
    /// Returns the members whose slots are not in `names`, in removal order. Unreachable and draining members come first, because
    /// removing them does not weaken the cluster. The leader comes last, because removing it moves leadership.
    #[must_use]
    pub fn unwanted(&self, names: &BTreeMap<ReplicaId, String>) -> Vec<ReplicaId> {
        let goes = |id| !names.contains_key(&self.seat_of(id)) || self.is_half_removed(id);
        let mut unwanted: Vec<_> = self.members.iter().filter(|member| goes(member.id)).collect();
        unwanted.sort_by_key(|member| {
            (member.leader, member.reachable && !member.leaving, Reverse(self.seat_of(member.id)))
        });
        unwanted.iter().map(|member| member.id).collect()
    }

    /// Returns a replica's member slot, which is the id of the first replica that had the same name.
    #[must_use]
    pub fn seat_of(&self, id: ReplicaId) -> ReplicaId {
        self.seats.get(&id).copied().unwrap_or(id)
    }

    /// Returns whether the removal of `id` was interrupted: the Raft log records the id as removed, and no replacement
    /// is about to take over its vote.
    fn is_half_removed(&self, id: ReplicaId) -> bool {
        let follows = |(other, seat): (&ReplicaId, &ReplicaId)| {
            *other > id && *seat == self.seat_of(id) && !self.retired.contains(other)
        };
        self.retired.contains(&id) && !self.seats.iter().any(follows)
    }
}

/// Checks that all undesired members can be removed one after the other, without counting on members that have not
/// joined yet.
pub(super) fn check_desired(
    list: &MemberList,
    names: &BTreeMap<ReplicaId, String>,
    force: bool,
) -> Result<Vec<String>, Refusal> {
    let is_valid = |name: &String| !name.is_empty() && name.len() <= NAME_LENGTH_MAX;
    if names.is_empty() || names.len() > NAMES_MAX || names.contains_key(&0) || !names.values().all(is_valid)
    {
        let text = format!("list all desired members: 1 to {NAMES_MAX} names, such as mux-0 mux-1 mux-2");
        return Err(Refusal::new(RefusalKind::Invalid, text));
    }
    for (id, name) in names {
        let is_number = *name == id.to_string();
        if is_number
            && list.retired.contains(id)
            && list.members.iter().all(|member| list.seat_of(member.id) != *id)
        {
            let text = format!(
                "replica {id} was removed, and its id cannot be reused: give the new replica another id, or a name"
            );
            return Err(Refusal::new(RefusalKind::Exists, text));
        }
    }
    let mut left = list.clone();
    let mut warnings = Vec::new();
    for id in list.unwanted(names) {
        warnings = check_removal(&left, id, force)
            .map_err(|refusal| {
                let text =
                    format!("nothing was changed, because replica {id} cannot be removed: {}", refusal.text);
                Refusal::new(refusal.kind, text)
            })?
            .unwrap_or_default();
        left.members.retain(|member| member.id != id);
    }
    Ok(warnings)
}

#[cfg(test)]
mod tests {
    use super::*;
    use crate::members::{MemberChange, MemberView, judge};

    /// Builds the voters `1..=count` with the given leader. The members in `silent` are unreachable.
    fn list(count: u64, leader: ReplicaId, silent: &[ReplicaId]) -> MemberList {
        let view = |id| MemberView {
            id,
            voter: true,
            leader: id == leader,
            reachable: !silent.contains(&id),
            ..MemberView::default()
        };
        MemberList { members: (1..=count).map(view).collect(), ..MemberList::default() }
    }

    fn named(seats: impl IntoIterator<Item = ReplicaId>) -> BTreeMap<ReplicaId, String> {
        seats.into_iter().map(|seat| (seat, format!("mux-{}", seat.saturating_sub(1)))).collect()
    }

    fn want(list: &MemberList, seats: &[ReplicaId], force: bool) -> Result<(), (RefusalKind, String)> {
        let change = MemberChange::Want { names: named(seats.iter().copied()), force };
        judge(list, &change).map(|_| ()).map_err(|refusal| (refusal.kind, refusal.text))
    }

    #[test]
    fn unreachable_members_are_removed_first_and_the_leader_last() {
        let mut list = list(7, 6, &[4]);
        list.members.push(MemberView { id: 1_001, reachable: true, ..MemberView::default() });
        list.seats.insert(1_001, 2);
        assert!(list.unwanted(&named(1..=7)).is_empty());
        assert_eq!(list.unwanted(&named(1..=3)), [4, 7, 5, 6]);
        assert_eq!(
            list.unwanted(&named([1, 3, 4, 5, 6, 7])),
            [2, 1_001],
            "members are matched by slot, not by id"
        );
        list.retired.extend([2, 3]);
        assert_eq!(list.unwanted(&named(1..=7)), [3], "2 stays until 1001 is a voter; 3 is half removed");
        list.seats.insert(1_002, 2);
        list.retired.insert(1_001);
        assert_eq!(list.unwanted(&named(1..=7)), [3], "1001 stays until 1002 is a voter");
    }

    #[test]
    fn desired_members_that_would_lose_the_quorum_are_refused_even_with_force() {
        assert_eq!(want(&list(5, 1, &[]), &[1, 2, 3], false), Ok(()));
        assert_eq!(
            want(&list(5, 5, &[4, 5]), &[1, 2, 3], false),
            Ok(()),
            "the members to remove are already down"
        );
        let (kind, text) = want(&list(5, 1, &[2, 3]), &[1, 2, 3], true).unwrap_err();
        assert_eq!(kind, RefusalKind::Impossible);
        assert!(text.contains("nothing was changed") && text.contains("bring back"), "{text}");
        let (kind, text) = want(&list(5, 1, &[2]), &[1, 2, 3], false).unwrap_err();
        assert!(kind == RefusalKind::NeedsForce && text.contains("--force"), "{text}");
        assert_eq!(want(&list(3, 1, &[]), &[1], false).unwrap_err().0, RefusalKind::NeedsForce);
        assert_eq!(want(&list(3, 1, &[]), &[1], true), Ok(()));
        // Desired members that have not joined yet do not count.
        let (kind, _) = want(&list(3, 1, &[]), &[4, 5, 6], true).unwrap_err();
        assert_eq!(kind, RefusalKind::Impossible);
        assert_eq!(want(&list(3, 1, &[]), &[1, 2, 3, 4, 5], false), Ok(()));
    }

    #[test]
    fn a_removed_member_can_be_desired_again_by_name_but_not_by_numeric_id() {
        let mut list = list(3, 1, &[]);
        list.retired.insert(4);
        assert_eq!(want(&list, &[1, 2, 3, 4], false), Ok(()));
        let mut names = named(1..=3);
        names.insert(4, "4".into());
        let refusal = judge(&list, &MemberChange::Want { names, force: false }).unwrap_err();
        assert_eq!(refusal.kind, RefusalKind::Exists);
        assert_eq!(want(&list, &[], false).unwrap_err().0, RefusalKind::Invalid);
    }
}
