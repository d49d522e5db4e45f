//! The behaviour of LND on which the cutoff of outgoing payments relies, and a sender that is paused before it sends.

use crate::network::payouts::{Order, Payouts, SEND, payments, succeeded};
use crate::network::{Backend, Lnd, TIMEOUT, tls, wait_until};
use bytes::Bytes;
use http_body_util::{BodyExt as _, StreamBody};
use hyper_util::rt::{TokioExecutor, TokioIo};
use mux_proto::lnrpc::payment::PaymentStatus;
use mux_proto::mux::v1::{GetSendingStatusRequest, GetSendingStatusResponse};
use mux_proto::routerrpc::SendPaymentRequest;
use mux_testbed::cluster::until;
use muxd_replica::macaroon::{Macaroon, expiry_caveat};
use prost::Message as _;
use rustix::fs::{CWD, Mode, mkfifoat};
use rustix::process::{Pid, WaitId, WaitIdOptions, waitid};
use std::net::SocketAddr;
use std::time::{Duration, SystemTime};
use tokio::time::sleep;
use tonic::Code;

/// The validity of a request's macaroon, and its gRPC deadline.
const SHORT: Duration = Duration::from_secs(2);

/// A request whose client never cancels it, like a paused replica.
struct SlowRequest {
    /// The time at which the macaroon expires.
    expires: SystemTime,
    has_deadline: bool,
    /// The time between the headers and the body.
    body_delay: Duration,
}

impl SlowRequest {
    /// Sends the request and returns the response's error message, if it has no stream, once the call has ended.
    async fn send(self, lnd: &Lnd, address: SocketAddr, order: &Order) -> Option<String> {
        let expires_ms = self.expires.duration_since(SystemTime::UNIX_EPOCH).unwrap().as_millis();
        let macaroon = Macaroon::parse(&std::fs::read(lnd.macaroon_file()).unwrap()).unwrap();
        let macaroon = macaroon.with_caveat(&expiry_caveat(expires_ms.try_into().unwrap()).unwrap());
        let message =
            SendPaymentRequest { cancelable: true, no_inflight_updates: false, ..order.request.clone() };
        let length = u32::try_from(message.encoded_len()).unwrap().to_be_bytes();
        let frame = Bytes::from([&[0][..], &length, &message.encode_to_vec()].concat());
        let body = StreamBody::new(Box::pin(futures::stream::once(async move {
            sleep(self.body_delay).await;
            Ok::<_, !>(http_body::Frame::data(frame))
        })));
        let mut request = http::Request::post(format!("https://localhost{SEND}"))
            .header("content-type", "application/grpc")
            .header("te", "trailers")
            .header("macaroon", hex::encode(macaroon.to_bytes()));
        if self.has_deadline {
            request = request.header("grpc-timeout", format!("{}S", SHORT.as_secs()));
        }
        let stream = TokioIo::new(tls(address, &lnd.tls_cert, true).await.unwrap());
        let (mut sender, connection) =
            hyper::client::conn::http2::handshake(TokioExecutor::new(), stream).await.unwrap();
        tokio::spawn(connection);
        let response = sender.send_request(request.body(body).unwrap()).await.ok()?;
        let refusal =
            tonic::Status::from_header_map(response.headers()).map(|status| status.message().to_owned());
        // A reset ends the call too.
        let _ = response.into_body().collect().await;
        refusal
    }
}

scenario!(lnd: lnd_sends_no_htlc_after_the_expiry_and_the_deadline);
async fn lnd_sends_no_htlc_after_the_expiry_and_the_deadline(backend: Backend) {
    let mut setup = Payouts::start(backend, Some((1, 1))).await;
    let request = |has_deadline, body_delay| SlowRequest {
        expires: SystemTime::now() + SHORT,
        has_deadline,
        body_delay,
    };
    let mut controls = Vec::new();
    for address in [setup.network.fronts[0].grpc, setup.network.proxies[0].address] {
        let (alice, order) = (&setup.network.fronts[0], setup.order(100).await);
        setup.network.step("a request that arrives after its expiry is refused");
        let late = SlowRequest { expires: SystemTime::now(), ..request(true, Duration::ZERO) };
        assert!(
            late.send(alice, address, &order).await.unwrap().contains("not satisfied: macaroon has expired")
        );

        setup.network.step("a body that arrives after the deadline is not processed");
        tokio::join!(request(true, 2 * SHORT).send(alice, address, &order), sleep(3 * SHORT));
        assert_eq!(order.track(&alice.client).await.unwrap_err().code(), Code::NotFound);

        setup.network.step("without the deadline, LND pays such a body after the expiry");
        let refusal = request(false, 2 * SHORT).send(alice, address, &order).await;
        if address == alice.grpc {
            assert!(succeeded(&order.track(&alice.client).await.unwrap()));
            controls.push(order.hash);
        } else {
            // The proxy passes a payment on only with its body.
            assert!(refusal.unwrap().contains("not satisfied: macaroon has expired"));
        }

        setup.network.step("a payment that waits for the chain backend past the deadline sends no HTLC");
        let order = setup.order(100).await;
        setup.network.fronts_chain.process.pause().unwrap();
        tokio::join!(
            request(true, Duration::ZERO).send(&setup.network.fronts[0], address, &order),
            sleep(2 * SHORT)
        );
        setup.network.fronts_chain.process.resume().unwrap();
    }
    // A later payment shows that LND has had the time to continue with the earlier ones.
    let (alice, last) = (&setup.network.fronts[0], setup.order(100).await);
    assert!(succeeded(&last.send(&alice.client).await.unwrap()));
    controls.push(last.hash);
    let mut records = payments(&alice.client).await;
    records.retain(|payment| !controls.contains(&payment.payment_hash));
    assert_eq!(records.len(), 2, "LND recorded both payments that waited");
    for payment in records {
        println!("a payment that waited is {:?}, {:?}", payment.status(), payment.failure_reason());
        assert!(payment.htlcs.is_empty() && !succeeded(&payment), "{payment:?}");
    }
    setup.network.end().await;
}

scenario!(lnd: a_sender_that_wakes_after_the_takeover_pays_nothing);
async fn a_sender_that_wakes_after_the_takeover_pays_nothing(backend: Backend) {
    let mut setup = Payouts::start(backend, None).await;
    let mut order = setup.order(100).await;
    order.request.timeout_seconds = 1;
    assert!(setup.network.cluster.muxcli(0, &["front-node", "disable", "bob"]).await.unwrap().done());
    // With one node to choose from, the replica reads the macaroon once before the commit and once after it. A pipe
    // blocks the second read.
    let path = setup.paying_macaroon(0);
    let macaroon = std::fs::read(&path).unwrap();
    std::fs::remove_file(&path).unwrap();
    mkfifoat(CWD, &path, Mode::RUSR | Mode::WUSR).unwrap();
    let (client, first) = (setup.clients[0].clone(), order.clone());
    let call = tokio::spawn(async move { first.send(&client).await });
    tokio::fs::write(&path, &macaroon).await.unwrap();
    let is_committed = || async {
        let status = setup.clients[0]
            .call("/mux.v1.SendingService/GetSendingStatus", GetSendingStatusRequest {})
            .await;
        status.ok().filter(|status: &GetSendingStatusResponse| status.in_flight == 1)
    };
    wait_until("the payment is committed", is_committed).await;
    // Opening the pipe for writing waits until the replica reads it.
    let mut pipe = std::fs::OpenOptions::new().write(true).open(&path).unwrap();
    let sender = &mut setup.network.cluster.replicas[0].process;
    sender.pause().unwrap();
    // The other threads run on until one of them has handled the signal.
    let pid = Pid::from_raw(sender.pid().try_into().unwrap()).unwrap();
    waitid(WaitId::Pid(pid), WaitIdOptions::STOPPED).unwrap();
    std::io::Write::write_all(&mut pipe, &macaroon).unwrap();
    drop(pipe);
    std::fs::remove_file(&path).unwrap();
    std::fs::write(&path, &macaroon).unwrap();

    setup.network.step("another replica fences the attempt, and the application pays through bob");
    let failed =
        until("the payment ends", TIMEOUT, || async { order.track(&setup.clients[1]).await.ok() }).await;
    assert_eq!(failed.unwrap().status(), PaymentStatus::Failed);
    for change in [["front-node", "enable", "bob"], ["front-node", "disable", "alice"]] {
        let changed = setup.network.cluster.muxcli(1, &change).await.unwrap();
        assert!(changed.done(), "{changed:?}");
    }
    order.request.timeout_seconds = 60;
    assert!(succeeded(&order.send(&setup.clients[1]).await.unwrap()));

    setup.network.step("the sender wakes");
    setup.network.cluster.replicas[0].process.resume().unwrap();
    assert!(!call.await.unwrap().is_ok_and(|payment| succeeded(&payment)), "the first call's payment failed");
    let caught_up = || async { order.track(&setup.clients[0]).await.ok() };
    assert!(succeeded(&wait_until("the sender has caught up", caught_up).await));
    assert_eq!(payments(&setup.network.fronts[0].client).await, []);
    setup.network.end().await;
}
