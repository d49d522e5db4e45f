//! Serves the console's Firewall page and its JSON routes on `firewall.listen`.
//!
//! A caller logs in with a macaroon of this LND. The key of the session tokens is random, so a restart ends all sessions.

use super::firewall::FirewallHandle;
use axum::Router;
use axum::body::Body;
use http::request::Parts;
use http::{Request, Response};
use mux_proto::mux::v1::firewall_service_server::FirewallService as _;
use mux_proto::mux::v1::{GetSessionResponse, LoginResponse};
use muxd_common::rest::fields;
use muxd_common::rest::json::{HtmlEscaping, MessageDescriptors};
use muxd_common::rest::refusal::{self, RestError};
use muxd_console::files;
use muxd_console::token::{self, Purpose, SpentHere, TokenError, TokenKey};
use prost::Message;
use prost_reflect::{DynamicMessage, MethodDescriptor};
use std::sync::Arc;
use std::time::SystemTime;
use tonic::Status;

const LOGIN: &str = "ConsoleService/Login";
const LOGOUT: &str = "ConsoleService/Logout";
const SESSION: &str = "ConsoleService/GetSession";
const RULES: &str = "FirewallService/GetFirewallRules";
const STATUS: &str = "FirewallService/GetFirewallStatus";
const PEERS: &str = "FirewallService/ListFirewallPeers";
const SLOTS: &str = "FirewallService/ListChannelSlots";
const FORWARDS: &str = "FirewallService/ListForwards";

/// The HTTP method, path and RPC of each route. They are the same as on a replica.
const ROUTES: [(&str, &str, &str); 8] = [
    ("POST", "/mux/v1/login", LOGIN),
    ("POST", "/mux/v1/logout", LOGOUT),
    ("GET", "/mux/v1/session", SESSION),
    ("GET", "/mux/v1/firewall/rules", RULES),
    ("GET", "/mux/v1/firewall/status", STATUS),
    ("GET", "/mux/v1/firewall/peers", PEERS),
    ("GET", "/mux/v1/firewall/slots", SLOTS),
    ("GET", "/mux/v1/firewall/forwards", FORWARDS),
];

struct Console {
    firewall: FirewallHandle,
    messages: MessageDescriptors,
    key: TokenKey,
    ended: SpentHere,
}

/// Adds the console to the gRPC routes of the firewall.
pub(super) fn with_console(routes: Router, firewall: FirewallHandle) -> Router {
    let messages = MessageDescriptors::new(&[]).expect("the built-in protobuf descriptors should be valid");
    let key = TokenKey::derive(&rand::random::<[u8; 32]>());
    let console = Arc::new(Console { firewall, messages, key, ended: SpentHere::default() });
    routes.fallback(async move |request: Request<Body>| console.respond(&request.into_parts().0).await)
}

impl Console {
    async fn respond(&self, request: &Parts) -> Response<Body> {
        if let Some(file) = files::serve(request) {
            return file;
        }
        let mut response = match self.call(request).await {
            Ok(text) => refusal::json(text.into()),
            Err(status) => RestError::from(status).into_response(),
        };
        files::protect(response.headers_mut());
        response
    }

    async fn call(&self, request: &Parts) -> Result<String, Status> {
        let route =
            ROUTES.iter().find(|(method, path, _)| request.method == *method && request.uri.path() == *path);
        let found = route.and_then(|(.., rpc)| Some((*rpc, self.messages.method(&format!("mux.v1.{rpc}"))?)));
        let (rpc, method) =
            found.ok_or_else(|| Status::not_found("a proxy serves only the Firewall page"))?;
        let now_ms =
            u64::try_from(SystemTime::UNIX_EPOCH.elapsed().unwrap_or_default().as_millis()).unwrap_or(0);
        let sent = request.headers.get("grpc-metadata-macaroon").and_then(|value| hex::decode(value).ok());
        let sent = sent.ok_or_else(|| Status::unauthenticated("missing macaroon: send it in hexadecimal"))?;
        let refuse = |error: TokenError| Status::unauthenticated(error.to_string());
        let ((macaroon, purpose), id) = (self.key.open(&sent, now_ms).map_err(refuse)?, token::id_of(&sent));
        if id.is_some_and(|id| self.ended.contains(&id)) {
            return Err(refuse(TokenError::Spent));
        }
        let call = JsonCall { request, method: &method, macaroon: &macaroon };
        let output = match rpc {
            RULES => encoded(self.firewall.get_firewall_rules(call.request()?).await)?,
            STATUS => encoded(self.firewall.get_firewall_status(call.request()?).await)?,
            PEERS => encoded(self.firewall.list_firewall_peers(call.request()?).await)?,
            SLOTS => encoded(self.firewall.list_channel_slots(call.request()?).await)?,
            FORWARDS => encoded(self.firewall.list_forwards(call.request()?).await)?,
            LOGOUT => {
                let ended =
                    id.map_or(Ok(()), |id| self.ended.insert(id, None, now_ms, Purpose::Session.keep_ms()));
                ended.map_err(|error| Status::resource_exhausted(error.to_string()))?;
                Vec::new()
            }
            LOGIN if purpose.is_some() => return Err(Status::unauthenticated("a login needs a macaroon")),
            LOGIN => {
                self.authenticate(&call).await?;
                let token = self.key.seal(Purpose::Session, &macaroon, now_ms);
                LoginResponse { token: token.text, expires_at_ms: token.expires_at_ms }.encode_to_vec()
            }
            _ => {
                self.authenticate(&call).await?;
                let permitted = ROUTES.iter().map(|(.., rpc)| (*rpc).to_owned()).collect();
                GetSessionResponse { permitted, quorum: true, time_ms: now_ms, ..Default::default() }
                    .encode_to_vec()
            }
        };
        let output = DynamicMessage::decode(method.output(), output.as_slice());
        let mut text = String::new();
        self.messages.write(
            &output.map_err(|error| Status::internal(error.to_string()))?,
            HtmlEscaping::Plain,
            &mut text,
        );
        Ok(text)
    }

    /// Checks the macaroon with LND. A refusal becomes UNAUTHENTICATED, at which the console shows its login form.
    async fn authenticate(&self, call: &JsonCall<'_>) -> Result<(), Status> {
        self.firewall.admit(call.request::<()>()?).await.map_err(|status| match status.code() {
            tonic::Code::Unavailable | tonic::Code::DeadlineExceeded => status,
            _ => Status::unauthenticated(format!(
                "LND does not allow this macaroon to intercept HTLCs: {}",
                status.message()
            )),
        })
    }
}

struct JsonCall<'a> {
    request: &'a Parts,
    method: &'a MethodDescriptor,
    macaroon: &'a [u8],
}

impl JsonCall<'_> {
    /// Builds the gRPC request from the URL's query.
    fn request<T: Message + Default>(&self) -> Result<tonic::Request<T>, Status> {
        let mut input = DynamicMessage::new(self.method.input());
        let query = self.request.uri.query().unwrap_or_default();
        fields::from_query(&mut input, query, &[])
            .map_err(|error| Status::invalid_argument(format!("{error:#}")))?;
        let mut request =
            tonic::Request::new(input.transcode_to().map_err(|error| Status::internal(error.to_string()))?);
        let macaroon =
            hex::encode(self.macaroon).parse().map_err(|_| Status::internal("invalid metadata"))?;
        request.metadata_mut().insert("macaroon", macaroon);
        Ok(request)
    }
}

fn encoded<T: Message>(response: Result<tonic::Response<T>, Status>) -> Result<Vec<u8>, Status> {
    Ok(response?.into_inner().encode_to_vec())
}
