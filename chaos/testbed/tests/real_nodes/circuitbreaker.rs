//! The real circuitbreaker, as an interceptor behind alice's proxy.

use super::{TIMEOUT, free_ports, hub::HubNetwork, on_path, wait_until};
use mux_testbed::cluster::{Executable, Process};
use serde_json::Value;
use std::{ffi::OsString, io, net::SocketAddr, path::PathBuf};
use tokio::io::{AsyncReadExt as _, AsyncWriteExt as _};
use tokio::net::TcpStream;

pub struct Circuitbreaker {
    process: Process,
    http: SocketAddr,
    dir: PathBuf,
}

impl Circuitbreaker {
    /// Starts circuitbreaker with a new database, and waits until it knows alice's peers.
    pub async fn start(net: &HubNetwork) -> Self {
        let executable = Executable::at(on_path("circuitbreaker").expect("put circuitbreaker on the PATH"));
        let [grpc, http] = free_ports();
        let root = net.network.dir.0.path();
        let dir = tempfile::Builder::new().prefix("circuitbreaker-").tempdir_in(root).unwrap().keep();
        let arguments = [
            format!("--rpcserver={}", net.network.proxies[0].interceptors[0]),
            format!("--lnddir={}", root.join(net.alice().name).display()),
            "--network=simnet".to_owned(),
            format!("--configdir={}", dir.display()),
            format!("--listen={grpc}"),
            format!("--httplisten={http}"),
        ];
        let process = Process::start("circuitbreaker", &executable, &arguments.map(OsString::from), &dir);
        let started = Self { process: process.unwrap(), http, dir };
        // It lists the peers after it has opened the interceptor stream.
        let has_peers =
            || async { started.request("GET", "limits", "").await.ok()?["limits"].get(0).map(drop) };
        wait_until("circuitbreaker lists the peers", has_peers).await;
        started
    }

    pub async fn post(&self, method: &str, body: &Value) {
        self.request("POST", method, &body.to_string()).await.unwrap();
    }

    /// Returns the total length of all queues.
    pub async fn queued(&self) -> u64 {
        let peers = self.request("GET", "limits", "").await.unwrap();
        let length = |peer: &Value| peer["queueLen"].as_str().unwrap().parse::<u64>().unwrap();
        peers["limits"].as_array().unwrap().iter().map(length).sum()
    }

    /// Stops circuitbreaker, and returns the path of its database.
    pub async fn stop(mut self) -> PathBuf {
        assert!(self.process.is_running(), "circuitbreaker has exited: see {}", self.process.log().display());
        self.process.terminate(TIMEOUT).await.unwrap();
        self.dir.join("circuitbreaker.db")
    }

    async fn request(&self, verb: &str, method: &str, body: &str) -> io::Result<Value> {
        let mut stream = TcpStream::connect(self.http).await?;
        let request =
            format!("{verb} /api/{method} HTTP/1.0\r\nContent-Length: {}\r\n\r\n{body}", body.len());
        stream.write_all(request.as_bytes()).await?;
        let mut response = String::new();
        stream.read_to_string(&mut response).await?;
        match response.split_once("\r\n\r\n") {
            Some((head, body)) if head.starts_with("HTTP/1.0 200") => Ok(serde_json::from_str(body)?),
            _ => Err(io::Error::other(response)),
        }
    }
}
