//! The child process that verifies that all acknowledged data is present.

use super::ledger::{Acknowledgements, hash_of, text_of};
use super::writer::{SNAPSHOTS, start, wait_for_leadership};
use mux_raft::consensus::Consensus as _;
use mux_raft::machine::model::InvoiceState;
use mux_raft::replica::Replica;
use std::io::BufRead as _;
use std::path::Path;
use std::process::ExitCode;
use std::time::{Duration, Instant};

const EVENT_PAGE_SIZE: usize = 1_000;

/// Timeout for the replica to verify its archive, which is small in this suite.
const CHECKED_WITHIN: Duration = Duration::from_secs(60);

const PRINTED_MAX: usize = 10;

/// Verifies the data directory and prints `good`, `refused …` or `bad …`.
pub(super) fn main(dir: &Path) -> ExitCode {
    let mut expected = Acknowledgements::default();
    for line in std::io::stdin().lock().lines().map_while(Result::ok) {
        match line.parse() {
            Ok(line) => expected.take(line),
            Err(error) => {
                println!("bad {error}");
                return ExitCode::FAILURE;
            }
        }
    }
    exit_on_panic();
    let Ok(runtime) = tokio::runtime::Builder::new_multi_thread().worker_threads(2).enable_all().build()
    else {
        return ExitCode::FAILURE;
    };
    runtime.block_on(async {
        let replica = match start(dir, SNAPSHOTS).await {
            Ok(replica) => replica,
            Err(error) => {
                println!("refused {error}");
                return ExitCode::FAILURE;
            }
        };
        let looked = tokio::select! {
            looked = verify_all(&replica, &expected) => looked,
            reason = replica.stopped() => Err(reason),
        };
        replica.shutdown().await;
        match looked.as_deref() {
            Err(reason) => {
                println!("refused {reason}");
                ExitCode::FAILURE
            }
            Ok([]) => {
                println!("good");
                ExitCode::SUCCESS
            }
            Ok(wrong) => {
                println!(
                    "bad {} discrepancies: {}",
                    wrong.len(),
                    wrong[..wrong.len().min(PRINTED_MAX)].join("; ")
                );
                ExitCode::FAILURE
            }
        }
    })
}

/// Exits on a panic in any thread, as `muxd` does. The panic counts as detected corruption (`refused`) only if it
/// identifies the corrupted file.
fn exit_on_panic() {
    std::panic::set_hook(Box::new(|info| {
        let place = info.location().map_or_else(String::new, ToString::to_string);
        let text = info.payload_as_str().unwrap_or("no message").replace('\n', " ");
        match mux_raft::replica::blame() {
            Some(blame) => println!("refused {blame}: panic at {place}: {text}"),
            None => {
                println!("bad the replica panicked without identifying the corrupted file: {place}: {text}")
            }
        }
        std::process::exit(1);
    }));
}

/// Runs [`verify`], then waits for the replica's own archive verification. Corruption that the replica finds counts as
/// detected.
async fn verify_all(replica: &Replica, expected: &Acknowledgements) -> Result<Vec<String>, String> {
    let mut wrong = verify(replica, expected).await?;
    let deadline = Instant::now() + CHECKED_WITHIN;
    while !replica.archive_is_checked() {
        if Instant::now() >= deadline {
            wrong.push("the replica did not finish verifying its archive".into());
            break;
        }
        tokio::time::sleep(Duration::from_millis(10)).await;
    }
    Ok(wrong)
}

/// Returns the differences between the replica's state and the acknowledgements.
///
/// # Errors
/// Fails if the replica detects corruption during a read. The replica then stops.
async fn verify(replica: &Replica, expected: &Acknowledgements) -> Result<Vec<String>, String> {
    let mut wrong = Vec::new();
    match wait_for_leadership(replica).await {
        Some(term) if term > expected.term => {}
        Some(term) => wrong.push(format!(
            "the replica is leader in term {term}, but had already led in term {}",
            expected.term
        )),
        None => return Ok(vec!["the replica did not become leader".to_owned()]),
    }
    // After the read barrier, all committed entries are applied.
    if let Err(error) = replica.read_barrier().await {
        return Ok(vec![format!("the read barrier failed: {error}")]);
    }
    for number in &expected.added {
        wrong.extend(invoice_mismatch(replica, *number, expected.canceled.contains(number))?);
    }
    wrong.extend(gap(replica)?);
    Ok(wrong)
}

fn invoice_mismatch(replica: &Replica, number: u64, canceled: bool) -> Result<Option<String>, String> {
    let found = replica.state().find_invoice(&hash_of(number)).map_err(|error| error.to_string())?;
    let Some(found) = found else { return Ok(Some(format!("invoice {number} is lost"))) };
    let (text, state) = (found.invoice.payment_request, found.invoice.state);
    Ok(if text != text_of(number) {
        Some(format!("invoice {number} has the wrong payment request"))
    } else if canceled && state != InvoiceState::Canceled {
        Some(format!("invoice {number} was canceled but is now {state:?}"))
    } else {
        None
    })
}

/// Checks that events are numbered from 1 without gaps, across the archive and memory.
fn gap(replica: &Replica) -> Result<Option<String>, String> {
    let mut last = 0;
    loop {
        let events = replica.state().list_events(last, EVENT_PAGE_SIZE).map_err(|error| error.to_string())?;
        if events.is_empty() {
            return Ok(None);
        }
        for event in events {
            if event.sequence != last + 1 {
                return Ok(Some(format!(
                    "gap in the event sequence: event {} follows event {last}",
                    event.sequence
                )));
            }
            last = event.sequence;
        }
    }
}
