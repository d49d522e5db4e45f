//! Tests of a stalled chain backend (rpcserver.go, chainntnfs/btcdnotify/btcd.go).

use super::*;
use crate::lndsim::core::BlockingQuery;

fn stop(fixture: &mut Fixture, stop: bool, amid_block: bool) {
    fixture.command(Command::StopChainBackend(ctl::StopChainBackendRequest { stop, amid_block }));
}

#[test]
fn htlcs_go_on_while_questions_for_the_best_block_wait() {
    let (mut fixture, stream) = Fixture::connected();
    stop(&mut fixture, true, false);
    assert!(!fixture.core.answers(BlockingQuery::BestBlock));
    let key = fixture.add(1);
    fixture.settle(stream, key, 1);
    assert_eq!(fixture.resolution(key), Some((true, true)));
    fixture.mine(3);
    assert!(!fixture.others.iter().any(|output| matches!(output, Output::Block(_))));
    stop(&mut fixture, false, false);
    assert!(fixture.core.answers(BlockingQuery::BestBlock));
    let blocks = fixture.others.iter().filter(|output| matches!(output, Output::Block(_)));
    assert_eq!((blocks.count(), fixture.core.get_info().block_height), (3, HEIGHT + 3));
}

#[test]
fn whoever_asks_for_blocks_waits_if_lnd_itself_does() {
    let mut fixture = Fixture::new();
    stop(&mut fixture, true, false);
    assert!(fixture.core.answers(BlockingQuery::Blocks) && !fixture.core.answers(BlockingQuery::BlocksSince));
    fixture.apply(Input::BlocksAsked).unwrap();
    assert!(
        !fixture.core.answers(BlockingQuery::Blocks),
        "a subscription with a starting block should stall later ones"
    );
    stop(&mut fixture, false, false);
    assert!(fixture.core.answers(BlockingQuery::Blocks));
    stop(&mut fixture, true, true);
    assert!(!fixture.core.answers(BlockingQuery::Blocks));
}

#[test]
fn lnd_loses_patience_and_waits_for_the_backend_at_its_start() {
    let (mut fixture, _) = Fixture::connected();
    stop(&mut fixture, true, false);
    fixture.advance(389_999);
    assert_eq!(fixture.core.power(), Power::ServerActive);
    fixture.advance(1);
    assert_eq!((fixture.stream_error(), fixture.core.power()), ("switch shutting down", Power::RpcActive));
    stop(&mut fixture, false, false);
    assert_eq!(fixture.core.power(), Power::ServerActive);
}
