//! `muxcli ledger statement`.

use super::Selection;
use crate::muxcli::connect::{Client, GrpcClient};
use crate::muxcli::failover::CallEffect;
use crate::muxcli::failure::Failure;
use crate::muxcli::output::{note, print, render, table, warn};
use mux_proto::mux::v1::statement_service_client::StatementServiceClient;
use mux_proto::mux::v1::{GetStatementRequest, Statement, StatementLine};
use serde_json::{Value, json};
use tonic::transport::Channel;

/// The names of a line's [`amounts`].
const NAMES: [&str; 7] = [
    "opening_msat",
    "received_msat",
    "hint_fee_msat",
    "sent_msat",
    "routing_fee_msat",
    "closing_msat",
    "lost_msat",
];

type StatementApi = StatementServiceClient<Channel>;

impl GrpcClient for StatementApi {
    const NEW: fn(Channel) -> Self = Self::new;
}

pub(super) async fn run(
    client: &mut Client,
    selection: &Selection,
    as_json: bool,
) -> Result<String, Failure> {
    let (from_ms, to_ms, application) = selection.fields();
    let request = GetStatementRequest { from_ms, to_ms, application };
    let statement = client.call(CallEffect::Reads, request, StatementApi::get_statement).await?;
    warn(&statement.notes);
    if selection.to.is_some() && !statement.closed {
        note("warning: the period has not ended, so its totals can still change");
    }
    let output = render(as_json, &to_json(&statement), &to_text(&statement));
    if statement.gaps.is_empty() {
        return Ok(output);
    }
    print(&output)?;
    Err(Failure::Refused(format!("the statement may be incomplete: {}", statement.gaps.join("; "))))
}

fn amounts(line: &StatementLine) -> [Value; NAMES.len()] {
    [
        line.opening_msat.into(),
        line.received_msat.into(),
        line.hint_fee_msat.into(),
        line.sent_msat.into(),
        line.routing_fee_msat.into(),
        line.closing_msat.into(),
        line.lost_msat.into(),
    ]
}

fn to_text(statement: &Statement) -> String {
    let row = |group: &str, name: &str, line: &StatementLine| -> Vec<String> {
        let name = if name.is_empty() { "-" } else { name };
        [group.to_owned(), name.to_owned()]
            .into_iter()
            .chain(amounts(line).map(|msat| msat.to_string()))
            .collect()
    };
    let names = NAMES.map(str::to_uppercase);
    let header: Vec<_> = ["TOTAL", "NAME"].into_iter().chain(names.iter().map(String::as_str)).collect();
    let applications = statement.applications.iter().map(|line| row("application", &line.application, line));
    let front_nodes = statement.front_nodes.iter().map(|line| row("front-node", &line.front_node, line));
    table(
        &header,
        applications.chain(front_nodes).chain(statement.total.iter().map(|line| row("all", "", line))),
    )
}

fn to_json(statement: &Statement) -> Value {
    let with_amounts = |line: &StatementLine, mut object: Value| {
        for (name, msat) in NAMES.into_iter().zip(amounts(line)) {
            object[name] = msat;
        }
        object
    };
    let application = |line: &StatementLine| with_amounts(line, json!({ "application": line.application }));
    let front_node = |line: &StatementLine| {
        with_amounts(line, json!({ "front_node": line.front_node, "front_node_key": line.front_node_key }))
    };
    json!({
        "applications": statement.applications.iter().map(application).collect::<Vec<_>>(),
        "front_nodes": statement.front_nodes.iter().map(front_node).collect::<Vec<_>>(),
        "total": statement.total.as_ref().map(|line| with_amounts(line, json!({}))),
        "closed": statement.closed,
        "gaps": statement.gaps,
        "notes": statement.notes,
    })
}
