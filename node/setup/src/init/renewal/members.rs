//! Finds the members of the cluster, and has each carry out an order.

use super::directory::{ClusterDirectory, Step, VerifiedReport};
use super::{CertificateConnection, RenewedReplica};
use crate::certificates::Certificate;
use anyhow::{bail, ensure};
use bytes::Bytes;
use mux_proto::mux::v1::{EndpointClientCas, GetCertificatesRequest};
use mux_raft::types::ReplicaId;
use std::collections::BTreeMap;
use std::time::Duration;
use tokio::time::{Instant, sleep};

/// The time for which a member that has responded before is asked again. Its peers may be reconnecting.
const RETRY_TIME: Duration = Duration::from_secs(3);
const RETRY_PAUSE: Duration = Duration::from_millis(100);

/// The index of the connection through which a member is reached.
type Route = usize;

pub(super) struct Members<'a> {
    connections: &'a [Box<dyn CertificateConnection>],
    /// The latest report of each member, or the reason why its renewal has ended.
    all: BTreeMap<ReplicaId, Result<(Route, VerifiedReport), String>>,
}

impl<'a> Members<'a> {
    /// Asks the replica at each connection, and then the other members through any of them.
    pub(super) async fn discover(
        connections: &'a [Box<dyn CertificateConnection>],
        directory: &ClusterDirectory,
    ) -> anyhow::Result<Self> {
        let (mut members, mut errors) = (Self { connections, all: BTreeMap::new() }, Vec::new());
        for route in 0..connections.len() {
            match members.fetch(route, 0, directory).await {
                Ok(report) => members.record(route, report),
                Err(error) => errors.push(format!("{error:#}")),
            }
        }
        errors.dedup();
        ensure!(!members.all.is_empty(), "no replica can be renewed: {}", errors.join("; "));
        let others: Vec<ReplicaId> =
            members.all.iter().filter(|one| one.1.is_err()).map(|one| *one.0).collect();
        for id in others {
            for route in 0..connections.len() {
                match members.fetch(route, id, directory).await {
                    Ok(report) => {
                        members.record(route, report);
                        break;
                    }
                    Err(error) => members.fail(id, &error),
                }
            }
        }
        Ok(members)
    }

    /// Checks that all reports list the same members. A removed replica still has a valid key, and must get no new one.
    pub(super) fn require_agreement(&self) -> anyhow::Result<()> {
        for pair in self.reached().windows(2) {
            if let [(one, _, first), (other, _, second)] = pair
                && first.message.members != second.message.members
            {
                bail!(
                    "replicas {one} and {other} list different members, so nothing was changed: wait until both have \
                     caught up, or pass only the addresses of members as --rpc"
                );
            }
        }
        Ok(())
    }

    /// Has each member that has not failed yet carry out a step.
    pub(super) async fn order(&mut self, directory: &ClusterDirectory, step: Step) {
        let routes: Vec<(ReplicaId, Route)> = self.reached().iter().map(|one| (one.0, one.1)).collect();
        for (id, route) in routes {
            match self.order_one(route, id, directory, step).await {
                Ok(report) => self.record(route, report),
                Err(error) => self.fail(id, &error),
            }
        }
    }

    async fn order_one(
        &self,
        route: Route,
        id: ReplicaId,
        directory: &ClusterDirectory,
        step: Step,
    ) -> anyhow::Result<VerifiedReport> {
        let before = self.fetch_again(route, id, directory).await?;
        let order = directory.order(&before, step)?;
        let request = directory.sign(id, &order)?;
        // Only the next report counts, because an order can close the connection that would carry its response.
        let response = self.connections[route].install(request).await;
        let after = self.fetch_again(route, id, directory).await?;
        if after.message.last_order != order.challenge {
            response?;
            bail!("the replica did not confirm the new certificates");
        }
        let loaded = &after.message;
        let is_loaded = |ordered: &str, loaded: &str| {
            ordered.is_empty()
                || Certificate::all_in(ordered.as_bytes()) == Certificate::all_in(loaded.as_bytes())
        };
        ensure!(
            is_loaded(&order.raft_ca, &loaded.raft_ca)
                && is_loaded(&order.raft_cert, &loaded.raft_cert)
                && is_loaded(&order.api_cert, &loaded.api_cert),
            "the replica has not loaded the new certificates: see its log output"
        );
        Ok(after)
    }

    async fn fetch_again(
        &self,
        route: Route,
        id: ReplicaId,
        directory: &ClusterDirectory,
    ) -> anyhow::Result<VerifiedReport> {
        let deadline = Instant::now() + RETRY_TIME;
        loop {
            let report = self.fetch(route, id, directory).await;
            if report.is_ok() || Instant::now() >= deadline {
                return report;
            }
            sleep(RETRY_PAUSE).await;
        }
    }

    async fn fetch(
        &self,
        route: Route,
        replica_id: ReplicaId,
        directory: &ClusterDirectory,
    ) -> anyhow::Result<VerifiedReport> {
        self.send(route, GetCertificatesRequest { replica_id, ..Default::default() }, directory).await
    }

    /// Returns what each member finds at the endpoints of the front nodes. Fails only if no member responds.
    pub(super) async fn endpoints(
        &self,
        directory: &ClusterDirectory,
    ) -> anyhow::Result<Vec<EndpointClientCas>> {
        let mut reports = Vec::new();
        for (replica_id, route, _) in self.reached() {
            let request = GetCertificatesRequest { replica_id, check_endpoints: true, ..Default::default() };
            reports.push(self.send(route, request, directory).await);
        }
        if reports.iter().all(Result::is_err)
            && let Some(Err(why)) = reports.pop()
        {
            return Err(why);
        }
        Ok(reports.into_iter().flatten().flat_map(|report| report.message.endpoints).collect())
    }

    async fn send(
        &self,
        route: Route,
        mut request: GetCertificatesRequest,
        directory: &ClusterDirectory,
    ) -> anyhow::Result<VerifiedReport> {
        request.nonce = Bytes::copy_from_slice(&rand::random::<[u8; 16]>());
        let response = self.connections[route].get(request.clone()).await?;
        directory.verify(&request, &response)
    }

    fn record(&mut self, route: Route, report: VerifiedReport) {
        for id in report.message.members.keys() {
            self.all.entry(*id).or_insert_with(|| Err("it became a member during the renewal".to_owned()));
        }
        self.all.insert(report.message.replica_id, Ok((route, report)));
    }

    fn fail(&mut self, id: ReplicaId, error: &anyhow::Error) {
        self.all.insert(id, Err(format!("{error:#}")));
    }

    pub(super) fn reached(&self) -> Vec<(ReplicaId, Route, &VerifiedReport)> {
        let all = self.all.iter();
        all.filter_map(|(id, one)| one.as_ref().ok().map(|(route, report)| (*id, *route, report))).collect()
    }

    pub(super) fn failures(&self) -> Vec<String> {
        let all = self.all.iter();
        all.filter_map(|(id, one)| one.as_ref().err().map(|why| format!("replica {id}: {why}"))).collect()
    }

    /// Returns the API certificate of each member that has not failed.
    pub(super) fn api_certificates(&self) -> Vec<Certificate> {
        self.reached().iter().map(|one| one.2.api.clone()).collect()
    }

    pub(super) fn results(
        self,
        directory: &ClusterDirectory,
    ) -> BTreeMap<ReplicaId, Result<RenewedReplica, String>> {
        let renewed = |(_, report): (Route, VerifiedReport)| RenewedReplica {
            raft_expires_at_ms: report.raft.expires_at_ms,
            api_expires_at_ms: report.api.expires_at_ms,
            api_issuer: directory.api_issuer(&report.api),
        };
        self.all.into_iter().map(|(id, one)| (id, one.map(renewed))).collect()
    }
}
