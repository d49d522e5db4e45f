//! Tests the merge and the changes with the real state machine.

use super::*;
use crate::config::{PayingNode, Security};
use crate::credentials::{KEY_FILE, KeyFile};
use crate::joined::reference;
use mux_raft::consensus::Consensus as _;
use mux_raft::local::LocalConsensus;
use mux_raft::machine::cluster::definition::{DefinitionCommand, Join};
use mux_raft::machine::model::{FrontNodeAccess, FrontNodeEndpoint, FrontNodePolicy};
use mux_raft::machine::restore::{RestoreGap, Takeover};
use mux_raft::machine::{Command, Reply};
use mux_raft::types::NodePubkey;
use muxd_front_node::join::{JoinEndpoint, JoinFile};
use muxd_front_node::{CertificateSource, EndpointConfig, FrontNodeConfig, NodeKind};
use muxd_lightning::keys::Network;
use std::collections::{BTreeMap, BTreeSet};
use std::path::{Path, PathBuf};

const NODE: NodePubkey = NodePubkey([2; 33]);
const BOB: NodePubkey = NodePubkey([3; 33]);
const POLICY: FrontNodePolicy = FrontNodePolicy { scid: 1, fee_base_msat: 0, fee_ppm: 0, cltv_delta: 80 };
const LINK: [u8; 40] = [2; 40];
const PAYING: [u8; 50] = [2; 50];

fn key(seed: u8) -> DefinitionKey {
    ClusterKeys::derive(&ClusterSeed::from_bytes([seed; 32])).definition().clone()
}

fn certificate() -> String {
    rcgen::generate_simple_self_signed(["lnd".to_owned()]).unwrap().cert.pem()
}

fn request(address: &str, tls_cert: &str, is_paying: bool, is_budget_admin: bool) -> JoinRequest {
    let endpoints = vec![FrontNodeEndpoint { address: address.into(), tls_cert: tls_cert.into() }];
    JoinRequest {
        node: NODE,
        alias: "alice".into(),
        policy: POLICY,
        access: FrontNodeAccess { endpoints, macaroon: reference::marker(&LINK, None), zone: String::new() },
        paying_marker: is_paying.then(|| reference::marker(&PAYING, None)),
        is_budget_admin,
    }
}

/// Returns a configuration with alice at `file:1`, and writes her certificate into `dir`.
fn with_alice(dir: &Path, tls_cert: &str, is_paying: bool, is_initial: bool) -> LocalDefinition {
    std::fs::write(dir.join("alice.cert"), tls_cert).unwrap();
    let front = FrontNodeConfig {
        node: NODE,
        alias: "alice".into(),
        endpoints: vec![EndpointConfig { address: "file:1".into(), tls_cert: dir.join("alice.cert").into() }],
        macaroon: "link".into(),
        zone: String::new(),
        policy: POLICY,
    };
    let mut security = Security::default();
    security
        .paying_nodes
        .extend(is_paying.then(|| PayingNode { alias: "alice".into(), macaroon: "paying".into() }));
    security.definition.initial_files.extend(is_initial.then(|| JoinFile {
        network: Network::Regtest,
        kind: NodeKind::Lnd,
        pubkey: NODE,
        alias: "alice".into(),
        endpoints: vec![JoinEndpoint { address: "file:1".into(), tls_cert: tls_cert.into() }],
        macaroon: LINK.into(),
        paying_macaroon: is_paying.then(|| PAYING.into()),
        ports: Vec::new(),
    }));
    LocalDefinition::new(dir.to_owned(), vec![front], BTreeMap::new(), &security)
}

struct Replica {
    log: LocalConsensus,
    definition: Arc<Definition>,
}

impl Replica {
    fn new(local: LocalDefinition) -> Self {
        let log = LocalConsensus::new(1, 1_000);
        log.commit(Command::raise_feature_level(), None);
        Self { log, definition: Definition::new(local, key(1)) }
    }

    fn read<T>(&self, reader: impl FnOnce(&Definition, &State) -> T) -> T {
        self.log.state().read(|state| reader(&self.definition, state))
    }

    fn run(&self, command: impl Into<Command>) {
        assert_eq!(self.log.commit(command.into(), None).reply, Reply::Done);
    }

    fn join(&self, request: JoinRequest) -> Result<(), NeedsBudgetAdmin> {
        let join = self.read(|definition, state| definition.join(state, request))?;
        self.run(DefinitionCommand::Join(Box::new(join)));
        Ok(())
    }

    fn set_sending(&self, is_on: bool) {
        self.run(self.read(|definition, state| definition.set_sending(state, NODE, is_on)).unwrap());
    }

    fn effective(&self) -> Arc<Effective> {
        self.read(Definition::refresh)
    }

    fn endpoint(&self) -> EndpointConfig {
        self.effective().fronts[&NODE].endpoints[0].clone()
    }
}

#[test]
fn only_the_budget_admin_lets_a_node_pay_or_redirects_it_even_after_a_removal() {
    let replica = Replica::new(LocalDefinition::default());
    assert_eq!(replica.join(request("a:1", "A", true, false)), Err(NeedsBudgetAdmin));
    replica.join(request("a:1", "A", true, true)).unwrap();
    for (address, tls_cert) in [("b:1", "A"), ("a:1", "B")] {
        assert_eq!(replica.join(request(address, tls_cert, false, false)), Err(NeedsBudgetAdmin));
    }
    replica.join(request("a:1", "A", false, false)).unwrap();
    assert!(replica.effective().may_pay(&NODE), "an administrator's renewal keeps the right to pay");
    replica.run(Command::RemoveFrontNode { node: NODE, force: false });
    assert_eq!(replica.join(request("a:1", "A", false, false)), Err(NeedsBudgetAdmin));
    replica.join(request("b:1", "B", false, true)).unwrap();
    assert_eq!((replica.endpoint().address.as_str(), replica.effective().may_pay(&NODE)), ("b:1", true));
}

#[test]
fn a_node_whose_right_to_pay_is_withdrawn_keeps_its_macaroon_and_stays_off_after_a_join() {
    let replica = Replica::new(LocalDefinition::default());
    assert_eq!(replica.read(Definition::sending_remedy), SET_UP_SENDING);
    replica.join(request("a:1", "A", true, true)).unwrap();
    let path = replica.effective().paying[&NODE].path.clone();
    replica.set_sending(false);
    replica.join(request("a:1", "A", true, true)).unwrap();
    assert_eq!(replica.read(Definition::at).paying[&NODE], PayingMacaroon { path, is_on: false });
    assert!(replica.read(Definition::sending_remedy).contains("front-node sending alice on"));
    assert_eq!(replica.join(request("b:1", "B", false, false)), Err(NeedsBudgetAdmin));
    replica.set_sending(true);
    assert!(replica.read(Definition::at).may_pay(&NODE));
}

#[test]
fn a_right_to_pay_that_was_withdrawn_under_a_retired_key_stays_off_after_a_join() {
    let replica = Replica::new(LocalDefinition::default());
    replica.join(request("a:1", "A", true, true)).unwrap();
    replica.set_sending(false);
    let replica = Replica { definition: Definition::new(LocalDefinition::default(), key(2)), ..replica };
    replica.join(request("a:1", "A", true, true)).unwrap();
    assert!(!replica.effective().paying[&NODE].is_on);
}

#[test]
fn a_reconciliation_reads_a_node_until_it_is_both_turned_off_and_removed() {
    for (is_on, is_present) in [(true, false), (false, true), (false, false)] {
        let replica = Replica::new(LocalDefinition::default());
        replica.join(request("a:1", "A", true, true)).unwrap();
        replica.set_sending(is_on);
        if !is_present {
            replica.run(Command::RemoveFrontNode { node: NODE, force: false });
        }
        assert_eq!(replica.effective().possible_payers().contains(&NODE), is_on || is_present);
    }
}

/// Sets bob up for sending, with a record that `signer` signs.
fn grant_bob(replica: &Replica, signer: &Definition) {
    let policy = FrontNodePolicy { scid: 2, ..POLICY };
    let of_bob = JoinRequest { node: BOB, alias: "bob".into(), policy, ..request("b:1", "B", true, true) };
    let join = replica.read(|_, state| signer.join(state, of_bob)).unwrap();
    replica.run(DefinitionCommand::Join(Box::new(join)));
}

#[test]
fn the_raft_log_lets_no_other_node_pay_if_the_configuration_lists_the_payers() {
    let dir = tempfile::tempdir().unwrap();
    for (is_paying, is_initial, may_bob_pay) in
        [(true, false, false), (true, true, true), (false, false, true)]
    {
        let replica = Replica::new(with_alice(dir.path(), &certificate(), is_paying, is_initial));
        grant_bob(&replica, &replica.definition);
        assert_eq!(replica.effective().paying[&BOB].is_on, may_bob_pay);
    }
}

#[test]
fn a_restore_knows_all_payers_only_if_the_configuration_lists_them_and_the_raft_log_has_none() {
    let (dir, tls_cert) = (tempfile::tempdir().unwrap(), certificate());
    let knows_all = |replica: &Replica| replica.read(|own, state| own.refresh(state).knows_all_payers(state));
    for (is_paying, is_initial) in [(true, true), (false, false)] {
        let replica = Replica::new(with_alice(dir.path(), &tls_cert, is_paying, is_initial));
        assert!(!knows_all(&replica));
    }
    let replica = Replica::new(with_alice(dir.path(), &tls_cert, true, false));
    let policy = FrontNodePolicy { scid: 2, ..POLICY };
    replica.run(Command::PutFrontNode { node: BOB, alias: "bob".into(), policy });
    let paying_marker = Some(reference::marker(&PAYING, Some(LINK.as_slice())));
    replica.join(JoinRequest { paying_marker, ..request("file:1", &tls_cert, true, true) }).unwrap();
    assert!(knows_all(&replica), "neither bob nor a renewal needs a statement");
    for (node, is_known) in [(BOB, true), (NodePubkey([4; 33]), false)] {
        let mut state = replica.read(|_, state| state.clone());
        state.begin_lineage(Takeover::default());
        let gap =
            RestoreGap { node: Some(node), alias: String::new(), from_ms: 0, to_ms: 0, cause: String::new() };
        state.restore.set_gaps(vec![gap], BTreeMap::new());
        assert_eq!(replica.definition.refresh(&state).knows_all_payers(&state), is_known);
    }
    grant_bob(&replica, &replica.definition);
    assert!(!knows_all(&replica));
}

#[test]
fn a_restore_trusts_the_configured_payers_by_itself_only_if_it_has_the_payments_of_the_other_nodes_too() {
    let dir = tempfile::tempdir().unwrap();
    let replica = Replica::new(with_alice(dir.path(), &certificate(), true, false));
    let policy = FrontNodePolicy { scid: 2, ..POLICY };
    replica.run(Command::PutFrontNode { node: BOB, alias: "bob".into(), policy });
    for (complete_payers, has_all) in [(BTreeSet::from([NODE]), false), ([NODE, BOB].into(), true)] {
        let mut state = replica.read(|_, state| state.clone());
        state.begin_lineage(Takeover { complete_payers, ..Takeover::default() });
        assert_eq!(replica.definition.refresh(&state).has_all_payments(&state), has_all);
    }
}

#[test]
fn a_reconciliation_needs_a_node_whose_right_to_pay_a_retired_key_signed() {
    let replica = Replica::new(LocalDefinition::default());
    grant_bob(&replica, &Definition::new(LocalDefinition::default(), key(2)));
    let effective = replica.effective();
    assert!(effective.paying.is_empty() && effective.possible_payers().contains(&BOB));
}

#[test]
fn a_record_with_another_key_or_for_other_endpoints_is_ignored_and_reported() {
    let replica = Replica::new(LocalDefinition::default());
    let forger = Definition::new(LocalDefinition::default(), key(2));
    let networks = ["10.0.0.0/8".parse().unwrap()];
    replica.run(replica.read(|_, state| forger.set_webhook_networks(state, &networks)));
    let forged = replica.read(|_, state| forger.join(state, request("a:1", "A", true, true))).unwrap();
    let genuine = replica.read(|own, state| own.join(state, request("a:1", "A", true, true))).unwrap();
    let moved =
        Join { access: request("b:1", "A", true, true).access, replaces: Some(forged.terms.mac), ..genuine };
    for join in [forged, moved] {
        replica.run(DefinitionCommand::Join(Box::new(join)));
        let effective = replica.effective();
        assert_eq!(effective.rejected, ["webhooks.allow", "front_nodes.alice"]);
        assert!(effective.paying.is_empty() && effective.webhook_networks.is_empty());
    }
    replica.join(request("a:1", "A", false, false)).unwrap();
    assert_eq!(replica.effective().rejected, ["webhooks.allow"]);
    assert!(replica.effective().paying.is_empty(), "a join must not sign the forged terms");
}

#[test]
fn signing_again_makes_every_record_valid_under_the_new_key_only() {
    let replica = Replica::new(LocalDefinition::default());
    replica.join(request("a:1", "A", true, true)).unwrap();
    replica.run(replica.read(|own, state| own.set_webhook_networks(state, &["::1".parse().unwrap()])));
    let before = replica.effective();
    for command in replica.read(|own, state| own.sign_again(state, &key(2))) {
        replica.run(command);
    }
    let rotated = Definition::new(LocalDefinition::default(), key(2));
    assert_eq!(replica.read(|_, state| rotated.at(state)), before);
    assert_eq!(replica.effective().rejected.len(), 2);
}

#[test]
fn records_stay_valid_through_a_rotation_and_the_old_key_then_forges_none() {
    let replica = Replica::new(LocalDefinition::default());
    replica.join(request("a:1", "A", true, true)).unwrap();
    let (before, dir) = (replica.effective(), tempfile::tempdir().unwrap());
    let seed = Arc::new(ClusterKeys::derive(&ClusterSeed::from_bytes([1; 32])));
    let (file, path) = (KeyFile::after(None, &mut rand::rng()), dir.path().join(KEY_FILE));
    let keyring = Keyring::open(Arc::clone(&seed), vec![path.clone()]);
    let rotating = Definition::with_keyring(LocalDefinition::default(), Arc::clone(&keyring));
    let effective = || replica.read(|_, state| rotating.at(state));

    replica.run(DefinitionCommand::SetCredentialKey(file.phase()));
    assert!(effective().paying.is_empty() && effective().rejected.is_empty(), "the key is missing");
    assert_eq!(effective().fronts, before.fronts, "the links keep running");
    assert!(replica.read(|_, state| rotating.fingerprints(state)).values.is_empty());
    std::fs::write(&path, file.to_text(&seed).as_bytes()).unwrap();
    keyring.reload().unwrap();
    assert_eq!(effective(), before);

    let pending = || replica.read(|_, state| rotating.sign_again(state, file.keys(&seed).definition()));
    pending().into_iter().for_each(|command| replica.run(command));
    assert!(pending().is_empty());
    replica.run(DefinitionCommand::SetCredentialKey(file.finished().phase()));
    assert_eq!(effective(), before);
    replica.run(replica.read(|old, state| old.set_webhook_networks(state, &["::1".parse().unwrap()])));
    assert_eq!(effective().rejected, ["webhooks.allow"]);
}

#[test]
fn a_join_replaces_a_configured_certificate_until_the_file_changes_but_never_the_address() {
    let (dir, old, new) = (tempfile::tempdir().unwrap(), certificate(), certificate());
    let replica = Replica::new(with_alice(dir.path(), &old, false, false));
    let configured = replica.endpoint();
    replica.join(request("other:1", &old, false, false)).unwrap();
    assert_eq!(replica.endpoint(), configured);
    replica.join(request("other:1", &new, false, false)).unwrap();
    assert_eq!(
        replica.endpoint(),
        EndpointConfig { address: "file:1".into(), tls_cert: CertificateSource::Log(new) }
    );

    let paying = Definition::new(with_alice(dir.path(), &old, true, false), key(1));
    let endpoints = replica.read(|_, state| paying.refresh(state)).fronts[&NODE].endpoints.clone();
    assert_eq!(endpoints[0], configured, "an administrator's certificate is not good enough for payments");

    std::fs::write(dir.path().join("alice.cert"), certificate()).unwrap();
    replica.definition.read_certificates();
    assert_eq!(replica.endpoint(), configured);
}

#[test]
fn only_the_budget_admin_replaces_the_certificate_of_a_node_that_the_configuration_lets_pay() {
    let (dir, old, new) = (tempfile::tempdir().unwrap(), certificate(), certificate());
    let replica = Replica::new(with_alice(dir.path(), &old, true, false));
    replica.join(request("file:1", &old, false, false)).unwrap();
    assert_eq!(replica.join(request("file:1", &new, false, false)), Err(NeedsBudgetAdmin));
    replica.join(request("file:1", &new, true, true)).unwrap();
    assert_eq!(replica.endpoint().tls_cert, CertificateSource::Log(new));
    assert_eq!(
        replica.effective().paying[&NODE],
        PayingMacaroon { path: PathBuf::from("paying"), is_on: true }
    );
    let without = Definition::new(with_alice(dir.path(), &old, false, false), key(1));
    assert!(!replica.read(|_, state| without.at(state)).may_pay(&NODE), "the right ends with the block");
}

#[test]
fn an_initial_join_file_is_applied_once_and_then_yields_to_the_raft_log() {
    let (dir, tls_cert) = (tempfile::tempdir().unwrap(), certificate());
    let replica = Replica::new(with_alice(dir.path(), &tls_cert, true, true));
    let pending = || replica.read(|own, state| own.initial_commands(state, 1));
    assert!(replica.effective().may_pay(&NODE), "the node counts as configured until then");
    pending().into_iter().for_each(|command| replica.run(command));
    assert_eq!(replica.endpoint().tls_cert, CertificateSource::Log(tls_cert));
    let macaroons = replica.effective().macaroons();
    assert_eq!(macaroons.len(), 2);
    assert!(macaroons.iter().all(|(_, path)| reference::is_stored(path) && !reference::needs_join(path)));
    replica.set_sending(false);
    replica.join(request("moved:1", "B", false, true)).unwrap();
    assert!(pending().is_empty());
    assert_eq!((replica.endpoint().address.as_str(), replica.effective().may_pay(&NODE)), ("moved:1", false));
}

#[tokio::test(start_paused = true)]
async fn an_initial_join_file_is_applied_only_once_the_replica_has_the_credential_key() {
    let dir = tempfile::tempdir().unwrap();
    let seed = Arc::new(ClusterKeys::derive(&ClusterSeed::from_bytes([1; 32])));
    let (file, path) = (KeyFile::after(None, &mut rand::rng()), dir.path().join(KEY_FILE));
    let keyring = Keyring::open(Arc::clone(&seed), vec![path.clone()]);
    let local = with_alice(dir.path(), &certificate(), true, true);
    let definition = Definition::with_keyring(local, Arc::clone(&keyring));
    let log = Arc::new(LocalConsensus::new(1, 1_000));
    log.commit(Command::raise_feature_level(), None);
    log.commit(DefinitionCommand::SetCredentialKey(file.phase()).into(), None);
    let apply = || Arc::clone(&definition).apply_initial(Arc::clone(&log) as _);
    assert!(tokio::time::timeout(std::time::Duration::from_secs(1), apply()).await.is_err());
    std::fs::write(&path, file.to_text(&seed).as_bytes()).unwrap();
    keyring.reload().unwrap();
    apply().await;
    assert!(log.state().read(|state| definition.at(state)).may_pay(&NODE));
}

#[tokio::test(start_paused = true)]
async fn the_node_of_an_initial_join_file_is_registered_below_level_13_and_keeps_later_fees() {
    let dir = tempfile::tempdir().unwrap();
    let definition = Definition::new(with_alice(dir.path(), &certificate(), false, true), key(1));
    let log = Arc::new(LocalConsensus::new(1, 1_000));
    let registered = || log.state().read(|state| state.cluster.front_node(&NODE).map(|front| front.policy));
    Arc::clone(&definition).register_initial(Arc::clone(&log) as _).await;
    assert_eq!(registered(), Some(POLICY));
    let policy = FrontNodePolicy { scid: 2, fee_ppm: 5, ..POLICY };
    log.commit(Command::PutFrontNode { node: NODE, alias: "alice".into(), policy }, None);
    definition.register_initial(Arc::clone(&log) as _).await;
    assert_eq!(registered(), Some(policy));
}

#[test]
fn applying_an_initial_join_file_needs_no_new_link_but_another_address_does() {
    let (dir, tls_cert) = (tempfile::tempdir().unwrap(), certificate());
    let replica = Replica::new(with_alice(dir.path(), &tls_cert, false, true));
    let configured = replica.effective().fronts[&NODE].clone();
    let keeps_link =
        || replica.definition.local().is_copy_of(&replica.effective().fronts[&NODE], &configured);
    replica.read(|own, state| own.initial_commands(state, 1)).into_iter().for_each(|one| replica.run(one));
    assert!(keeps_link());
    replica.join(request("moved:1", &tls_cert, false, false)).unwrap();
    assert!(!keeps_link());
}

#[test]
fn a_marker_without_signed_terms_does_not_select_the_macaroon_of_an_initial_join_file() {
    let dir = tempfile::tempdir().unwrap();
    let replica = Replica::new(with_alice(dir.path(), &certificate(), false, true));
    replica.read(|own, state| own.initial_commands(state, 1)).into_iter().for_each(|one| replica.run(one));
    let JoinRequest { node, alias, policy, access, .. } = request("other:1", "B", false, false);
    replica.run(Command::PutFrontNodeAccess { node, alias, policy, access });
    assert!(reference::needs_join(&replica.effective().fronts[&NODE].macaroon));
}

#[test]
fn an_initial_join_file_reaches_its_own_endpoints_although_a_retired_key_signed_the_terms() {
    let (dir, tls_cert) = (tempfile::tempdir().unwrap(), certificate());
    let local = with_alice(dir.path(), &tls_cert, true, true);
    let (replica, rotated) = (Replica::new(local.clone()), Definition::new(local, key(2)));
    replica.read(|own, state| own.initial_commands(state, 1)).into_iter().for_each(|one| replica.run(one));
    let effective = replica.read(|_, state| rotated.refresh(state));
    assert_eq!(effective.fronts, replica.effective().fronts);
    assert!(!reference::needs_join(&effective.fronts[&NODE].macaroon) && effective.paying.is_empty());
}

fn by_path(address: &str, tls_cert: &str, is_budget_admin: bool) -> JoinRequest {
    let mut request = request(address, tls_cert, false, is_budget_admin);
    request.access.macaroon = "/lnd/admin.macaroon".into();
    request
}

/// Returns a replica whose node was added by its path before an upgrade from version 0.8.0.
fn upgraded() -> Replica {
    let log = LocalConsensus::new(1, 1_000);
    let local = LocalDefinition { vetting: Vetting::ExceptOldPaths, ..LocalDefinition::default() };
    let replica = Replica { log, definition: Definition::new(local, key(1)) };
    replica.log.commit(Command::raise_feature_level_to(12), None);
    replica.run(replica.read(|own, state| own.add_by_path(state, by_path("a:1", "A", true))));
    replica.log.commit(Command::raise_feature_level(), None);
    replica
}

#[test]
fn a_macaroon_path_is_checked_from_an_administrators_new_address_until_the_budget_admin_names_it() {
    let replica = upgraded();
    for (request, is_checked) in [
        (by_path("a:1", "B", false), false),
        (by_path("b:1", "B", false), true),
        (by_path("b:1", "B", false), true),
        (by_path("c:1", "B", true), false),
        (by_path("c:1", "C", false), false),
        (by_path("a:1", "A", false), true),
    ] {
        replica.run(replica.read(|own, state| own.add_by_path(state, request)));
        let effective = replica.effective();
        assert_eq!(reference::added_file(&effective.fronts[&NODE].macaroon).is_some(), is_checked);
        assert!(effective.rejected.is_empty());
    }
}

/// Returns whether a restore of the replica's state checks the node's macaroon file, and whether the new cluster does.
fn checks_after_restore(replica: &Replica) -> [bool; 2] {
    let mut state = replica.read(|_, state| state.clone());
    let local = LocalDefinition { vetting: Vetting::ExceptSigned, ..LocalDefinition::default() };
    let of_restore = Definition::new(local, key(1)).refresh(&state);
    state.begin_lineage(Takeover { signed_nodes: of_restore.signed_nodes.clone(), ..Takeover::default() });
    state.begin_anew();
    assert!(replica.definition.initial_commands(&state, 1).is_empty(), "the new cluster must sign nothing");
    [of_restore, replica.definition.refresh(&state)]
        .map(|effective| reference::added_file(&effective.fronts[&NODE].macaroon).is_some())
}

#[test]
fn a_macaroon_path_of_an_older_version_stays_in_use_after_an_upgrade_and_a_restore() {
    let replica = upgraded();
    replica.read(|own, state| own.initial_commands(state, 1)).into_iter().for_each(|one| replica.run(one));
    assert_eq!(replica.effective().fronts[&NODE].macaroon, Path::new("/lnd/admin.macaroon"));
    assert_eq!(checks_after_restore(&replica), [false; 2]);
    replica.run(replica.read(|own, state| own.add_by_path(state, by_path("a:1", "B", false))));
    assert_eq!(checks_after_restore(&replica), [false; 2], "a new certificate keeps the path signed");
}

#[test]
fn a_restore_checks_a_macaroon_path_whose_terms_are_missing_forged_or_for_another_address() {
    assert_eq!(checks_after_restore(&upgraded()), [true; 2]);
    let forger = Definition::new(LocalDefinition::default(), key(2));
    let replica = upgraded();
    replica.run(replica.read(|_, state| forger.add_by_path(state, by_path("b:1", "B", true))));
    assert_eq!(checks_after_restore(&replica), [true; 2]);
    let genuine = replica.read(|own, state| own.sign(state, by_path("a:1", "A", true), None, false));
    let moved = Join { access: by_path("b:1", "B", true).access, ..genuine };
    replica.run(DefinitionCommand::Join(Box::new(moved)));
    assert_eq!(checks_after_restore(&replica), [true; 2]);
}

#[test]
fn configured_values_take_precedence_and_only_they_change_the_fingerprints() {
    let replica = Replica::new(LocalDefinition::default());
    replica.run(DefinitionCommand::SetDomain("log.example".into()));
    replica.run(DefinitionCommand::SetZone { seat: 1, zone: "a".into(), is_initial: false });
    replica.run(replica.read(|own, state| own.set_webhook_networks(state, &["::1".parse().unwrap()])));
    let differing = |local| {
        let other = Definition::new(local, key(1));
        let (own, other) = replica.read(|own, state| (own.fingerprints(state), other.fingerprints(state)));
        assert_eq!(own.log, other.log);
        let keys = own.values.into_iter().filter(|(key, value)| other.values[key] != *value);
        keys.map(|(key, _)| key).collect::<Vec<_>>()
    };
    let local = |zone: &str, domain: &str, networks| LocalDefinition {
        zones: BTreeMap::from([(1, zone.to_owned())]),
        domain: Some(domain.into()),
        webhook_networks: Some(networks),
        ..LocalDefinition::default()
    };
    assert!(differing(local("a", "log.example", vec!["::1".parse().unwrap()])).is_empty());
    assert_eq!(
        differing(local("b", "file.example", Vec::new())),
        ["cluster.zones", "lnurl.domain", "webhooks.allow"]
    );
}

#[test]
fn zones_that_only_a_new_replica_lists_are_no_difference_but_another_zone_for_a_replica_is() {
    let with_zones = |zones: &[&str]| LocalDefinition {
        zones: (1..).zip(zones.iter().map(|zone| (*zone).to_owned())).collect(),
        ..LocalDefinition::default()
    };
    let new = Replica::new(with_zones(&["a", "b", "c", "d", "e"]));
    new.read(|own, state| own.initial_commands(state, 4)).into_iter().for_each(|one| new.run(one));
    assert!(new.read(|own, state| own.initial_commands(state, 4)).is_empty());
    let too_long = Replica::new(with_zones(&["z".repeat(256).as_str()]));
    assert!(too_long.read(|own, state| own.initial_commands(state, 1)).is_empty());
    for (zones, is_equal) in [(["a", "b", "c"], true), (["a", "b", "x"], false)] {
        let old = Definition::new(with_zones(&zones), key(1));
        assert_eq!(new.read(|own, state| own.fingerprints(state) == old.fingerprints(state)), is_equal);
    }
}

#[test]
fn the_fingerprint_of_a_front_node_has_its_certificate_and_right_to_pay_but_not_its_address() {
    let (dir, tls_cert) = (tempfile::tempdir().unwrap(), certificate());
    let replica = Replica::new(LocalDefinition::default());
    replica.join(request("tunnel:1", &tls_cert, false, false)).unwrap();
    let own = replica.read(Definition::fingerprints).values;
    for (tls_cert, is_paying, expected) in [
        (tls_cert.clone(), false, vec![]),
        (certificate(), true, vec!["front_nodes.alice.sending", "front_nodes.alice.tls_cert"]),
    ] {
        let other = Definition::new(with_alice(dir.path(), &tls_cert, is_paying, false), key(1));
        let other = replica.read(|_, state| other.fingerprints(state)).values;
        let keys: Vec<&str> = own.keys().filter(|key| own[*key] != other[*key]).map(String::as_str).collect();
        assert_eq!(keys, expected);
    }
}
