//! Example commands, `demo pay` and `demo invoice`, for a cluster that `demo --keep` or `demo run` has started.

use super::{DemoError, InvoiceOptions, PayOptions, sending::SendingExample, shop::connect_payer};
use crate::lndsim::payee::{ForeignInvoice, PayeeBehavior};
use crate::payer::{PaymentDefect, PaymentPlan};
use crate::progress::print_line;
use crate::{cluster::Cluster, ledger::PaymentOutcome, progress::ProgressLog};
use muxd_replica::macaroon::Standard;
use std::process::ExitCode;

pub(super) fn commands(progress: &ProgressLog, cluster: &Cluster, sending: &SendingExample) {
    let Some(replica) = cluster.replicas.first() else { return };
    let all: Vec<_> = cluster.replicas.iter().map(|replica| replica.grpc.to_string()).collect();
    let lnds: Vec<_> = cluster.lnds.iter().map(|lnd| format!("--lnd {}", lnd.control_address)).collect();
    progress.print("\nTry:");
    progress.print(&format!("  export MUXCLI_RPC={}", all.join(",")));
    progress.print(&format!("  export MUXCLI_TLS_CERT={}", cluster.tls_cert.display()));
    progress.print(&format!("  export MUXCLI_MACAROON={}", cluster.macaroon.display()));
    // Suggest the profile that this program was built with: another one would take minutes to compile.
    let run = if cfg!(debug_assertions) { "cargo run --bin" } else { "cargo run --release --bin" };
    progress.print(&format!("  {run} muxcli -- status"));
    progress.print(&format!("  {run} muxcli -- invoice add 2500sat --description tea"));
    progress.print(&format!("  {run} demo -- pay {} --parts 2 INVOICE", lnds.join(" ")));
    progress.print(&format!("  curl http://{}/metrics", replica.metrics));
    progress.print(&format!("  kill -9 {}    # {}", replica.process.pid(), replica.name));
    progress.print(&format!("  tail -f {}", replica.process.log().display()));
    progress.print("\nTo send a payment (docs/sending.md):");
    let spending = sending.spending_macaroon.display();
    progress.print(&format!("  {run} muxcli -- --macaroon {spending} pay {}", sending.invoice));
    progress
        .print(&format!("  {run} demo -- invoice --amount-msat 50000    # prints another invoice to pay"));
    progress.print("\nFor lncli and other LND clients (docs/connect-your-application.md):");
    // Node.js refuses an IP address as a TLS server name, and its gRPC client always sends one.
    let server = replica.grpc.to_string().replace("127.0.0.1", "localhost");
    progress.print(&format!("  export LNCLI_RPCSERVER={server}"));
    progress.print(&format!("  export LNCLI_TLSCERTPATH={}", cluster.tls_cert.display()));
    let macaroon = cluster.lnd_macaroon(Standard::Admin);
    progress.print(&format!("  export LNCLI_MACAROONPATH={}", macaroon.display()));
}

pub(super) async fn pay(options: PayOptions) -> Result<ExitCode, DemoError> {
    let payer = connect_payer(&options.lnd).await?;
    let mut plan = PaymentPlan::new("by hand", options.invoice, options.parts);
    plan.amount_msat = options.amount_msat;
    if options.fail {
        plan = plan.deviating(PaymentDefect::WrongSecret);
    }
    let id = payer.pay(&plan).await?;
    let record = payer.ledger().payment(id);
    print_line(&serde_json::to_string_pretty(&record).map_err(std::io::Error::from)?);
    let settled = record.ends.first() == Some(&PaymentOutcome::Settled);
    Ok(if settled { ExitCode::SUCCESS } else { ExitCode::FAILURE })
}

pub(super) fn invoice(options: &InvoiceOptions) -> ExitCode {
    let behavior = PayeeBehavior { hold_ms: options.hold_ms, ..options.result.into() };
    print_line(&ForeignInvoice { behavior, ..ForeignInvoice::fresh(options.amount_msat) }.encode());
    ExitCode::SUCCESS
}
