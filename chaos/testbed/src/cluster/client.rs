//! A client for one replica's API, with TLS, a macaroon and timeouts.

pub use crate::call_error::CallError;
use mux_proto::invoicesrpc::invoices_client::InvoicesClient;
use mux_proto::lnmux::{self, service_client::ServiceClient as LnmuxClient};
use mux_proto::lnrpc::lightning_client::LightningClient;
use mux_proto::mux::v1::{
    AddInvoiceRequest, AddInvoiceResponse, AddMemberRequest, AddWebhookRequest, AddWebhookResponse,
    CancelInvoiceRequest, Consistency, CreateLoginTicketRequest, GetInvoiceRequest, GetStatusRequest,
    GetStatusResponse, Invoice, ListInvoicesRequest, ListInvoicesResponse, ListMembersRequest,
    ListWebhooksRequest, MemberInfo, RemoveMemberRequest, Settings, SettleInvoiceRequest,
    SubscribeEventsRequest, SubscribeEventsResponse, TransferLeaderRequest, UpdateSettingsRequest, Webhook,
    cluster_service_client::ClusterServiceClient, console_service_client::ConsoleServiceClient,
    invoice_service_client::InvoiceServiceClient, offer_service_client::OfferServiceClient,
    sending_service_client::SendingServiceClient, webhook_service_client::WebhookServiceClient,
};
use mux_proto::routerrpc::router_client::RouterClient;
use mux_raft::{
    network::{ChannelError, PeerChannel},
    types::{PaymentHash, Preimage},
};
use std::{net::SocketAddr, path::Path, time::Duration};
use tonic::{
    Code, Request, Status, Streaming,
    metadata::AsciiMetadataValue,
    service::{Interceptor, interceptor::InterceptedService},
    transport::{Certificate, ClientTlsConfig, Endpoint},
};
use tower::ServiceExt as _;

/// Timeout for an API call. Longer than a replica's own write timeout, so that the caller sees the replica's error.
const CALL_TIMEOUT: Duration = Duration::from_secs(8);

/// Timeout for calls that a replica answers from local state.
const STATUS_TIMEOUT: Duration = Duration::from_secs(2);

/// Number of invoices per page.
const PAGE: u32 = 500;

/// Adds the macaroon to every call. Holds `None` if the replica does not require one.
#[derive(Clone)]
pub struct Macaroon(Option<AsciiMetadataValue>);

impl Macaroon {
    fn read(file: &Path) -> Result<Self, CallError> {
        let setup = |error: &dyn std::fmt::Display| CallError::Setup(error.to_string());
        let macaroon = std::fs::read(file).map_err(|error| setup(&error))?;
        let mut value = AsciiMetadataValue::try_from(hex::encode(macaroon)).map_err(|error| setup(&error))?;
        value.set_sensitive(true);
        Ok(Self(Some(value)))
    }
}

impl Interceptor for Macaroon {
    fn call(&mut self, mut request: Request<()>) -> Result<Request<()>, Status> {
        if let Some(value) = &self.0 {
            request.metadata_mut().insert("macaroon", value.clone());
        }
        Ok(request)
    }
}

/// The gRPC channel with the macaroon interceptor.
type Service = InterceptedService<PeerChannel, Macaroon>;

/// A client of one replica. Connects and reconnects automatically; cheap to clone.
#[derive(Clone)]
pub struct ReplicaClient {
    channel: PeerChannel,
    cluster: ClusterServiceClient<Service>,
    console: ConsoleServiceClient<Service>,
    invoices: InvoiceServiceClient<Service>,
    webhooks: WebhookServiceClient<Service>,
    lnmux: LnmuxClient<Service>,
    /// A client for the replica's LND-compatible `Lightning` service.
    pub lightning: LightningClient<Service>,
    /// A client for the replica's LND-compatible `Invoices` service, for hold invoices.
    pub holds: InvoicesClient<Service>,
    /// A client for the replica's LND-compatible `Router` service, for outgoing payments.
    pub router: RouterClient<Service>,
    /// A client for BOLT 12 offers.
    pub offers: OfferServiceClient<Service>,
    /// A client for budgets and the administration of outgoing payments.
    pub sending: SendingServiceClient<Service>,
}

impl ReplicaClient {
    /// Creates a client with the certificate and macaroon in `dir`.
    ///
    /// # Errors
    /// [`CallError::Setup`] if the files cannot be read.
    pub fn new(address: SocketAddr, dir: &Path) -> Result<Self, CallError> {
        let setup = |error: &dyn std::fmt::Display| CallError::Setup(error.to_string());
        let cert = std::fs::read(dir.join("api.pem")).map_err(|error| setup(&error))?;
        let tls = ClientTlsConfig::new().ca_certificate(Certificate::from_pem(cert)).domain_name("localhost");
        let channel = Endpoint::from_shared(format!("https://{address}"))
            .and_then(|endpoint| endpoint.tls_config(tls))
            .map_err(|error| setup(&error))?
            .connect_timeout(STATUS_TIMEOUT)
            .connect_lazy();
        let channel = PeerChannel::new(channel.map_err(ChannelError::new));
        Ok(Self::with(channel, Macaroon::read(&dir.join("admin.macaroon"))?))
    }

    /// Returns a client that shares this connection and sends the macaroon in `file`.
    ///
    /// # Errors
    /// [`CallError::Setup`] if the file cannot be read.
    pub fn with_macaroon(&self, file: &Path) -> Result<Self, CallError> {
        Ok(Self::with(self.channel.clone(), Macaroon::read(file)?))
    }

    /// Creates a client over an existing channel, for a replica that does not require a macaroon.
    #[must_use]
    pub fn over(channel: PeerChannel) -> Self {
        Self::with(channel, Macaroon(None))
    }

    fn with(channel: PeerChannel, macaroon: Macaroon) -> Self {
        Self {
            cluster: ClusterServiceClient::with_interceptor(channel.clone(), macaroon.clone()),
            console: ConsoleServiceClient::with_interceptor(channel.clone(), macaroon.clone()),
            invoices: InvoiceServiceClient::with_interceptor(channel.clone(), macaroon.clone()),
            webhooks: WebhookServiceClient::with_interceptor(channel.clone(), macaroon.clone()),
            lnmux: LnmuxClient::with_interceptor(channel.clone(), macaroon.clone()),
            lightning: LightningClient::with_interceptor(channel.clone(), macaroon.clone()),
            holds: InvoicesClient::with_interceptor(channel.clone(), macaroon.clone()),
            router: RouterClient::with_interceptor(channel.clone(), macaroon.clone()),
            offers: OfferServiceClient::with_interceptor(channel.clone(), macaroon.clone()),
            sending: SendingServiceClient::with_interceptor(channel.clone(), macaroon),
            channel,
        }
    }

    /// Returns this replica's view of the cluster.
    ///
    /// # Errors
    /// [`CallError`].
    pub async fn status(&self) -> Result<GetStatusResponse, CallError> {
        call(STATUS_TIMEOUT, self.cluster.clone().get_status(GetStatusRequest {})).await
    }

    /// Returns a ticket that logs a browser in to the console.
    ///
    /// # Errors
    /// [`CallError`].
    pub async fn login_ticket(&self) -> Result<String, CallError> {
        Ok(call(STATUS_TIMEOUT, self.console.clone().create_login_ticket(CreateLoginTicketRequest {}))
            .await?
            .ticket)
    }

    /// Creates an invoice.
    ///
    /// # Errors
    /// [`CallError`].
    pub async fn add_invoice(&self, request: AddInvoiceRequest) -> Result<AddInvoiceResponse, CallError> {
        call(CALL_TIMEOUT, self.invoices.clone().add_invoice(request)).await
    }

    /// Looks up an invoice with a linearizable read. Returns `None` if it does not exist.
    ///
    /// # Errors
    /// [`CallError`] if the lookup fails.
    pub async fn invoice(&self, hash: PaymentHash) -> Result<Option<Invoice>, CallError> {
        let request =
            GetInvoiceRequest { hash: hash.0.to_vec().into(), consistency: Consistency::Linearizable.into() };
        match call(CALL_TIMEOUT, self.invoices.clone().get_invoice(request)).await {
            Ok(response) => Ok(response.invoice),
            Err(error) if error.code() == Some(Code::NotFound) => Ok(None),
            Err(error) => Err(error),
        }
    }

    /// Lists all invoices with linearizable reads.
    ///
    /// # Errors
    /// [`CallError`].
    pub async fn list_invoices(&self) -> Result<Vec<Invoice>, CallError> {
        let mut all = Vec::new();
        let mut after_add_index = 0;
        loop {
            let request = ListInvoicesRequest {
                after_add_index,
                limit: PAGE,
                consistency: Consistency::Linearizable.into(),
                ..ListInvoicesRequest::default()
            };
            let page = self.page(request).await?;
            all.extend(page.invoices);
            if page.next_add_index <= after_add_index {
                return Ok(all);
            }
            after_add_index = page.next_add_index;
        }
    }

    /// Returns one page of invoices.
    ///
    /// # Errors
    /// [`CallError`].
    pub async fn page(&self, request: ListInvoicesRequest) -> Result<ListInvoicesResponse, CallError> {
        call(CALL_TIMEOUT, self.invoices.clone().list_invoices(request)).await
    }

    /// Cancels an invoice permanently.
    ///
    /// # Errors
    /// [`CallError`].
    pub async fn cancel(&self, hash: PaymentHash, payment_request: &str) -> Result<(), CallError> {
        let request = CancelInvoiceRequest {
            hash: hash.0.to_vec().into(),
            payment_request: payment_request.to_owned(),
            ..CancelInvoiceRequest::default()
        };
        call(CALL_TIMEOUT, self.invoices.clone().cancel_invoice(request)).await.map(drop)
    }

    /// Settles an accepted invoice and returns the log index of the decision.
    ///
    /// # Errors
    /// [`CallError`].
    pub async fn settle(&self, hash: PaymentHash) -> Result<u64, CallError> {
        let request =
            SettleInvoiceRequest { hash: hash.0.to_vec().into(), ..SettleInvoiceRequest::default() };
        Ok(call(CALL_TIMEOUT, self.invoices.clone().settle_invoice(request)).await?.decision_index)
    }

    /// Settles the hold invoice for this preimage and returns the log index of the decision.
    ///
    /// # Errors
    /// [`CallError`].
    pub async fn settle_with(&self, preimage: &Preimage) -> Result<u64, CallError> {
        let request = SettleInvoiceRequest {
            hash: preimage.payment_hash().0.to_vec().into(),
            preimage: preimage.0.to_vec().into(),
            ..SettleInvoiceRequest::default()
        };
        Ok(call(CALL_TIMEOUT, self.invoices.clone().settle_invoice(request)).await?.decision_index)
    }

    /// Subscribes to all events after this sequence number.
    ///
    /// # Errors
    /// [`CallError`].
    pub async fn events(&self, after_sequence: u64) -> Result<Streaming<SubscribeEventsResponse>, CallError> {
        let request = SubscribeEventsRequest { after_sequence, ..SubscribeEventsRequest::default() };
        call(CALL_TIMEOUT, self.invoices.clone().subscribe_events(request)).await
    }

    /// Subscribes to future events of one invoice, or of all invoices.
    ///
    /// # Errors
    /// [`CallError`].
    pub async fn events_from_now(
        &self,
        hash: Option<PaymentHash>,
    ) -> Result<Streaming<SubscribeEventsResponse>, CallError> {
        let hash = hash.map_or_else(Default::default, |hash| hash.0.to_vec().into());
        let request = SubscribeEventsRequest { from_now: true, hash, ..SubscribeEventsRequest::default() };
        call(CALL_TIMEOUT, self.invoices.clone().subscribe_events(request)).await
    }

    /// Registers a webhook that receives all future invoice state changes.
    ///
    /// # Errors
    /// [`CallError`].
    pub async fn add_webhook(&self, url: &str) -> Result<AddWebhookResponse, CallError> {
        let request = AddWebhookRequest { url: url.to_owned(), ..AddWebhookRequest::default() };
        call(CALL_TIMEOUT, self.webhooks.clone().add_webhook(request)).await
    }

    /// Lists all webhooks with a linearizable read.
    ///
    /// # Errors
    /// [`CallError`].
    pub async fn list_webhooks(&self) -> Result<Vec<Webhook>, CallError> {
        Ok(call(CALL_TIMEOUT, self.webhooks.clone().list_webhooks(ListWebhooksRequest {})).await?.webhooks)
    }

    /// Creates an invoice that is valid for an hour, using the lnmux-compatible API. Returns its payment request.
    ///
    /// # Errors
    /// [`CallError`].
    pub async fn lnmux_add_invoice(&self, amount_msat: u64) -> Result<String, CallError> {
        let request = lnmux::AddInvoiceRequest {
            amt_msat: i64::try_from(amount_msat).unwrap_or(i64::MAX),
            description: "order".into(),
            expiry_secs: 3_600,
            ..lnmux::AddInvoiceRequest::default()
        };
        Ok(call(CALL_TIMEOUT, self.lnmux.clone().add_invoice(request)).await?.payment_request)
    }

    /// Waits for the final status of a decided invoice, using the lnmux-compatible API.
    ///
    /// # Errors
    /// [`CallError`]; [`CallError::NoAnswer`] if the invoice is not final in time.
    pub async fn lnmux_final_status(&self, hash: PaymentHash) -> Result<lnmux::InvoiceStatus, CallError> {
        let request = lnmux::WaitForInvoiceFinalStatusRequest { hash: hash.0.to_vec().into() };
        let mut client = self.lnmux.clone();
        Ok(call(CALL_TIMEOUT, client.wait_for_invoice_final_status(request)).await?.invoice_status())
    }

    /// Lists the decided invoices from a sequence number on, using the lnmux-compatible API.
    ///
    /// # Errors
    /// [`CallError`].
    pub async fn lnmux_list_invoices(&self, sequence_start: u64) -> Result<Vec<lnmux::Invoice>, CallError> {
        let request = lnmux::ListInvoicesRequest { sequence_start, ..Default::default() };
        Ok(call(CALL_TIMEOUT, self.lnmux.clone().list_invoices(request)).await?.invoice)
    }

    /// Transfers leadership to `target`, or to any up-to-date replica if `target` is 0.
    ///
    /// # Errors
    /// [`CallError`].
    pub async fn transfer_leader(&self, target: u64) -> Result<u64, CallError> {
        let request = TransferLeaderRequest { target };
        Ok(call(CALL_TIMEOUT, self.cluster.clone().transfer_leader(request)).await?.leader)
    }

    /// Adds a running replica to the cluster and waits until it is a voter.
    ///
    /// # Errors
    /// [`CallError`].
    pub async fn add_member(&self, id: u64, address: &str, within: Duration) -> Result<(), CallError> {
        let address = address.to_owned();
        let mut request = Request::new(AddMemberRequest { id, address, wait_and_promote: true });
        request.set_timeout(within);
        call(within, self.cluster.clone().add_member(request)).await.map(drop)
    }

    /// Lists the members, as the leader sees them.
    ///
    /// # Errors
    /// [`CallError`].
    pub async fn members(&self) -> Result<Vec<MemberInfo>, CallError> {
        Ok(call(CALL_TIMEOUT, self.cluster.clone().list_members(ListMembersRequest {})).await?.members)
    }

    /// Removes a replica permanently.
    ///
    /// # Errors
    /// [`CallError`].
    pub async fn remove_member(&self, id: u64, force: bool) -> Result<(), CallError> {
        let request = RemoveMemberRequest { id, force };
        call(CALL_TIMEOUT, self.cluster.clone().remove_member(request)).await.map(drop)
    }

    /// Sets how long an incomplete HTLC set may wait. Other settings are unchanged.
    ///
    /// # Errors
    /// [`CallError`].
    pub async fn set_mpp_timeout(&self, mpp_timeout_ms: u64) -> Result<(), CallError> {
        self.update_settings(Settings { mpp_timeout_ms: Some(mpp_timeout_ms), ..Settings::default() }).await
    }

    /// Updates the given settings. Other settings are unchanged.
    ///
    /// # Errors
    /// [`CallError`].
    pub async fn update_settings(&self, settings: Settings) -> Result<(), CallError> {
        let request = UpdateSettingsRequest { settings: Some(settings) };
        call(CALL_TIMEOUT, self.cluster.clone().update_settings(request)).await.map(drop)
    }
}

async fn call<T>(
    within: Duration,
    call: impl Future<Output = Result<tonic::Response<T>, Status>>,
) -> Result<T, CallError> {
    match tokio::time::timeout(within, call).await {
        Err(_) => Err(CallError::NoAnswer(format!("timed out after {within:?}"))),
        Ok(Ok(response)) => Ok(response.into_inner()),
        Ok(Err(status)) => Err(status.into()),
    }
}
