//! Compiles the .proto files with protox, so that protoc does not have to be installed.

use std::{env, error::Error, path::PathBuf};

use prost::Message as _;

const FILES: &[&str] = &[
    "lnd/lightning.proto",
    "lnd/stateservice.proto",
    "lnd/router.proto",
    "lnd/chainnotifier.proto",
    "lnd/chainkit.proto",
    "lnmux/lnmux.proto",
    "mux/v1/mux.proto",
    "mux/v1/webhook.proto",
    "mux/v1/firewall.proto",
    "mux/v1/hints.proto",
    "mux/v1/console.proto",
    "mux/v1/sending.proto",
    "mux/v1/books.proto",
    "mux/raft/v1/raft.proto",
    "mux/raft/v1/relay.proto",
    "mux/proxy/v1/proxy.proto",
    "lndsim/v1/control.proto",
];

/// LND's API as the simulated node serves it. These are separate files for the same packages, so that the simulator
/// shares no definitions with the client.
const SIMULATED: &[&str] = &[
    "lndsim/lnd/lightning.proto",
    "lndsim/lnd/payments.proto",
    "lndsim/lnd/state.proto",
    "lndsim/lnd/router.proto",
    "lndsim/lnd/chain.proto",
    // The only shared file: the tests against a real LND check its four fields.
    "lnd/chainkit.proto",
];

/// LND's API as replicas serve it to applications. These files declare the same packages as the client's, so they are
/// compiled separately.
const SERVED: &[&str] = &[
    "lndapi/lightning.proto",
    "lndapi/stateservice.proto",
    "lndapi/invoices.proto",
    "lndapi/version.proto",
    "lndapi/nodes.proto",
    "lndapi/chainnotifier.proto",
    "lndapi/payments.proto",
    "lndapi/router.proto",
];

/// The methods of `lnrpc.Lightning` that were added after the generated trait was released. muxd routes them by path.
const ROUTED_BY_PATH: &[&str] = &[
    "ListChannels",
    "PendingChannels",
    "ClosedChannels",
    "SubscribeChannelEvents",
    "ListPeers",
    "FeeReport",
    "EstimateFee",
    "GetNodeInfo",
    "GetChanInfo",
    "GetTransactions",
    "ForwardingHistory",
    "SignMessage",
    "VerifyMessage",
];

fn main() -> Result<(), Box<dyn Error>> {
    let descriptors = protox::compile(FILES, ["."])?;
    let out = PathBuf::from(env::var("OUT_DIR")?);
    std::fs::write(out.join("descriptors.bin"), descriptors.encode_to_vec())?;
    tonic_prost_build::configure().bytes(".").compile_fds(descriptors)?;
    let simulated = out.join("lndsim");
    std::fs::create_dir_all(&simulated)?;
    let descriptors = protox::compile(SIMULATED, ["."])?;
    tonic_prost_build::configure()
        .bytes(".")
        .build_client(false)
        .out_dir(simulated)
        .compile_fds(descriptors)?;
    let served = out.join("lndapi");
    std::fs::create_dir_all(&served)?;
    let mut descriptors = protox::compile(SERVED, ["."])?;
    std::fs::write(served.join("descriptors.bin"), descriptors.encode_to_vec())?;
    // muxd routes the calls about outgoing payments by path, so implementers of the `Lightning` trait need no methods for them.
    let services = descriptors.file.iter_mut().flat_map(|file| &mut file.service);
    for service in services.filter(|service| service.name() == "Lightning") {
        service.method.retain(|method| !ROUTED_BY_PATH.contains(&method.name()));
        service.method.retain(|method| !method.name().starts_with("Send") && method.name() != "ListPayments");
    }
    tonic_prost_build::configure().bytes(".").out_dir(served).compile_fds(descriptors)?;
    for file in FILES.iter().chain(SIMULATED).chain(SERVED) {
        println!("cargo:rerun-if-changed={file}");
    }
    Ok(())
}
