//! Tests of a stalled chain backend (rpcserver.go, chainntnfs/btcdnotify/btcd.go).

use super::*;
use crate::lndsim::core::BlockingQuery;

fn stop(fixture: &mut Fixture, stop: bool, amid_block: bool) {
    fixture.command(Command::StopChainBackend(ctl::StopChainBackendRequest { stop, amid_block }));
}

#[test]
fn a_stalled_backend_blocks_best_block_queries_but_not_htlcs() {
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
fn block_subscriptions_hang_while_the_notifier_waits_for_the_backend() {
    let mut fixture = Fixture::new();
    stop(&mut fixture, true, false);
    assert!(fixture.core.answers(BlockingQuery::Blocks) && !fixture.core.answers(BlockingQuery::BlocksSince));
    fixture.apply(Input::MissedBlocksRequested).unwrap();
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
fn a_failed_health_check_restarts_lnd_which_then_waits_for_the_backend() {
    let (mut fixture, _) = Fixture::connected();
    stop(&mut fixture, true, false);
    fixture.advance(389_999);
    assert_eq!(fixture.core.power(), Power::ServerActive);
    fixture.advance(1);
    assert_eq!((fixture.stream_error(), fixture.core.power()), ("switch shutting down", Power::RpcActive));
    stop(&mut fixture, false, false);
    assert_eq!(fixture.core.power(), Power::ServerActive);
}
