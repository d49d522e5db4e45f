use super::*;
use crate::link::config::AssignConfig;
use mux_raft::consensus::{Consensus as _, Member};
use mux_raft::local::LocalConsensus;
use mux_raft::machine::RequestId;
use mux_raft::machine::model::FrontNodePolicy;

const LEADER: ReplicaId = 1;

struct Cluster {
    log: LocalConsensus,
    raft: RaftStatus,
    planner: AssignmentPlanner,
    /// Whether the leader is draining.
    draining: bool,
    /// A replica whose connections stay open although it is not alive.
    paused: Option<ReplicaId>,
    /// Whether all replicas report all nodes as reachable, even while no stream is up.
    all_reach: bool,
    now: u64,
}

fn node(number: u8) -> NodePubkey {
    NodePubkey([number; 33])
}

fn front(number: u8, zone: &str) -> FrontNodeConfig {
    let scid = (9_000_000 << 40) | u64::from(number);
    FrontNodeConfig {
        node: node(number),
        alias: format!("n{number}"),
        endpoints: Vec::new(),
        macaroon: "/nowhere".into(),
        zone: zone.into(),
        policy: FrontNodePolicy { scid, fee_base_msat: 0, fee_ppm: 0, cltv_delta: 80 },
    }
}

impl Cluster {
    fn new(fronts: Vec<FrontNodeConfig>, zones: &[(ReplicaId, &str)]) -> Self {
        let zones = zones.iter().map(|(id, zone)| (*id, (*zone).to_owned())).collect();
        let assign = AssignConfig { zones, ..AssignConfig::default() };
        let config = LinksConfig { front_nodes: fronts, assign, ..LinksConfig::default() };
        let members = [1, 2, 3].map(|id| (id, Member { voter: true, ..Member::default() }));
        let raft = RaftStatus {
            id: LEADER,
            term: 1,
            leads: true,
            members: BTreeMap::from(members),
            ..RaftStatus::default()
        };
        let log = LocalConsensus::new(LEADER, 1_000_000);
        let planner = AssignmentPlanner::new(Arc::new(config));
        Self { log, raft, planner, draining: false, paused: None, all_reach: false, now: 0 }
    }

    /// Creates a cluster without zones, and runs it with this number of front nodes.
    fn healthy_for(by_ms: u64, front_nodes: u8) -> Self {
        let mut cluster = Self::new((1..=front_nodes).map(|number| front(number, "")).collect(), &[]);
        cluster.pass_healthy(by_ms);
        cluster
    }

    /// Creates a cluster at the highest feature level, in which replica 2 owns the only link.
    fn upgraded_with_owner_2() -> Self {
        let mut cluster = Self::new(vec![front(1, "b")], &[(2, "b")]);
        cluster.log.commit(Command::raise_feature_level(), None);
        cluster.pass_healthy(5_000);
        assert_eq!(cluster.owner(1), Some(2));
        cluster
    }

    fn pass_healthy(&mut self, by_ms: u64) -> Vec<Command> {
        self.pass(by_ms, &[2, 3], &[1, 2, 3])
    }

    /// Advances time and returns the planned commands. Replicas in `alive` acknowledge all entries. Replicas in `up`
    /// send link reports and report all nodes as reachable.
    fn pass(&mut self, by_ms: u64, alive: &[ReplicaId], up: &[ReplicaId]) -> Vec<Command> {
        let mut all = Vec::new();
        for _ in 0..by_ms / 100 {
            self.now += 100;
            self.log.advance(100);
            self.report(up);
            self.raft.last_log_index = self.log.state().read(|state| state.applied().index);
            for id in alive {
                self.raft.matched.insert(*id, self.raft.last_log_index);
            }
            let fronts = self.planner.config.front_nodes.iter();
            let nodes: BTreeSet<NodePubkey> = fronts.map(|front| front.node).collect();
            for (id, member) in &mut self.raft.members {
                member.reached =
                    Some(if self.all_reach || up.contains(id) { nodes.clone() } else { BTreeSet::new() });
            }
            let ended =
                [2, 3].into_iter().filter(|id| !alive.contains(id) && self.paused != Some(*id)).collect();
            self.planner.observe(&self.raft, ended, self.now);
            let (raft, draining, now) = (self.raft.clone(), self.draining, self.now);
            let planner = &mut self.planner;
            let commands = self.log.state().read(|state| planner.plan(state, &raft, draining, now));
            for command in &commands {
                self.log.commit(command.clone(), None);
            }
            all.extend(commands);
        }
        all
    }

    fn report(&mut self, up: &[ReplicaId]) {
        let fronts: Vec<FrontNode> =
            self.log.state().read(|state| state.cluster.front_nodes().cloned().collect());
        for front in fronts {
            let Some(owner) = front.assigned.filter(|owner| up.contains(owner)) else { continue };
            let command = match front.session.filter(|session| session.owner == owner) {
                Some(session) => Command::LinkReport {
                    node: front.node,
                    session: session.id,
                    tip: None,
                    inactive_channels: Vec::new(),
                },
                None => Command::LinkUp {
                    node: front.node,
                    replica: owner,
                    stream: RequestId((u128::from(self.now) << 8 | u128::from(owner)).to_be_bytes()),
                },
            };
            self.log.commit(command, None);
        }
    }

    fn owner(&self, number: u8) -> Option<ReplicaId> {
        self.log.state().read(|state| state.cluster.front_node(&node(number)).unwrap().assigned)
    }
}

#[test]
fn front_nodes_are_registered_and_spread_evenly() {
    let mut cluster = Cluster::healthy_for(500, 3);
    let owners: BTreeSet<_> = [1, 2, 3].map(|number| cluster.owner(number)).into();
    assert_eq!(owners, BTreeSet::from([Some(1), Some(2), Some(3)]));
    assert_eq!(cluster.pass_healthy(60_000), [], "nothing moves while all is well");
}

#[test]
fn a_replica_in_the_nodes_zone_is_preferred() {
    let zones = [(1, "a"), (2, "b"), (3, "c")];
    let mut cluster = Cluster::new(vec![front(1, "c"), front(2, "a"), front(3, "b")], &zones);
    cluster.pass_healthy(500);
    assert_eq!([1, 2, 3].map(|number| cluster.owner(number)), [Some(3), Some(1), Some(2)]);
}

#[test]
fn a_reported_zone_is_preferred_to_a_configured_one() {
    let mut cluster = Cluster::new(vec![front(1, "a"), front(2, "rack")], &[(1, "a"), (2, "rack")]);
    cluster.planner.set_replica_zones([(1, "b".into()), (3, "a".into())].into());
    cluster.pass_healthy(500);
    assert_eq!([1, 2].map(|number| cluster.owner(number)), [Some(3), Some(2)]);
}

#[test]
fn standbys_get_a_grace_period_to_claim_a_dead_owners_links_before_the_leader_moves_them() {
    let mut cluster = Cluster::upgraded_with_owner_2();
    assert_eq!(cluster.pass(1_200, &[3], &[1, 3]), []);
    assert_eq!(cluster.pass(400, &[3], &[1, 3]).len(), 1, "nobody did");
}

#[test]
fn standbys_still_get_a_grace_period_if_the_dead_owner_also_fails_a_probe() {
    let mut cluster = Cluster::upgraded_with_owner_2();
    cluster.raft.silent = BTreeSet::from([2]);
    assert_eq!(cluster.pass(200, &[3], &[1, 3]), []);
    assert_eq!(cluster.pass(300, &[3], &[1, 3]).len(), 1);
}

/// Each move briefly leaves LND without an interceptor.
#[test]
fn an_owner_that_reports_keeps_its_links_though_its_disk_is_slow() {
    let mut cluster = Cluster::upgraded_with_owner_2();
    for _ in 0..10 {
        assert_eq!(cluster.pass(2_500, &[3], &[1, 2, 3]), []);
        assert_eq!(cluster.pass_healthy(500), []);
    }
    assert_eq!(cluster.owner(1), Some(2));
}

/// The owner does not appear to have crashed: its connections are open, and it reported recently.
#[test]
fn an_owner_that_fails_a_probe_loses_a_proxied_link_immediately() {
    let mut cluster = Cluster::upgraded_with_owner_2();
    cluster.planner.set_proxied(BTreeSet::from([front(1, "").node]));
    (cluster.raft.silent, cluster.paused) = (BTreeSet::from([2]), Some(2));
    assert_eq!(cluster.pass(100, &[3], &[1, 3]).len(), 1);
    assert_ne!(cluster.owner(1), Some(2));
    assert_eq!(cluster.pass(5_000, &[3], &[1, 3]), [], "and it gets none");
}

#[test]
fn a_short_stall_does_not_move_a_link_without_a_proxy() {
    let mut cluster = Cluster::upgraded_with_owner_2();
    for _ in 0..3 {
        (cluster.raft.silent, cluster.paused) = (BTreeSet::from([2]), Some(2));
        assert_eq!(cluster.pass(400, &[3], &[1, 3]), []);
        cluster.raft.silent.clear();
        assert_eq!(cluster.pass(1_000, &[2, 3], &[1, 2, 3]), []);
    }
    cluster.raft.silent = BTreeSet::from([2]);
    assert_eq!(cluster.pass(800, &[3], &[1, 3]).len(), 1);
}

#[test]
fn a_slow_disk_does_not_shorten_the_stall_that_a_link_without_a_proxy_survives() {
    let mut cluster = Cluster::upgraded_with_owner_2();
    cluster.paused = Some(2);
    assert_eq!(cluster.pass(2_500, &[3], &[1, 2, 3]), []);
    cluster.raft.silent = BTreeSet::from([2]);
    assert_eq!(cluster.pass(400, &[3], &[1, 3]), []);
    assert_eq!(cluster.pass(400, &[3], &[1, 3]).len(), 1);
}

#[test]
fn a_stalled_owner_that_responds_again_gets_time_to_send_its_overdue_report() {
    let mut cluster = Cluster::upgraded_with_owner_2();
    cluster.paused = Some(2);
    assert_eq!(cluster.pass(2_500, &[3], &[1, 2, 3]), []);
    assert_eq!(cluster.pass(1_200, &[3], &[1, 3]), []);
    cluster.raft.silent = BTreeSet::from([2]);
    assert_eq!(cluster.pass(400, &[3], &[1, 3]), []);
    cluster.raft.silent.clear();
    assert_eq!(cluster.pass(400, &[3], &[1, 3]), []);
    assert_eq!(cluster.pass(200, &[3], &[1, 3]).len(), 1);
}

#[test]
fn an_owner_that_cannot_bring_the_link_up_is_replaced_and_each_replica_gets_a_turn() {
    let mut cluster = Cluster::new(vec![front(1, "")], &[]);
    cluster.pass(500, &[2, 3], &[]);
    let first = cluster.owner(1);
    let moves = cluster.pass(30_000, &[2, 3], &[]);
    let targets: Vec<_> = moves
        .iter()
        .map(|command| match command {
            Command::AssignLink { replica, .. } => *replica,
            other => panic!("{other:?}"),
        })
        .collect();
    assert!((2..=3).contains(&targets.len()), "at most one move in 10 s: {targets:?}");
    let seen: BTreeSet<_> = targets.iter().copied().chain([first]).collect();
    assert_eq!(seen.len(), 3, "{first:?} {targets:?}");
}

#[test]
fn an_owner_that_stops_reporting_is_replaced() {
    let mut cluster = Cluster::new(vec![front(1, "b")], &[(2, "b")]);
    cluster.pass_healthy(15_000);
    assert_eq!(cluster.owner(1), Some(2));
    cluster.pass(3_500, &[2, 3], &[1, 3]);
    assert_ne!(cluster.owner(1), Some(2));
}

#[test]
fn a_lasting_imbalance_is_evened_out_one_link_at_a_time() {
    let mut cluster = Cluster::healthy_for(500, 3);
    for number in [1, 2, 3] {
        cluster.log.commit(Command::AssignLink { node: node(number), replica: Some(2) }, None);
    }
    assert_eq!(cluster.pass_healthy(110_000), []);
    assert_eq!(cluster.pass_healthy(60_000).len(), 1, "a move costs a moment without a stream");
    cluster.pass_healthy(120_000);
    let owners: BTreeSet<_> = [1, 2, 3].map(|number| cluster.owner(number)).into();
    assert_eq!(owners.len(), 3, "{owners:?}");
}

#[test]
fn a_changed_policy_is_announced_under_its_own_scid_and_the_former_one_is_honoured() {
    let mut cluster = Cluster::new(vec![front(1, "")], &[]);
    cluster.pass_healthy(500);
    let former = front(1, "").policy;
    let changed = FrontNodePolicy { scid: former.scid + 1, fee_base_msat: 7, ..former };
    let fronts = vec![FrontNodeConfig { policy: changed, ..front(1, "") }];
    cluster.planner =
        AssignmentPlanner::new(Arc::new(LinksConfig { front_nodes: fronts, ..LinksConfig::default() }));
    cluster.pass_healthy(1_500);
    cluster.log.state().read(|state| {
        let known = state.cluster.front_node(&node(1)).unwrap();
        assert_eq!(known.policy, changed);
        assert_eq!(known.policy_of(former.scid), Some(&former));
    });
    let puts = |command: &Command| matches!(command, Command::PutFrontNode { .. });
    assert!(!cluster.pass_healthy(5_000).iter().any(puts), "and once is enough");
}

#[test]
fn a_draining_replica_gets_no_links() {
    let fronts = || (1..=4).map(|number| front(number, "a")).collect();
    // Without the drain, the leader would be preferred: it is in the nodes' zone and has no link.
    let mut cluster = Cluster::new(fronts(), &[(LEADER, "a")]);
    cluster.draining = true;
    cluster.pass_healthy(60_000);
    let owners = |cluster: &Cluster| [1, 2, 3, 4].map(|number| cluster.owner(number).unwrap());
    assert!(!owners(&cluster).contains(&LEADER), "nor to even out: {:?}", owners(&cluster));
    // The draining replica gets no link even when another replica fails.
    cluster.pass(30_000, &[3], &[1, 3]);
    assert_eq!(owners(&cluster), [3; 4]);
    let mut alone = Cluster::new(fronts(), &[]);
    alone.raft.members.retain(|id, _| *id == LEADER);
    alone.draining = true;
    alone.pass(5_000, &[], &[1]);
    assert_eq!(alone.owner(1), None, "there is nobody to take it");
}

#[test]
fn a_draining_replica_loses_its_links_to_others() {
    let mut cluster = Cluster::new((1..=3).map(|number| front(number, "a")).collect(), &[(LEADER, "a")]);
    cluster.pass_healthy(15_000);
    let own = |cluster: &Cluster| [1, 2, 3].into_iter().any(|number| cluster.owner(number) == Some(LEADER));
    assert!(own(&cluster));
    cluster.draining = true;
    cluster.pass_healthy(200);
    assert!(!own(&cluster), "at once");
}

#[test]
fn a_draining_follower_loses_its_links_and_gets_no_new_ones() {
    let mut cluster = Cluster::healthy_for(1_000, 3);
    let owners = |cluster: &Cluster| -> Vec<ReplicaId> {
        cluster
            .log
            .state()
            .read(|state| state.cluster.front_nodes().filter_map(|front| front.assigned).collect())
    };
    assert!(owners(&cluster).contains(&2));
    cluster.raft.leaving.insert(2);
    cluster.pass_healthy(1_500);
    assert!(!owners(&cluster).contains(&2), "{:?}", owners(&cluster));
    // The draining replica does not get the link of a failed replica either.
    cluster.pass(5_000, &[2], &[1, 2]);
    assert_eq!(owners(&cluster), [1, 1, 1]);
}

#[test]
fn the_links_of_a_draining_replica_are_moved_one_at_a_time() {
    let mut cluster = Cluster::healthy_for(3_000, 6);
    cluster.all_reach = true;
    cluster.raft.leaving.insert(2);
    assert_eq!(cluster.pass_healthy(100).len(), 1);
    assert_eq!(cluster.pass(500, &[2, 3], &[]).len(), 0, "nobody holds the first one's stream yet");
    assert_eq!(cluster.pass(100, &[2, 3], &[]).len(), 1, "and the other one cannot wait for ever");

    let mut cluster = Cluster::healthy_for(3_000, 6);
    cluster.raft.leaving.insert(2);
    assert_eq!(cluster.pass_healthy(200).len(), 1, "whom the first one refused tries the second");
    assert_eq!(cluster.pass_healthy(300).len(), 1, "soon after it is up");
}

#[test]
fn after_a_draining_owner_moves_a_link_itself_the_next_move_waits_for_a_pause() {
    let mut cluster = Cluster::healthy_for(3_000, 6);
    let of_2 = (1..=6).find(|number| cluster.owner(*number) == Some(2)).unwrap();
    cluster.raft.leaving.insert(2);
    cluster.log.commit(Command::AssignLink { node: node(of_2), replica: Some(3) }, None);
    assert_eq!(cluster.pass_healthy(200).len(), 0);
    assert_eq!(cluster.pass_healthy(300).len(), 1);
}

#[test]
fn an_uncommitted_link_move_delays_the_next_move() {
    let mut cluster = Cluster::healthy_for(3_000, 6);
    cluster.raft.leaving.insert(2);
    // Simulate a slow disk: none of the planned commands is committed.
    let mut plan = |at: u64| {
        let (raft, planner, now) = (&cluster.raft, &mut cluster.planner, cluster.now + at);
        cluster.log.state().read(|state| planner.plan(state, raft, false, now)).len()
    };
    assert_eq!([10, 300, 600, 900].map(&mut plan), [1, 0, 0, 0]);
}

/// Replica 3 cannot reach any LND, for example because of a missing file or a firewall. A move to it would make the
/// current owner release a working stream.
#[test]
fn no_working_link_is_moved_to_a_replica_that_cannot_reach_any_node() {
    let mut cluster = Cluster::new(vec![front(1, ""), front(2, ""), front(3, "")], &[]);
    cluster.pass(60_000, &[2, 3], &[1, 2]);
    assert_eq!(cluster.pass(600_000, &[2, 3], &[1, 2]), [], "all three are held, by 1 and 2");
}

#[test]
fn a_draining_replicas_link_moves_only_to_a_replica_that_can_reach_the_node() {
    for (reach, owner) in [(vec![1, 2, 3], 3), (vec![1, 2], 1), (vec![2], 2)] {
        let mut cluster = Cluster::new(vec![front(1, "b")], &[(2, "b")]);
        cluster.pass_healthy(5_000);
        assert_eq!(cluster.owner(1), Some(2));
        cluster.raft.leaving.insert(2);
        cluster.pass(1_500, &[2, 3], &reach);
        assert_eq!(cluster.owner(1), Some(owner), "{reach:?} reach it");
    }
}

#[test]
fn a_rebalanced_link_that_does_not_come_up_is_soon_moved_to_another_replica() {
    let mut cluster = Cluster::healthy_for(15_000, 3);
    for number in [1, 2, 3] {
        cluster.log.commit(Command::AssignLink { node: node(number), replica: Some(2) }, None);
    }
    let mut moved = Vec::new();
    while moved.is_empty() {
        moved = cluster.pass_healthy(100);
    }
    let [Command::AssignLink { node, replica: Some(target) }] = moved[..] else { panic!("{moved:?}") };
    let others: Vec<ReplicaId> = [1, 2, 3].into_iter().filter(|id| *id != target).collect();
    cluster.pass(2_500, &[2, 3], &others);
    let owner = cluster.log.state().read(|state| state.cluster.front_node(&node).unwrap().assigned);
    assert!(owner.is_some_and(|owner| others.contains(&owner)), "{owner:?} after {target}");
}
