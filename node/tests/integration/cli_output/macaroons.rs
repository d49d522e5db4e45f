//! Tests `muxcli bakemacaroon` and `muxcli macaroon` against a service that implements only the macaroon RPCs.

use super::server::Server;
use super::{bare, run, succeeded, text};
use mux_proto::lnrpc::lightning_server::{Lightning, LightningServer};
use mux_proto::lnrpc::*;
use muxd_access::macaroon::calls;
use muxd_replica::macaroon::{Bakery, Macaroon};
use std::net::SocketAddr;
use std::os::unix::fs::PermissionsExt as _;
use std::path::Path;
use std::process::Output;
use std::sync::{Arc, Mutex};
use tokio_stream::wrappers::TcpListenerStream;
use tonic::transport::{Identity, ServerTlsConfig};
use tonic::{Request, Response, Status};

type RpcResult<T> = Result<Response<T>, Status>;

/// Root key ids, each with whether it is revoked.
type RootKeys = Arc<Mutex<Vec<(u64, bool)>>>;

struct MacaroonService {
    bakery: Bakery,
    log: RootKeys,
}

impl MacaroonService {
    fn is_revoked(&self, id: u64) -> bool {
        self.log.lock().unwrap().contains(&(id, true))
    }

    fn logged(&self) -> Vec<u64> {
        self.log.lock().unwrap().iter().map(|(id, _)| *id).collect()
    }
}

#[tonic::async_trait]
impl Lightning for MacaroonService {
    async fn bake_macaroon(&self, request: Request<BakeMacaroonRequest>) -> RpcResult<BakeMacaroonResponse> {
        let request = request.into_inner();
        let baked = calls::bake(&self.bakery, &request, &|id| self.is_revoked(id), &[1; 16])?;
        self.log.lock().unwrap().push((request.root_key_id, false));
        Ok(Response::new(BakeMacaroonResponse { macaroon: hex::encode(baked.to_bytes()) }))
    }
    async fn list_macaroon_i_ds(
        &self,
        _: Request<ListMacaroonIDsRequest>,
    ) -> RpcResult<ListMacaroonIDsResponse> {
        Ok(Response::new(calls::list_ids(self.logged(), &|id| self.is_revoked(id))))
    }
    async fn delete_macaroon_id(
        &self,
        request: Request<DeleteMacaroonIdRequest>,
    ) -> RpcResult<DeleteMacaroonIdResponse> {
        let request = request.into_inner();
        let deleted = calls::delete_id(&request, self.logged(), &|id| self.is_revoked(id))?;
        self.log.lock().unwrap().push((request.root_key_id, true));
        Ok(Response::new(DeleteMacaroonIdResponse { deleted }))
    }
}

async fn serve(server: &Server) -> SocketAddr {
    let baker = MacaroonService { bakery: Bakery::new(&server.keys), log: RootKeys::default() };
    let own = &server.files.replicas[0].dir;
    let [cert, key] = ["api.pem", "api.key"].map(|name| std::fs::read(own.join(name)).unwrap());
    let tls = ServerTlsConfig::new().identity(Identity::from_pem(cert, key));
    let listener = tokio::net::TcpListener::bind("127.0.0.1:0").await.unwrap();
    let address = listener.local_addr().unwrap();
    let router =
        tonic::transport::Server::builder().tls_config(tls).unwrap().add_service(LightningServer::new(baker));
    tokio::spawn(router.serve_with_incoming(TcpListenerStream::new(listener)));
    address
}

async fn muxcli(server: &Server, address: SocketAddr, arguments: &[&str]) -> Output {
    let mut command = bare(arguments);
    command.arg("--rpc").arg(address.to_string()).arg("--tls-cert").arg(&server.files.api_cert);
    run(command).await
}

fn read(file: &Path) -> Macaroon {
    Macaroon::parse(&std::fs::read(file).unwrap()).unwrap()
}

#[tokio::test]
async fn macaroons_are_baked_listed_and_revoked() {
    let server = Server::start().await;
    let address = serve(&server).await;
    let muxcli = async |arguments: &[&str]| muxcli(&server, address, arguments).await;
    let file = server.files.dir.join("shop.macaroon");
    let name = file.to_str().unwrap();

    let words = ["bakemacaroon", "invoices:read", "uri:/lnrpc.Lightning/AddInvoice", "--root-key-id", "7"];
    let shown = succeeded(muxcli(&words).await);
    let permissions = ["invoices:read", "uri:/lnrpc.Lightning/AddInvoice"].map(|word| word.parse().unwrap());
    let expected = Bakery::new(&server.keys).bake(7, &permissions, &[1; 16]);
    assert_eq!(text(&shown.stdout), format!("{}\n", hex::encode(expected.to_bytes())));

    let conditions = ["--save-to", name, "--ip-address", "10.1.2.3", "--valid-for", "1h"];
    let saved = muxcli(&[&words[..], &conditions].concat()).await;
    assert_eq!(
        text(&saved.stdout),
        format!("saved the macaroon to {name}; to revoke it, run: muxcli macaroon revoke 7\n")
    );
    assert_eq!(std::fs::metadata(&file).unwrap().permissions().mode() & 0o777, 0o600);
    assert_eq!(format!("{:?}", read(&file)), "Macaroon(2 caveats, …)");
    let again = muxcli(&[&words[..], &conditions].concat()).await;
    assert_eq!(again.status.code(), Some(1), "a file is never overwritten");

    assert_eq!(text(&muxcli(&["macaroon", "list"]).await.stdout), "0\n7\n1000001\n1000002\n1000003\n");
    let revoked = muxcli(&["macaroon", "revoke", "7"]).await;
    assert_eq!(text(&revoked.stdout), "revoked root key 7 and all macaroons signed with it\n");
    let list = muxcli(&["macaroon", "list", "--json"]).await;
    let list: serde_json::Value = serde_json::from_slice(&list.stdout).unwrap();
    assert_eq!(list, serde_json::json!({ "root_key_ids": [0, 1_000_001, 1_000_002, 1_000_003] }));

    for (arguments, code) in [
        (&["macaroon", "revoke", "0"][..], 1),
        (&words, 1),
        (&["bakemacaroon", "foo:bar"], 1),
        (&["bakemacaroon", "foo"], 2),
        (&["bakemacaroon"], 2),
    ] {
        assert_eq!(muxcli(arguments).await.status.code(), Some(code), "{arguments:?}");
    }
}
