//! The limits on size, age and the number of gaps, and their configuration.

use super::damage::SMALL;
use super::*;
use crate::ProxyConfig;

#[tokio::test(start_paused = true)]
async fn a_backup_is_requested_before_the_size_limit_removes_records() {
    let (proxy, disk) = TestJournal::in_use(SMALL).await;
    for time_ms in 1..=50 {
        proxy.settle(Some(record(time_ms))).await;
        let status = proxy.status().await;
        assert_eq!(
            (status.needs_backup, !gaps_of(&status).is_empty()),
            (time_ms > 15, time_ms > 31),
            "{time_ms}"
        );
        assert!(status.size_bytes <= SMALL.bytes);
    }
    assert_eq!(
        (proxy.read(0).await, proxy.gaps().await),
        (Vec::from_iter(21..=50), vec![(Kind::Pruned, 20)])
    );
    assert!(disk.read(&segment::file_name(9)).unwrap().is_empty());
    for backup_time_ms in [45, 5] {
        let status =
            proxy.journal.update(UpdateJournalRequest { backup_time_ms, ..Default::default() }).await;
        assert!(!status.unwrap().needs_backup);
    }
    let status = proxy.after_power_cut(&disk).await.status().await;
    assert_eq!((status.backup_time_ms, gaps_of(&status)[0]), (45, (Kind::Pruned, 20)));
}

#[tokio::test(start_paused = true)]
async fn on_a_nearly_full_volume_only_the_raft_log_copy_removes_records() {
    for (limits, gives_way) in [(SMALL, false), (SMALL.for_log(SMALL.bytes), true)] {
        let (proxy, disk) = TestJournal::in_use(limits).await;
        let total = disk.list().unwrap().values().sum::<u64>() + SMALL.bytes / 2;
        disk.0.lock().volume_bytes = Some((total, 0));
        for time_ms in 1..=15 {
            proxy.settle(Some(record(time_ms))).await;
        }
        let (status, kept) = (proxy.status().await, proxy.read(0).await);
        assert_eq!((kept.len() < 15, status.needs_backup), (gives_way, gives_way), "{kept:?}");
    }
}

#[tokio::test(start_paused = true)]
async fn the_newest_record_stays_however_long_the_volume_is_nearly_full() {
    let (proxy, disk) = TestJournal::in_use(Limits::default().for_log(1 << 30)).await;
    disk.0.lock().volume_bytes = Some((100, 100));
    for time_ms in 1..=3 {
        assert_eq!(proxy.write(time_ms).await.write_error, "");
        for _ in 0..3 {
            disk.advance(Duration::from_hours(48));
            assert_eq!(proxy.read(0).await, [time_ms]);
        }
    }
}

#[tokio::test(start_paused = true)]
async fn records_expire_only_after_a_backup_and_while_a_replica_is_attached() {
    let (proxy, disk) = TestJournal::in_use(SMALL).await;
    for time_ms in [10, 20, 30] {
        proxy.write(time_ms).await;
        disk.advance(Duration::from_millis(2 * SMALL.age_ms));
    }
    assert_eq!((proxy.read(0).await, proxy.status().await.needs_backup), (vec![10, 20, 30], false));
    proxy.journal.set_attached_replicas(0);
    proxy.journal.update(UpdateJournalRequest { backup_time_ms: 15, ..Default::default() }).await.unwrap();
    assert_eq!(proxy.read(0).await, [10, 20, 30]);
    proxy.journal.set_attached_replicas(1);
    assert_eq!((proxy.read(0).await, proxy.gaps().await), (vec![20, 30], vec![(Kind::Pruned, 10)]));
    let status = proxy.after_power_cut(&disk).await.status().await;
    assert!(!status.needs_backup && status.cursor == "30");
}

#[tokio::test(start_paused = true)]
async fn a_base_covers_a_hole_unless_the_operator_has_an_older_backup() {
    let (proxy, disk) = TestJournal::in_use(SMALL.for_log(SMALL.bytes)).await;
    let needs = async |proxy: &TestJournal| {
        let status = proxy.status().await;
        (status.needs_base, status.needs_backup)
    };
    assert_eq!(needs(&proxy).await, (true, false));
    proxy.journal.change(|queue| queue.add_skipped(20));
    assert_eq!(needs(&proxy).await, (true, true));
    proxy.journal.change(|queue| queue.set_base(21));
    assert_eq!(needs(&proxy).await, (false, false));
    proxy.crash().await;
    let proxy = TestJournal::start(disk, SMALL.for_log(SMALL.bytes));
    assert_eq!(needs(&proxy).await, (false, false));
    proxy.journal.update(UpdateJournalRequest { backup_time_ms: 15, ..Default::default() }).await.unwrap();
    assert_eq!(needs(&proxy).await, (false, true));
}

#[tokio::test(start_paused = true)]
async fn old_gaps_are_merged_into_a_wider_one() {
    let (proxy, disk) = TestJournal::in_use(Limits::default()).await;
    for time_ms in 10..30 {
        disk.0.lock().now_ms = time_ms;
        proxy.settle(None).await;
        proxy.close_gaps(time_ms).await;
    }
    assert_eq!(proxy.gaps().await, Vec::from_iter((22..30).map(|time_ms| (Kind::NoReceipt, time_ms))));
    let oldest = proxy.status().await.gaps[1];
    assert_eq!((oldest.from_ms, oldest.to_ms), (10, 22));
}

#[test]
fn the_journal_is_on_by_default_with_a_cluster() {
    let dir = tempfile::tempdir().unwrap();
    let load = |more: &str| {
        let file = dir.path().join("proxy.toml");
        std::fs::write(&file, format!("cln.socket = 'mux.sock'\nfirewall.state_dir = 'state'\n{more}"))
            .unwrap();
        ProxyConfig::load(&file, &[]).map(|(config, _)| config.lnd.journal).map_err(|error| error.to_string())
    };
    assert_eq!(load(""), Ok(None));
    assert!(load("journal.enabled = true").unwrap_err().contains("add [cluster]"));

    let load = |keys: &str| load(&format!("cluster.listen = '127.0.0.1:0'\n[journal]\n{keys}"));
    let config = |name, limits: Limits| {
        Ok(Some(JournalConfig { dir: dir.path().join(name), limits, log_limits: limits.for_log(1 << 30) }))
    };
    assert_eq!(load(""), config("state/journal", Limits::default()));
    assert_eq!(load("enabled = false"), Ok(None));
    let limits = Limits { age_ms: 7_200_000, bytes: 5 << 20, is_log: false };
    assert_eq!(load("dir = 'own'\nmax_age_secs = '2h'\nmax_size_mib = 5"), config("own", limits));
    for (key, value) in [
        ("dir", "'~/a'"),
        ("dir", "''"),
        ("max_age_secs", "0"),
        ("max_age_secs", "'soon'"),
        ("max_size_mib", "1073741824"),
    ] {
        assert!(
            load(&format!("{key} = {value}")).unwrap_err().contains(&format!("journal.{key}")),
            "{value}"
        );
    }
}
