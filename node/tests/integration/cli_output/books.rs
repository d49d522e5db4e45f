//! Tests `muxcli books check` and `muxcli restore accept --gaps` on a cluster without journals.

use super::server::Server;
use super::{assert_golden_text, assert_stderr, muxcli, text};

#[tokio::test]
async fn a_node_whose_journal_cannot_be_read_makes_the_check_incomplete() {
    let server = Server::start().await;
    for (name, arguments) in [
        ("books_check.txt", &["books", "check"][..]),
        ("books_check.json", &["books", "check", "--from", "2023-10", "--to", "2023-10", "--json"]),
    ] {
        let output = muxcli(&server, arguments).await;
        assert_eq!(output.status.code(), Some(3), "{}", text(&output.stderr));
        assert_golden_text(name, &text(&output.stdout));
    }
}

#[tokio::test]
async fn an_empty_period_and_gaps_that_do_not_exist_are_refused() {
    let server = Server::start().await;
    for (line, code, part) in [
        ("books check --from 2023-10 --to 2023-09", 1, "the period is empty"),
        ("books check --from 2099-01", 1, "the period is empty"),
        ("books check --from yesterday", 2, "with the year first"),
        ("restore accept --gaps", 1, "nothing to accept"),
    ] {
        let output = muxcli(&server, &line.split(' ').collect::<Vec<_>>()).await;
        assert_eq!(output.status.code(), Some(code), "{line}");
        assert_stderr(&output, part);
    }
}
