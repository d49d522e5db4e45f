//! `muxcli decommission …`: checks that the cluster has finished its work, and exports its records.

use super::connect::{Client, GrpcClient, InvoiceApi, SendingApi};
use super::destination::Destination;
use super::export::fetch_page;
use super::failover::CallEffect;
use super::failure::Failure;
use super::output::{note, print, render};
use super::{invoice, sending};
use clap::Subcommand;
use mux_proto::mux::v1::decommission_service_client::DecommissionServiceClient;
use mux_proto::mux::v1::{
    ListInvoicesRequest, ListOutgoingPaymentsRequest, ListUnfinishedWorkRequest, ListUnfinishedWorkResponse,
    UnfinishedWork,
};
use serde_json::{Value, json as value};
use std::path::{Path, PathBuf};
use tonic::transport::Channel;

/// The number of records per call.
const PAGE: u32 = 250;

type DecommissionApi = DecommissionServiceClient<Channel>;

impl GrpcClient for DecommissionApi {
    const NEW: fn(Channel) -> Self = Self::new;
}

/// `muxcli decommission …`
#[derive(Debug, Subcommand)]
pub enum DecommissionCommand {
    /// List the invoices, payments and webhook events that the cluster must finish before you remove its front nodes.
    ///
    /// Changes nothing, and exits with code 1 if anything is unfinished.
    Check,
    /// Export all invoices and outgoing payments as JSON Lines, with their preimages.
    ///
    /// Exits with code 0 only if the records are final: no front node is left, and nothing is unfinished.
    /// Otherwise it exits with code 1 after writing the records.
    Export {
        /// Create or replace this file once all records are read. Default: write them to standard output.
        #[arg(long, value_name = crate::arguments::FILE_OR_STREAM)]
        output: Option<PathBuf>,
    },
}

pub(super) async fn run(
    client: &mut Client,
    command: DecommissionCommand,
    as_json: bool,
) -> Result<(), Failure> {
    if as_json && matches!(command, DecommissionCommand::Export { .. }) {
        return Err(Failure::Usage("the export is always JSON Lines: omit --json".into()));
    }
    // The check precedes the export, so that no record changes after it was read.
    let request = ListUnfinishedWorkRequest {};
    let left = client.call(CallEffect::Reads, request, DecommissionApi::list_unfinished_work).await?;
    match command {
        DecommissionCommand::Check => report(&left, as_json),
        DecommissionCommand::Export { output } => {
            export(client, output.as_deref().filter(|path| path.as_os_str() != "-")).await?;
            require_final(&left)
        }
    }
}

fn report(left: &ListUnfinishedWorkResponse, as_json: bool) -> Result<(), Failure> {
    let ListUnfinishedWorkResponse { unfinished, front_nodes } = left;
    let text = if !unfinished.is_empty() {
        unfinished.iter().map(|work| format!("{}\n  {}\n", work.summary, work.remedy)).collect::<String>()
    } else if front_nodes.is_empty() {
        "Nothing is unfinished, and no front node is left. Run `muxcli decommission export`.\n".to_owned()
    } else {
        format!(
            "Nothing is unfinished. Stateless invoices, such as those of offers and Lightning addresses, can be paid \
             until they expire or you remove these front nodes: {}\n",
            front_nodes.join(", ")
        )
    };
    let to_json =
        |work: &UnfinishedWork| value!({ "kind": work.kind, "summary": work.summary, "remedy": work.remedy });
    let listed: Vec<Value> = unfinished.iter().map(to_json).collect();
    print(&render(as_json, &value!({ "unfinished": listed, "front_nodes": front_nodes }), &text))?;
    if unfinished.is_empty() {
        return Ok(());
    }
    Err(Failure::Refused("the cluster has unfinished work: keep it running, and repeat this command".into()))
}

fn require_final(left: &ListUnfinishedWorkResponse) -> Result<(), Failure> {
    let cause = if !left.unfinished.is_empty() {
        "the cluster has unfinished work, which `muxcli decommission check` lists".to_owned()
    } else if !left.front_nodes.is_empty() {
        format!(
            "payments can still arrive until you remove these front nodes: {}",
            left.front_nodes.join(", ")
        )
    } else {
        note("the records are final: stop the replicas once your applications have read their last results");
        return Ok(());
    };
    Err(Failure::Refused(format!(
        "the records were written, but are not final, so keep the replicas running and export again: {cause}"
    )))
}

/// Writes the invoices, oldest first, and then the outgoing payments, newest first.
async fn export(client: &mut Client, output: Option<&Path>) -> Result<(), Failure> {
    let mut destination = Destination::open(output)?;
    let (mut invoices, mut payments) = (0_usize, 0_usize);
    let mut request = ListInvoicesRequest { limit: PAGE, ..Default::default() };
    loop {
        let page = fetch_page(client, &request, false, InvoiceApi::list_invoices).await?;
        destination.write(&lines("invoice", page.invoices.iter().map(invoice::to_json).collect()))?;
        invoices += page.invoices.len();
        if page.next_add_index == 0 {
            break;
        }
        request.after_add_index = page.next_add_index;
    }
    let mut request = ListOutgoingPaymentsRequest { limit: PAGE, ..Default::default() };
    loop {
        let page = fetch_page(client, &request, false, SendingApi::list_outgoing_payments).await?;
        destination.write(&lines("payment", page.payments.iter().map(sending::payment_json).collect()))?;
        payments += page.payments.len();
        if page.next_before_index == 0 {
            break;
        }
        request.before_index = page.next_before_index;
    }
    destination.finish()?;
    note(&format!("invoices: {invoices}, outgoing payments: {payments}"));
    Ok(())
}

fn lines(kind: &str, records: Vec<Value>) -> String {
    let mut text = String::new();
    for mut record in records {
        record["kind"] = kind.into();
        text.push_str(&record.to_string());
        text.push('\n');
    }
    text
}
