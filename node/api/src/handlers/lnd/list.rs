//! Lists invoices with LND's paging rules: `index_offset` is exclusive, a reversed page is still in ascending order,
//! and the response's offsets are those of its first and last invoice.

use super::error::LndError;
use super::view;
use crate::handlers::shared::context::Context;
use crate::handlers::shared::error::ApiError;
use bytes::Bytes;
use http::{HeaderMap, HeaderValue};
use http_body::Frame;
use http_body_util::StreamBody;
use mux_proto::lnrpc;
use mux_raft::archive::{FoundInvoice, InvoiceOrder, InvoicePage};
use mux_raft::machine::model::InvoiceState;
use prost::Message as _;
use tonic::body::Body;
use tonic::{Response, Status};

/// The page size if the request has none.
const COUNT_DEFAULT: u64 = 100;

/// Maximum number of invoices in one response, which is Aperture's page size. A larger result is rejected instead of
/// truncated, because clients treat a short page as the last page.
const COUNT_MAX: usize = 100_000;

/// Maximum size of one response, which is LND's limit for a message. Payers influence it through custom records.
const BYTES_MAX: usize = 200 << 20;

/// Number of invoices to read from storage at a time.
const BATCH: usize = 1_000;

/// An encoded `ListInvoiceResponse`, in one piece per batch. Protobuf merges concatenated messages. A large page takes
/// much less memory in this form than as one message and its encoding.
#[derive(Clone)]
pub(super) struct EncodedPage(Vec<Bytes>);

impl EncodedPage {
    /// Returns an empty response, whose body [`send_attached_page`] replaces with this page. tonic would copy the page.
    pub(super) fn attached(self) -> Response<lnrpc::ListInvoiceResponse> {
        let mut response = Response::new(lnrpc::ListInvoiceResponse::default());
        response.extensions_mut().insert(self);
        response
    }
}

pub(super) fn send_attached_page(mut response: http::Response<Body>) -> http::Response<Body> {
    let Some(EncodedPage(pieces)) = response.extensions_mut().remove() else { return response };
    let Ok(length) = u32::try_from(pieces.iter().map(Bytes::len).sum::<usize>()) else {
        return Status::resource_exhausted("the page is too large: request fewer invoices").into_http();
    };
    // A gRPC message starts with the compression flag and its length.
    let header = Bytes::from([&[0], length.to_be_bytes().as_slice()].concat());
    let trailers = HeaderMap::from_iter([(Status::GRPC_STATUS, HeaderValue::from_static("0"))]);
    let frames = std::iter::once(header).chain(pieces).map(Frame::data).chain([Frame::trailers(trailers)]);
    response.map(|_| Body::new(StreamBody::new(futures::stream::iter(frames.map(Ok::<_, !>)))))
}

pub(super) async fn list_invoices(
    context: &Context,
    request: &lnrpc::ListInvoiceRequest,
) -> Result<EncodedPage, Status> {
    let (start, end) = (request.creation_date_start, request.creation_date_end);
    if start != 0 && end != 0 && start >= end {
        return Err(LndError::Refused(format!("start date({start}) must be before end date({end})")).into());
    }
    context.consensus.read_barrier().await.map_err(ApiError::from)?;
    let count = if request.num_max_invoices == 0 { COUNT_DEFAULT } else { request.num_max_invoices };
    let count = usize::try_from(count).unwrap_or(usize::MAX);
    let (mut pieces, mut add_indexes) = (Vec::new(), Vec::new());
    let mut next = first_page(request, count);
    while let Some(page) = next.filter(|_| add_indexes.len() < count) {
        let mut found = context.look_up(move |cell| cell.list_invoices(page)).await?;
        next = found.last().and_then(|last| page_after(page, last.invoice.add_index));
        found.retain(|found| is_wanted(context, request, found));
        found.truncate(count - add_indexes.len());
        add_indexes.extend(found.iter().map(|found| found.invoice.add_index));
        if add_indexes.len() > COUNT_MAX {
            let why =
                format!("there are more than {COUNT_MAX} invoices: request at most {COUNT_MAX} per call");
            return Err(ApiError::TooMany(why).into());
        }
        found.sort_by_key(|found| found.invoice.add_index);
        let mut invoices = Vec::new();
        for one in view::with_parts(context, found).await? {
            view::yield_if_signed(&one).await;
            invoices.push(view::invoice(context, &one));
        }
        pieces.push(lnrpc::ListInvoiceResponse { invoices, ..Default::default() }.encode_to_vec());
        if pieces.iter().map(Vec::len).sum::<usize>() > BYTES_MAX {
            let why = format!("the page is larger than {} MiB: request fewer invoices", BYTES_MAX >> 20);
            return Err(ApiError::TooMany(why).into());
        }
    }
    if request.reversed {
        pieces.reverse();
    }
    let offsets = lnrpc::ListInvoiceResponse {
        first_index_offset: add_indexes.iter().min().copied().unwrap_or(0),
        last_index_offset: add_indexes.iter().max().copied().unwrap_or(0),
        invoices: Vec::new(),
    };
    pieces.push(offsets.encode_to_vec());
    // Clients treat many empty HTTP/2 frames as an attack.
    Ok(EncodedPage(pieces.into_iter().filter(|piece| !piece.is_empty()).map(Bytes::from).collect()))
}

fn first_page(request: &lnrpc::ListInvoiceRequest, count: usize) -> Option<InvoicePage> {
    let (first, last) = match (request.reversed, request.index_offset) {
        (false, offset) => (offset.checked_add(1)?, u64::MAX),
        (true, 0) => (1, u64::MAX),
        (true, offset) => (1, offset - 1),
    };
    let newest_first = request.reversed;
    let takes_all =
        !request.pending_only && request.creation_date_start == 0 && request.creation_date_end == 0;
    let limit = if takes_all { count.min(BATCH) } else { BATCH };
    let page = InvoicePage { order: InvoiceOrder::Added, first, last, newest_first, limit };
    (first <= last).then_some(page)
}

/// Returns the page that follows the invoice with this `add_index`.
fn page_after(page: InvoicePage, add_index: u64) -> Option<InvoicePage> {
    let next = if page.newest_first {
        InvoicePage { last: add_index.checked_sub(1)?, ..page }
    } else {
        InvoicePage { first: add_index.checked_add(1)?, ..page }
    };
    (next.first <= next.last).then_some(next)
}

fn is_wanted(context: &Context, request: &lnrpc::ListInvoiceRequest, found: &FoundInvoice) -> bool {
    let invoice = &found.invoice;
    let is_pending = !matches!(invoice.state, InvoiceState::Canceled | InvoiceState::Expired)
        && view::settled_at_ms(context, invoice).is_none()
        && !view::is_lost(context, found);
    let created_s = context.calendar().date(invoice.created_at_ms) / 1_000;
    (is_pending || !request.pending_only)
        && created_s >= request.creation_date_start
        && (request.creation_date_end == 0 || created_s <= request.creation_date_end)
}
