//! The calls to the front node from which an application has moved to the cluster.

use super::context::Context;
use super::error::ApiError;
use super::relay::{CALL_TIMEOUT, front_nodes};
use mux_proto::lnrpc::{Invoice, ListInvoiceRequest, ListInvoiceResponse, Payment};
use mux_raft::types::{NodePubkey, PaymentHash};
use muxd_common::server_paths::log_and_hide_paths;
use muxd_front_node::{LndClient, LndError, Refusal};
use muxd_replica::takeover::{LIST_INVOICES, LOOKUP_INVOICE, PAGE_SIZE, describe_failure, lookup_request};
use prost::Message;
use std::ops::ControlFlow;
use tokio::time::timeout;
use tonic::Streaming;

/// This replica's connection to an application's former node.
pub(crate) struct OldNode<'a> {
    context: &'a Context,
    node: NodePubkey,
    pub(crate) alias: String,
    pub(crate) client: LndClient,
}

impl<'a> OldNode<'a> {
    pub(crate) fn reach(context: &'a Context, node: NodePubkey) -> Result<Self, ApiError> {
        let view = front_nodes(context).into_iter().find(|view| view.node == node);
        view.and_then(|view| Some(Self { context, node, alias: view.alias, client: view.client? }))
            .ok_or_else(|| {
                let why =
                    "this replica cannot reach the front node that has the application's earlier invoices";
                ApiError::Unavailable(format!("{why}: retry, or use another replica"))
            })
    }

    /// Converts a failed call. The result is never NOT_FOUND, which an application would take for an unpaid invoice.
    pub(crate) fn failure(&self, error: &LndError) -> ApiError {
        let why: String = log_and_hide_paths(&describe_failure(&self.alias, error)).into();
        match error {
            LndError::Refused(Refusal::Macaroon { .. }) => ApiError::Precondition(why),
            _ => ApiError::Unavailable(why),
        }
    }

    /// Makes a read-only call within the limits of relayed calls. Returns `None` for NOT_FOUND.
    pub(crate) async fn read<In, Out>(&self, path: &'static str, request: In) -> Result<Option<Out>, ApiError>
    where
        In: Message + 'static,
        Out: Message + Default + 'static,
    {
        let client = self.client.clone();
        let call = Box::pin(async move { client.relay::<In, Out>(path, request).await });
        let answer =
            timeout(CALL_TIMEOUT, self.context.relay.run(self.node, self.context.scope(), call)).await;
        match answer.map_err(|_| self.silence())? {
            Some(Ok(response)) => Ok(Some(response)),
            Some(Err(error)) if error.is_not_found() => Ok(None),
            Some(Err(error)) => Err(self.failure(&error)),
            None => Err(ApiError::Unavailable("this replica is shutting down".into())),
        }
    }

    fn silence(&self) -> ApiError {
        ApiError::Unavailable(format!("front node {} did not answer in time", self.alias))
    }

    /// Returns the node's record of an outgoing payment, and its later updates.
    pub(crate) async fn track(
        &self,
        hash: PaymentHash,
    ) -> Result<Option<(Payment, Streaming<Payment>)>, ApiError> {
        let unknown = |why: &str| {
            ApiError::Unavailable(format!("cannot tell whether {} has paid this hash: {why}", self.alias))
        };
        let reader = self.client.payment_reader().ok_or_else(|| unknown("its macaroon is malformed"))?;
        let found = timeout(CALL_TIMEOUT, reader.track(&hash)).await.map_err(|_| self.silence())?;
        found.map_err(|status| unknown(status.code().description()))
    }

    /// Reads a page of a list.
    pub(crate) async fn list<In, Out>(&self, path: &'static str, request: In) -> Result<Out, ApiError>
    where
        In: Message + 'static,
        Out: Message + Default + 'static,
    {
        let page = self.read(path, request).await?;
        page.ok_or_else(|| ApiError::Unavailable(format!("front node {} did not serve {path}", self.alias)))
    }

    pub(crate) async fn invoice(&self, hash: PaymentHash) -> Result<Option<Invoice>, ApiError> {
        Box::pin(self.read(LOOKUP_INVOICE, lookup_request(hash))).await
    }

    /// Visits the invoices below an `add_index`, or all for 0, newest first.
    pub(crate) async fn scan(
        &self,
        mut below: u64,
        mut visit: impl FnMut(PaymentHash, &Invoice) -> ControlFlow<()> + Send,
    ) -> Result<(), ApiError> {
        while below != 1 {
            let request = ListInvoiceRequest {
                index_offset: below,
                num_max_invoices: PAGE_SIZE,
                reversed: true,
                ..Default::default()
            };
            let page: ListInvoiceResponse = self.list(LIST_INVOICES, request).await?;
            for invoice in page.invoices.iter().rev() {
                // LND lists an AMP invoice without a hash.
                let hash = PaymentHash::try_from(&invoice.r_hash[..]).unwrap_or(PaymentHash([0; 32]));
                if visit(hash, invoice).is_break() {
                    return Ok(());
                }
            }
            below = page.invoices.first().map_or(1, |oldest| oldest.add_index.max(1));
        }
        Ok(())
    }
}
