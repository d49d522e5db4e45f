//! Makes a call that is given as JSON over gRPC and over REST, at a replica or at LND.

use super::calls::Call;
use super::{FeatureRun, took};
use anyhow::{Context as _, Result, ensure};
use bytes::Bytes;
use http::{Request, Response};
use http_body_util::{BodyExt as _, Full};
use hyper::body::Incoming;
use hyper::client::conn::http1::{SendRequest, handshake};
use hyper_util::rt::TokioIo;
use mux_testbed::real::rpc;
use muxd_access::rpc::Verb;
use muxd_common::rest::{json::MessageDescriptors, read::read};
use percent_encoding::{NON_ALPHANUMERIC, utf8_percent_encode};
use serde_json::Value;
use std::net::SocketAddr;
use std::path::{Path, PathBuf};

pub(super) struct Server {
    pub(super) grpc: rpc::Client,
    rest: SocketAddr,
    tls_cert: PathBuf,
    macaroon: String,
}

impl Server {
    pub(super) fn new(grpc: SocketAddr, rest: SocketAddr, tls_cert: &Path, macaroon: &Path) -> Result<Self> {
        let (mut grpc, macaroon) = (rpc::Client::new(grpc, tls_cert), hex::encode(std::fs::read(macaroon)?));
        grpc.macaroon = Some(macaroon.parse()?);
        Ok(Self { grpc, rest, tls_cert: tls_cert.to_owned(), macaroon })
    }

    /// Times each call until its whole response has arrived, or the first message of a stream.
    pub(super) async fn time_all(
        &self,
        run: &mut FeatureRun,
        calls: impl Iterator<Item = Call<'_>>,
    ) -> Result<()> {
        let (mut descriptors, samples) = (MessageDescriptors::new(mux_proto::LND_DESCRIPTORS)?, run.samples);
        // This adds lnmux's API, which has no REST routes.
        descriptors.pool.decode_file_descriptor_set(mux_proto::DESCRIPTORS)?;
        for Call { name, path, request } in calls {
            let method = descriptors.method(&path[1..]).with_context(|| format!("unknown call {path}"))?;
            let is_stream = method.is_server_streaming();
            run.time(name, "gRPC", samples, async || {
                let request = read(&method.input(), request().to_string().as_bytes())?;
                took(async {
                    Ok(if is_stream {
                        self.grpc.first_update(path, request).await
                    } else {
                        self.grpc.last_update(path, request).await
                    }?)
                })
                .await
            })
            .await;
            let Some((verb, route)) = muxd_access::rpc::find(path).and_then(|rpc| rpc.rest) else { continue };
            let mut connection = self.connect().await?;
            run.time(name, "REST", samples, async || {
                if is_stream {
                    connection = self.connect().await?;
                }
                let request = self.request(verb, route, request())?;
                took(async {
                    let response = send(&mut connection, request).await?;
                    let (status, mut body) = (response.status(), response.into_body());
                    ensure!(status.is_success(), "{status}: {:?}", body.collect().await?.to_bytes());
                    while body.frame().await.transpose()?.is_some() && !is_stream {}
                    Ok(())
                })
                .await
            })
            .await;
        }
        Ok(())
    }

    pub(super) async fn connect(&self) -> Result<SendRequest<Full<Bytes>>> {
        let (sender, connection) =
            handshake(TokioIo::new(rpc::tls(self.rest, &self.tls_cert, false).await?)).await?;
        tokio::spawn(connection);
        Ok(sender)
    }

    pub(super) fn request(&self, verb: Verb, route: &str, fields: Value) -> Result<Request<Full<Bytes>>> {
        let request =
            Request::builder().header("host", "localhost").header("grpc-metadata-macaroon", &self.macaroon);
        if matches!(verb, Verb::Post) {
            return Ok(request.method("POST").uri(route).body(fields.to_string().into())?);
        }
        let (mut path, mut query) = (route.to_owned(), Vec::new());
        for (name, values) in fields.as_object().into_iter().flatten() {
            for value in values.as_array().map_or_else(|| std::slice::from_ref(values), Vec::as_slice) {
                let text = value.as_str().map_or_else(|| value.to_string(), str::to_owned);
                let (text, place) =
                    (utf8_percent_encode(&text, NON_ALPHANUMERIC).to_string(), format!("{{{name}}}"));
                if path.contains(&place) {
                    path = path.replace(&place, &text)
                } else {
                    query.push(format!("{name}={text}"))
                }
            }
        }
        Ok(request.uri(format!("{path}?{}", query.join("&"))).body(Full::default())?)
    }
}

pub(super) async fn send(
    connection: &mut SendRequest<Full<Bytes>>,
    request: Request<Full<Bytes>>,
) -> Result<Response<Incoming>> {
    connection.ready().await?;
    Ok(connection.send_request(request).await?)
}
