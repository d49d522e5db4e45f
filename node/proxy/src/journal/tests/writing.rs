//! When settles are released, and which gaps they leave.

use super::*;

#[tokio::test(start_paused = true)]
async fn settles_share_one_sync_and_survive_a_power_cut() {
    let (proxy, disk) = TestJournal::in_use(Limits::default()).await;
    let waited = futures::future::join_all((10..20).map(|time| proxy.settle(Some(record(time))))).await;
    assert_eq!(waited, [1; 10]);
    let proxy = proxy.after_power_cut(&disk).await;
    assert_eq!(proxy.read(0).await, Vec::from_iter(10..20));
    assert_eq!(proxy.read(18).await, [18, 19]);
    assert_eq!(proxy.gaps().await, [(Kind::Crashed, 0), (Kind::SlotNotHeld, 0)]);
    proxy.close_gaps(20).await;
    assert_eq!(proxy.gaps().await, []);
}

#[tokio::test(start_paused = true)]
async fn a_crash_leaves_no_cursor_beyond_a_hole_that_was_not_saved() {
    for is_saved in [true, false] {
        let (proxy, disk) = TestJournal::in_use(Limits::default()).await;
        disk.0.lock().refuses_replace = !is_saved;
        let request = mux_proto::mux::proxy::v1::AppendLogRequest {
            entries: Some(record(20)),
            cursor: "20".into(),
            skipped_until_ms: 20,
            ..Default::default()
        };
        log_copy::LogCopy::new(Arc::clone(&proxy.journal)).append(None, request, 0).await.unwrap();
        proxy.crash().await;
        disk.0.lock().refuses_replace = false;
        let status = proxy.after_power_cut(&disk).await.status().await;
        let has_hole = gaps_of(&status).contains(&(Kind::Skipped, 20));
        assert_eq!((status.cursor == "20", has_hole), (is_saved, is_saved), "{status:?}");
    }
}

#[tokio::test(start_paused = true)]
async fn a_crash_with_no_replica_attached_records_no_crash_gap() {
    let (proxy, disk) = TestJournal::in_use(Limits::default()).await;
    proxy.write(10).await;
    proxy.journal.set_attached_replicas(0);
    assert_eq!(proxy.status().await.attached_replicas, 0);
    let proxy = proxy.after_power_cut(&disk).await;
    assert_eq!((proxy.read(0).await, proxy.gaps().await), (vec![10], vec![(Kind::SlotNotHeld, 0)]));
}

#[tokio::test(start_paused = true)]
async fn proxy_downtime_is_recorded_as_a_gap_unless_it_is_as_short_as_a_restart() {
    const HOUR_MS: u64 = 3_600_000;
    let (mut proxy, disk) = TestJournal::in_use(Limits::default()).await;
    proxy.journal.set_attached_replicas(0);
    for (downtime_ms, is_gap) in [(1_000, false), (HOUR_MS, true)] {
        disk.0.lock().now_ms += HOUR_MS;
        proxy.status().await;
        let ended_ms = disk.now_ms();
        proxy.crash().await;
        disk.0.lock().now_ms += downtime_ms;
        proxy = proxy.after_power_cut(&disk).await;
        let gaps = proxy.status().await.gaps;
        let unused = gaps.iter().find(|gap| gap.kind() == Kind::Unused).map(|gap| (gap.from_ms, gap.to_ms));
        assert_eq!(unused, is_gap.then_some((ended_ms, ended_ms + downtime_ms)));
    }
    proxy.close_gaps(20).await;
    assert_eq!(proxy.gaps().await, []);
}

#[tokio::test(start_paused = true)]
async fn a_closed_journal_does_not_release_a_settle_to_the_node() {
    let (proxy, disk) = TestJournal::in_use(Limits::default()).await;
    proxy.journal.close().await;
    proxy.journal.settle(Some(record(10)), None, || panic!("the settle has no receipt"));
    assert_eq!(proxy.after_power_cut(&disk).await.gaps().await, [(Kind::Crashed, 0), (Kind::SlotNotHeld, 0)]);
}

#[tokio::test(start_paused = true)]
async fn only_the_first_settle_without_a_receipt_waits_for_its_gap_to_be_written() {
    let (proxy, disk) = TestJournal::in_use(Limits::default()).await;
    assert_eq!((proxy.settle(None).await, proxy.settle(None).await), (1, 0));
    proxy.close_gaps(10).await;
    assert_eq!(proxy.gaps().await, [(Kind::NoReceipt, 10)]);
    assert_eq!(proxy.settle(None).await, 1);
    assert_eq!(
        proxy.after_power_cut(&disk).await.gaps().await[..2],
        [(Kind::NoReceipt, 10), (Kind::NoReceipt, 0)]
    );
}

#[tokio::test(start_paused = true)]
async fn a_gap_stays_open_if_it_grew_or_its_cause_persists() {
    let (proxy, disk) = TestJournal::in_use(Limits::default()).await;
    proxy.journal.set_slot_held(false);
    proxy.settle(None).await;
    let revision = proxy.status().await.gap_revision;
    proxy.settle(None).await;
    proxy.close_gaps_of(revision, 10).await;
    assert_eq!(proxy.gaps().await, [(Kind::NoReceipt, 0), (Kind::SlotNotHeld, 0)]);

    let revision = proxy.status().await.gap_revision;
    let proxy = proxy.after_power_cut(&disk).await;
    proxy.close_gaps_of(revision, 10).await;
    assert_eq!(proxy.gaps().await, [(Kind::NoReceipt, 0), (Kind::Crashed, 0), (Kind::SlotNotHeld, 0)]);
}

#[tokio::test(start_paused = true)]
async fn a_full_disk_does_not_delay_settles_and_is_recorded_as_a_gap() {
    let (proxy, disk) = TestJournal::in_use(Limits::default()).await;
    disk.set_failing(true);
    assert_eq!((proxy.settle(Some(record(10))).await, proxy.settle(Some(record(11))).await), (1, 0));
    proxy.close_gaps(12).await;
    let status = proxy.write(12).await;
    assert!(!status.write_error.is_empty() && status.cursor.is_empty());
    assert_eq!(gaps_of(&status), [(Kind::WriteFailed, 0)]);
    let proxy = proxy.after_power_cut(&disk).await;
    proxy.close_gaps(13).await;
    assert_eq!(proxy.gaps().await, [(Kind::WriteFailed, 13)]);
}

#[tokio::test(start_paused = true)]
async fn a_hung_disk_delays_one_settle_and_the_journal_recovers() {
    let (proxy, disk) = TestJournal::in_use(Limits::default()).await;
    disk.0.lock().stall = Duration::from_secs(60);
    assert_eq!((proxy.settle(Some(record(10))).await, proxy.settle(Some(record(11))).await), (500, 0));
    assert!(proxy.status().await.write_error.contains("does not respond"));
    disk.0.lock().stall = Duration::ZERO;
    proxy.recovered().await;
    assert_eq!(proxy.settle(Some(record(12))).await, 1);
    let proxy = proxy.after_power_cut(&disk).await;
    assert_eq!((proxy.read(0).await, proxy.gaps().await[0]), (vec![10, 11, 12], (Kind::WriteFailed, 0)));
}

#[tokio::test(start_paused = true)]
async fn the_owner_repairs_the_gap_of_a_slow_sync_but_not_of_a_failed_one() {
    for (has_failed, left) in [(false, vec![]), (true, vec![(Kind::WriteFailed, 13)])] {
        let (proxy, disk) = TestJournal::in_use(Limits::default()).await;
        disk.set_sync_delay(Duration::from_millis(700));
        assert_eq!(proxy.settle(Some(record(10))).await, 500);
        disk.set_failing(has_failed);
        proxy.settle(Some(record(11))).await;
        tokio::time::sleep(Duration::from_secs(3)).await;
        disk.set_sync_delay(Duration::ZERO);
        disk.set_failing(false);
        proxy.recovered().await;
        proxy.close_gaps(13).await;
        assert_eq!(proxy.gaps().await, left);
    }
}

#[tokio::test(start_paused = true)]
async fn the_queue_of_a_hung_disk_is_bounded() {
    let (proxy, disk) = TestJournal::in_use(Limits::default()).await;
    disk.0.lock().stall = Duration::from_secs(60);
    let ciphertext = Bytes::from(vec![0; segment::RECORD_BYTES_MAX]);
    for time_ms in 0..30 {
        proxy.settle(Some(SealedRecord { time_ms, ciphertext: ciphertext.clone() })).await;
    }
    disk.0.lock().stall = Duration::ZERO;
    proxy.recovered().await;
    assert_eq!(proxy.read(0).await, Vec::from_iter(0..17));
}

#[tokio::test(start_paused = true)]
async fn the_cursor_does_not_pass_records_that_a_failed_sync_lost() {
    let (proxy, disk) = TestJournal::in_use(Limits::default()).await;
    assert_eq!(proxy.write(10).await.cursor, "10");
    disk.set_failing(true);
    sleep(Duration::from_secs(1)).await;
    disk.set_failing(false);
    proxy.recovered().await;
    assert_eq!(proxy.write(11).await.cursor, "");
    assert_eq!(proxy.write(10).await.cursor, "10");
}

#[tokio::test(start_paused = true)]
async fn a_decision_shares_the_sync_of_its_receipt_survives_a_power_cut_and_reaches_no_reader() {
    let (test, disk) = TestJournal::in_use(Limits::default()).await;
    let decision =
        Decision { chan_id: 1, htlc_id: 2, preimage: vec![3; 32].into(), expiry: 4, close_height: 5 };
    let (started, (sent, is_sent)) = (Instant::now(), oneshot::channel());
    test.journal
        .settle(Some(record(7)), Some(decision.clone()), move || sent.send(started.elapsed()).unwrap());
    assert_eq!(is_sent.await.unwrap().as_millis(), test.settle(Some(record(8))).await);
    let test = test.after_power_cut(&disk).await;
    assert_eq!(test.journal.read_decisions().await, std::slice::from_ref(&decision));
    let segment = test.journal.queue.lock().index().unwrap().current;
    assert_eq!(reader::read_segment(&disk, &segment, 0).unwrap(), (vec![vec![record(7), record(8)]], false));
    let stored = format!("4d55584a44454301080110021a20{}20042805", "03".repeat(32));
    assert_eq!(hex::encode(segment::record_of(&decision).ciphertext), stored);
}

#[tokio::test(start_paused = true)]
async fn a_missing_log_entry_is_a_gap_only_if_the_caller_goes_ahead_without_it() {
    let (this, _disk) = TestJournal::in_use(Limits::default()).await;
    let copy = LogCopy::new(Arc::clone(&this.journal));
    assert!(!copy.has_entry(None, 1).await);
    assert_eq!(this.gaps().await, []);
    assert!(!copy.await_entry(None, Some(1)).await.unwrap());
    assert_eq!(this.gaps().await.len(), 1);
}
