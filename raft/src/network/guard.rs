use super::identity::StoreIdRegistry;
use super::net::CallerId;
use super::partitions::Partitions;
use super::tls::TlsMaterial;
use crate::types::{ReplicaId, StoreId, differ_in_name_only};
use mux_proto::mux::raft::v1 as pb;
use mux_raft_io::InboundConnectionInfo;
use std::sync::Arc;
use tonic::transport::server::TlsConnectInfo;
use tonic::{Request, Status};

/// Authenticates and authorizes requests from other replicas.
#[derive(Clone, Debug)]
pub(crate) struct PeerAuthorizer {
    id: ReplicaId,
    cluster_id: [u8; 32],
    callers: CallerAuth,
    partitions: Partitions,
    stores: StoreIdRegistry,
}

/// The method of identifying callers.
#[derive(Clone, Debug)]
pub(crate) enum CallerAuth {
    /// By the client certificate of the connection.
    ByCertificate(Arc<TlsMaterial>),
    /// By the [`CallerId`] that a custom network attaches to the request.
    ByNet,
}

/// The caller's identity as known from the connection, before any message is read.
#[derive(Debug)]
pub(crate) enum CallerCredentials {
    /// The end-entity certificate (DER). TLS has verified it against the cluster's CA.
    Certificate(Vec<u8>),
    Replica(ReplicaId),
    Unknown,
}

impl PeerAuthorizer {
    pub(crate) fn new(
        id: ReplicaId,
        cluster_id: [u8; 32],
        callers: CallerAuth,
        partitions: Partitions,
        stores: StoreIdRegistry,
    ) -> Self {
        Self { id, cluster_id, callers, partitions, stores }
    }

    pub(crate) fn caller<T>(&self, request: &Request<T>) -> CallerCredentials {
        match self.callers {
            CallerAuth::ByCertificate(_) => {
                let connection = request.extensions().get::<TlsConnectInfo<InboundConnectionInfo>>();
                let chain = connection.and_then(TlsConnectInfo::peer_certs);
                let first = chain.as_ref().and_then(|chain| chain.first());
                first.map_or(CallerCredentials::Unknown, |certificate| {
                    CallerCredentials::Certificate(certificate.to_vec())
                })
            }
            CallerAuth::ByNet => {
                let named = request.extensions().get::<CallerId>();
                named.map_or(CallerCredentials::Unknown, |CallerId(id)| CallerCredentials::Replica(*id))
            }
        }
    }

    /// Checks that a message is addressed to this replica and comes from this cluster, that the connection belongs to
    /// the claimed sender, and that both replicas use the data directories registered in the Raft log.
    pub(crate) fn check(
        &self,
        header: Option<&pb::Header>,
        caller: &CallerCredentials,
    ) -> Result<ReplicaId, Status> {
        let header = self.check_cluster(header)?;
        // Target 0 matches any replica: a sender with an empty log does not know which id is at which address.
        if header.target != self.id && header.target != 0 {
            return Err(Status::failed_precondition(format!(
                "this is replica {}; the message is for replica {}",
                self.id, header.target,
            )));
        }
        self.check_caller(caller, header.source, self.stores.seat_of_sender(header))?;
        self.check_link(header.source)?;
        self.stores.check(header)?;
        Ok(header.source)
    }

    /// Checks a message from a replica of this cluster that does not know its id yet. Returns the member slot that its
    /// certificate is for and its store id, or `None` if the sender does have an id.
    pub(crate) fn check_nameless(
        &self,
        header: Option<&pb::Header>,
        caller: &CallerCredentials,
    ) -> Result<Option<(ReplicaId, StoreId)>, Status> {
        let header = self.check_cluster(header)?;
        if header.source != 0 {
            return Ok(None);
        }
        if !matches!((&self.callers, caller), (CallerAuth::ByNet, CallerCredentials::Replica(_))) {
            self.check_caller(caller, header.source_seat, header.source_seat)?;
        }
        self.check_link(header.source_seat)?;
        let store = StoreId::try_from(header.source_store.as_ref());
        let store = store.map_err(|_| Status::invalid_argument("invalid store id: expected 16 bytes"))?;
        Ok(Some((header.source_seat, store)))
    }

    fn check_cluster<'a>(&self, header: Option<&'a pb::Header>) -> Result<&'a pb::Header, Status> {
        let header = header.ok_or_else(|| Status::invalid_argument("the message has no header"))?;
        let short = |id: &[u8]| hex::encode(id.get(..8).unwrap_or(id));
        if header.cluster_id.as_ref() != self.cluster_id {
            if differ_in_name_only(&header.cluster_id, &self.cluster_id) {
                return Err(Status::permission_denied(format!(
                    "this is replica {} of cluster {}; the caller belongs to a cluster with the same seed but another name \
                     (cluster.name) or network (cluster.network)",
                    self.id,
                    short(&self.cluster_id),
                )));
            }
            return Err(Status::permission_denied(format!(
                "this is replica {} of cluster {}; the caller belongs to cluster {}, which has another seed \
                 (cluster.seed_file)",
                self.id,
                short(&self.cluster_id),
                short(&header.cluster_id),
            )));
        }
        Ok(header)
    }

    /// Waits while a test has paused archive transfers to the peer.
    pub(super) async fn wait_while_paused(&self, to: ReplicaId) {
        self.partitions.wait_while_paused(to).await;
    }

    fn check_caller(
        &self,
        caller: &CallerCredentials,
        source: ReplicaId,
        seat: ReplicaId,
    ) -> Result<(), Status> {
        match (&self.callers, caller) {
            (CallerAuth::ByCertificate(tls), CallerCredentials::Certificate(certificate)) => {
                tls.check_name(certificate, seat).map_err(|reason| {
                    Status::permission_denied(format!("certificate of replica {source}: {reason:#}"))
                })
            }
            (CallerAuth::ByNet, CallerCredentials::Replica(caller)) if *caller == source => Ok(()),
            (CallerAuth::ByNet, CallerCredentials::Replica(caller)) => {
                Err(Status::permission_denied(format!("replica {caller} claims to be replica {source}")))
            }
            _ => Err(Status::unauthenticated("no client certificate")),
        }
    }

    /// Fails if a simulated partition blocks messages from the peer.
    pub(crate) fn check_link(&self, source: ReplicaId) -> Result<(), Status> {
        self.partitions.check(source, self.id)
    }
}

#[cfg(test)]
mod tests {
    use super::*;
    use crate::consensus::StateCell;
    use crate::latch::FatalErrorLatch;
    use crate::network::tls::test_files;
    use tonic::Code;

    const CLUSTER: [u8; 32] = [7; 32];

    fn stores(id: ReplicaId) -> StoreIdRegistry {
        StoreIdRegistry::new(id, id, StoreId([1; 16]), Arc::new(StateCell::default()), FatalErrorLatch::new())
            .unwrap()
    }

    /// Returns replica 1's result for a message that claims to come from replica 2 and carries the caller id `named`.
    fn check_result(callers: CallerAuth, named: Option<CallerId>) -> Result<ReplicaId, Code> {
        let guard = PeerAuthorizer::new(1, CLUSTER, callers, Partitions::default(), stores(1));
        let mut request = Request::new(());
        if let Some(named) = named {
            request.extensions_mut().insert(named);
        }
        let header = stores(2).header(&CLUSTER, 1);
        guard.check(Some(&header), &guard.caller(&request)).map_err(|status| status.code())
    }

    #[test]
    fn network_authentication_accepts_only_the_caller_id_that_the_network_reports() {
        assert_eq!(check_result(CallerAuth::ByNet, Some(CallerId(2))), Ok(2));
        assert_eq!(check_result(CallerAuth::ByNet, Some(CallerId(3))), Err(Code::PermissionDenied));
        assert_eq!(check_result(CallerAuth::ByNet, None), Err(Code::Unauthenticated));
    }

    #[test]
    fn certificate_authentication_rejects_a_caller_id_without_a_certificate() {
        let dir = tempfile::tempdir().unwrap();
        let tls = Arc::new(TlsMaterial::load(&test_files::write(dir.path()), 1).unwrap());
        assert_eq!(
            check_result(CallerAuth::ByCertificate(tls), Some(CallerId(2))),
            Err(Code::Unauthenticated)
        );
    }
}
