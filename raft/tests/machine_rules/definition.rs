//! The part of the cluster's definition that is in the Raft log.

use super::*;
use mux_raft::machine::cluster::definition::{
    DefinitionCommand, DefinitionRecords, Join, JoinTerms, NETWORKS_MAX, PayingTerms, Signed,
};

const POLICY: FrontNodePolicy = FrontNodePolicy { scid: 900, fee_base_msat: 1, fee_ppm: 2, cltv_delta: 80 };

fn access(address: &str) -> FrontNodeAccess {
    let endpoints = vec![FrontNodeEndpoint { address: address.into(), tls_cert: "PEM".into() }];
    FrontNodeAccess { endpoints, macaroon: "joined:1".into(), zone: String::new() }
}

fn terms(mac: u8, is_on: Option<bool>) -> Signed<JoinTerms> {
    let paying = is_on.map(|is_on| PayingTerms { macaroon: Some("joined:2".into()), is_on });
    Signed { value: JoinTerms { paying, ..JoinTerms::default() }, mac: [mac; 32] }
}

fn join(address: &str, terms: Signed<JoinTerms>, replaces: Option<u8>) -> Join {
    Join {
        node: node(9),
        alias: "carol".into(),
        policy: POLICY,
        access: access(address),
        terms,
        replaces: replaces.map(|mac| [mac; 32]),
        file: None,
        is_initial: false,
    }
}

fn run(world: &mut MachineHarness, join: Join) -> Reply {
    world.run(DefinitionCommand::Join(Box::new(join)).into())
}

fn add(address: &str) -> Command {
    Command::PutFrontNodeAccess {
        node: node(9),
        alias: "carol".into(),
        policy: POLICY,
        access: access(address),
    }
}

fn remove() -> Command {
    Command::RemoveFrontNode { node: node(9), force: false }
}

fn address(world: &MachineHarness) -> Option<&str> {
    world.state.cluster.front_node_access(&node(9)).map(|access| access.endpoints[0].address.as_str())
}

fn is_invalid(reply: &Reply) -> bool {
    matches!(reply, Reply::Rejected(Rejection::Invalid(_)))
}

#[test]
fn the_definition_needs_level_13_and_is_kept_in_snapshots() {
    let mut world = raised(1);
    let networks = Signed { value: vec!["10.0.0.0/8".into()], mac: [1; 32] };
    for command in [
        DefinitionCommand::SetDomain("pay.example".into()),
        DefinitionCommand::SetZone { seat: 1, zone: "a".into(), is_initial: false },
        DefinitionCommand::SetWebhookNetworks { networks, replaces: None },
        DefinitionCommand::Join(Box::new(join("a:1", terms(1, Some(true)), None))),
    ] {
        let (command, before) = (Command::from(command), world.state.cluster.definition().revision);
        assert_eq!(command.level(), level::SINCE.definition);
        assert_eq!(world.run(command), Reply::Done);
        assert!(world.state.cluster.definition().revision > before);
    }
    let decoded = State::decode_snapshot(&world.state.for_snapshot().encode_snapshot()).unwrap();
    assert_eq!(decoded.cluster.definition(), world.state.cluster.definition());
}

#[test]
fn an_initial_zone_does_not_replace_one_that_was_set_or_cleared() {
    let mut world = raised(1);
    for (seat, zone, is_initial) in [(1, "a", true), (1, "b", true), (2, "", false), (2, "c", true)] {
        let command = DefinitionCommand::SetZone { seat, zone: zone.into(), is_initial };
        assert_eq!(world.run(command.into()), Reply::Done);
    }
    assert!(world.state.cluster.definition().zones.values().eq(["a", ""]));
    restore(&mut world);
    assert!(
        world.state.cluster.definition().zones.is_empty(),
        "the replicas of a restored cluster bring their own"
    );
}

#[test]
fn an_initial_join_file_is_applied_once_and_never_to_a_removed_node() {
    let mut world = raised(1);
    let initial = |file: &str, replaces| Join {
        file: Some(file.into()),
        is_initial: true,
        ..join(file, terms(1, None), replaces)
    };
    assert_eq!(run(&mut world, initial("first", None)), Reply::Done);
    assert_eq!(run(&mut world, join("later", terms(2, None), Some(1))), Reply::Done);
    assert_eq!(run(&mut world, initial("first", Some(2))), Reply::Done);
    assert_eq!(address(&world), Some("later"));
    world.run(remove());
    assert_eq!(run(&mut world, initial("second", None)), Reply::Done);
    assert_eq!(address(&world), None);
    assert!(world.state.cluster.definition().applied_files.iter().eq(["first", "second"]));
}

#[test]
fn a_join_that_was_prepared_before_sending_was_turned_off_is_rejected() {
    let mut world = raised(1);
    run(&mut world, join("a:1", terms(1, Some(true)), None));
    let off = DefinitionCommand::SetTerms { node: node(9), terms: terms(2, Some(false)), replaces: [1; 32] };
    assert!(Command::from(off.clone()).is_revocation());
    assert_eq!(world.run(off.clone().into()), Reply::Done);
    assert!(is_invalid(&run(&mut world, join("b:1", terms(3, Some(true)), Some(1)))));
    assert!(is_invalid(&world.run(off.into())));
    assert_eq!(
        (address(&world), world.state.cluster.definition().mac_of(&node(9))),
        (Some("a:1"), Some([2; 32]))
    );
}

#[test]
fn a_paying_node_cannot_be_redirected_by_adding_it_even_after_its_removal() {
    let mut world = raised(1);
    run(&mut world, join("a:1", terms(1, Some(true)), None));
    assert!(is_invalid(&world.run(add("b:1"))));
    assert_eq!(world.run(remove()), Reply::Done);
    assert!(is_invalid(&world.run(add("b:1"))));
    let off = DefinitionCommand::SetTerms { node: node(9), terms: terms(2, Some(false)), replaces: [1; 32] };
    assert_eq!(world.run(off.into()), Reply::Done);
    assert!(world.state.cluster.definition().joins.is_empty());
    assert_eq!(world.run(add("b:1")), Reply::Done);
}

#[test]
fn removing_and_adding_a_configured_paying_node_does_not_bring_back_its_former_certificate() {
    let mut world = raised(1);
    let mut replaced = terms(1, Some(false));
    replaced.value.replaced_certificates = Some("former".into());
    run(&mut world, join("a:1", replaced, None));
    assert_eq!(world.run(remove()), Reply::Done);
    assert!(is_invalid(&world.run(add("a:1"))));
}

#[test]
fn adding_or_removing_a_node_that_cannot_pay_ends_its_terms() {
    for command in [add("b:1"), remove()] {
        let mut world = raised(1);
        run(&mut world, join("a:1", terms(1, None), None));
        let before = world.state.cluster.definition().revision;
        assert_eq!(world.run(command), Reply::Done);
        assert!(
            world.state.cluster.definition().joins.is_empty()
                && world.state.cluster.definition().revision > before
        );
    }
}

#[test]
fn a_rejected_definition_command_changes_nothing() {
    let mut world = raised(1);
    let networks = |count| Signed { value: vec!["::1/128".to_owned(); count], mac: [1; 32] };
    let no_endpoint = Join { access: FrontNodeAccess::default(), ..join("", terms(1, None), None) };
    for command in [
        DefinitionCommand::SetDomain("x".repeat(256)),
        DefinitionCommand::SetWebhookNetworks { networks: networks(NETWORKS_MAX + 1), replaces: None },
        DefinitionCommand::SetWebhookNetworks { networks: networks(1), replaces: Some([2; 32]) },
        DefinitionCommand::SetTerms { node: node(9), terms: terms(1, None), replaces: [1; 32] },
        DefinitionCommand::Join(Box::new(no_endpoint)),
    ] {
        assert!(matches!(world.run(command.into()), Reply::Rejected(_)));
    }
    assert_eq!(world.state.cluster.definition(), State::default().cluster.definition());
}

/// The proxies store these digests, so the expected values must never change. They are the SHA-256 of the tagged fields.
#[test]
fn the_digest_of_the_records_is_fixed_and_ignores_fields_that_are_not_set() {
    let mut records = DefinitionRecords { revision: 300, ..DefinitionRecords::default() };
    // The bytes are 01 02 02 ac 02: one field, its tag, its length and its value.
    assert_eq!(
        hex::encode(records.digest()),
        "037c6f932854f373d250c1e2d5b06cd42fd4b1b8827cdc7cdc7fcadb921b4960"
    );

    let paying = Some(PayingTerms { macaroon: Some("m".into()), is_on: true });
    let value = JoinTerms { access: "a".into(), replaced_certificates: Some("c".into()), paying };
    records.domain = "pay.example".into();
    records.zones.insert(1, "z".into());
    records.webhook_networks = Some(Signed { value: vec!["10.0.0.0/8".into()], mac: [1; 32] });
    records.joins.insert(NodePubkey([2; 33]), Signed { value, mac: [3; 32] });
    records.applied_files.insert("f".into());
    records.checked_paths.insert(NodePubkey([4; 33]));
    assert_eq!(
        hex::encode(records.digest()),
        "3ce4ee310f6ff55174c5dad450a511b8da926abb2ddfa2452c258ba7bd3daa0e"
    );
}

#[test]
fn a_node_that_left_the_configuration_is_disabled_until_it_returns_and_a_late_command_changes_nothing() {
    let mut world = raised(1);
    let set_left =
        |number, has_left| Command::from(DefinitionCommand::SetLeft { node: node(number), has_left });
    assert_eq!(set_left(1, true).level(), 14);
    for (has_left, mode) in [(true, FrontNodeMode::Disabled), (false, FrontNodeMode::Active)] {
        assert_eq!(world.run(set_left(1, has_left)), Reply::Done);
        assert_eq!(world.state.cluster.front_node_mode(&node(1)), mode);
    }
    world.run(Command::SetFrontNodeDisabled { node: node(1), disabled: true });
    world.run(set_left(1, false));
    assert_eq!(world.state.cluster.front_node_mode(&node(1)), FrontNodeMode::Disabled);

    world.run(add("joined:10009"));
    world.run(set_left(9, true));
    assert_eq!(world.state.cluster.front_node_mode(&node(9)), FrontNodeMode::Active);
    world.run(set_left(1, true));
    world.run(Command::RemoveFrontNode { node: node(1), force: false });
    assert!(world.state.cluster.definition().left_nodes.is_empty());
}
