//! `muxd setup` on a simulated LND.

use crate::support::{SOON, WithMacaroon, channel_to, connect, control, wait};
use clap::Parser;
use metrics_exporter_prometheus::PrometheusBuilder;
use mux_proto::lndsim::v1 as ctl;
use mux_proto::lnrpc::{CheckMacPermRequest, ListPaymentsRequest, lightning_client::LightningClient};
use mux_testbed::cluster::{fetch, until};
use mux_testbed::lndsim::{Config, RunningNode, Server};
use muxd_front_node::join::JoinFile;
use muxd_front_node::permissions::{LINK, TAKE_OVER};
use muxd_proxy::{Proxy, ProxyConfig, SetupOptions, SetupOutcome, check_connection, set_up};
use tonic::service::interceptor::InterceptedService;

#[derive(Parser)]
struct CommandLine {
    #[command(flatten)]
    options: SetupOptions,
}

async fn run_setup(node: &RunningNode, flags: &[&str]) -> SetupOutcome {
    let (dir, ready) = (node.dir(), node.ready());
    let conf = format!("rpclisten={}\nadminmacaroonpath={}\n", ready.grpc, ready.macaroon.display());
    std::fs::write(dir.join("lnd.conf"), conf).unwrap();
    let arguments = ["setup", "--lnd-dir", dir.to_str().unwrap()].into_iter().chain(flags.iter().copied());
    let CommandLine { options } = CommandLine::parse_from(arguments);
    Box::pin(set_up(&options, dir)).await.unwrap()
}

/// Starts the proxy from the files of `muxd setup`, on ports that no other test uses.
async fn start_proxy(node: &RunningNode, outcome: &SetupOutcome) -> (Proxy, ProxyConfig) {
    let (mut config, _) = ProxyConfig::load(&outcome.config, &[]).unwrap();
    config.cluster.as_mut().unwrap().listen.set_port(0);
    config.metrics.listen.set_port(0);
    config.lnd.peer_address = Some(node.ready().peer_address.to_string());
    let metrics = PrometheusBuilder::new().build_recorder().handle();
    let proxy = Box::pin(Proxy::start(&config, metrics, None)).await.unwrap();
    (proxy, config)
}

async fn wait_for_readiness_page(proxy: &Proxy, part: &str) {
    let has_part = || async {
        let page = String::from_utf8(fetch(proxy.http(), "/readyz").await.unwrap()).unwrap();
        page.contains(part).then_some(())
    };
    until(part, SOON, has_part).await.unwrap();
}

#[tokio::test]
async fn a_node_is_set_up_before_its_restart_and_the_proxy_takes_the_slot_afterwards() {
    let node = Server::start(Config::new("alice")).await.unwrap();
    let mut control = control(&node).await;
    let flags = |on| ctl::SetFlagsRequest {
        require_interceptor: Some(on),
        store_final_htlc_resolutions: Some(on),
        ..ctl::SetFlagsRequest::default()
    };
    control.set_flags(flags(false)).await.unwrap();
    let outcome = run_setup(&node, &[]).await;
    assert!(outcome.written.contains(&outcome.join_file), "{outcome:?}");
    let step = outcome.lnd_restart.as_deref().unwrap();
    for line in ["requireinterceptor=true", "store-final-htlc-resolutions=true", "; For BOLT 12 offers"] {
        assert!(step.contains(line), "{step}");
    }

    let (proxy, config) = start_proxy(&node, &outcome).await;
    wait_for_readiness_page(&proxy, "--requireinterceptor").await;
    wait(&node, |state| !state.interceptor_connected).await;
    let refusal = Box::pin(check_connection(&config)).await.unwrap_err().to_string();
    assert!(refusal.contains("--requireinterceptor and --store-final-htlc-resolutions"), "{refusal}");

    let power = |power: ctl::Power| ctl::SetWalletStateRequest { power: power.into() };
    control.set_wallet_state(power(ctl::Power::Down)).await.unwrap();
    control.set_flags(flags(true)).await.unwrap();
    control.set_wallet_state(power(ctl::Power::ServerActive)).await.unwrap();
    wait(&node, |state| state.interceptor_connected).await;
    wait_for_readiness_page(&proxy, "HTTP/1.1 200").await;
    let again = run_setup(&node, &[]).await;
    assert!(again.written.is_empty(), "{again:?}");
    assert!(!again.lnd_restart.unwrap_or_default().contains("requireinterceptor"));
    proxy.stop().await;
}

#[tokio::test]
async fn the_link_macaroon_permits_a_take_over_from_the_first_run_with_the_flag_on() {
    let node = Server::start(Config::new("alice")).await.unwrap();
    let (proxy, _) = start_proxy(&node, &run_setup(&node, &[]).await).await;
    wait_for_readiness_page(&proxy, "HTTP/1.1 200").await;
    let mut admin = LightningClient::new(connect(&node).await);
    let cluster_port = channel_to(proxy.addresses()[0], &node.tls_cert_pem()).await;
    let mut had_flag = false;
    for (has_flag, is_new) in [(false, false), (true, true), (true, false), (false, false)] {
        had_flag |= has_flag;
        let outcome = run_setup(&node, has_flag.then_some("--take-over").as_slice()).await;
        assert_eq!(outcome.written.contains(&outcome.join_file), is_new, "{outcome:?}");
        let macaroon = JoinFile::read(&outcome.join_file).unwrap().macaroon;
        for method in LINK.methods.iter().chain(TAKE_OVER.methods) {
            let request = CheckMacPermRequest {
                macaroon: macaroon.clone().into(),
                full_method: (*method).to_owned(),
                ..CheckMacPermRequest::default()
            };
            let is_permitted = admin.check_macaroon_permissions(request).await.is_ok();
            assert_eq!(is_permitted, had_flag || LINK.methods.contains(method), "{method}");
        }
        let link = InterceptedService::new(cluster_port.clone(), WithMacaroon(Some(hex::encode(&macaroon))));
        let listed = LightningClient::new(link).list_payments(ListPaymentsRequest::default()).await;
        assert_eq!(listed.is_ok(), had_flag, "{listed:?}");
    }
    proxy.stop().await;
}
