//! Passes read-only calls on to the front nodes, over the links' connections.

use super::RpcResult;
use super::context::Context;
use super::lnd_state::{ChannelEvents, LatestPeers};
use futures::StreamExt as _;
use futures::future::join_all;
use futures::stream::FuturesUnordered;
use mux_raft::types::{ApplicationId, NodePubkey, Scope};
use muxd_common::server_paths::log_and_hide_paths;
use muxd_common::task;
use muxd_front_node::{LndError, NodeKind, Refusal};
use muxd_replica::link::{FrontNodeView, Links};
use parking_lot::Mutex;
use prost::Message;
use std::collections::BTreeMap;
use std::sync::Arc;
use std::time::Duration;
use tokio::sync::Semaphore;
use tokio::time::timeout;
use tonic::{Code, Response, Status};

/// The response header that lists the aliases of the front nodes whose data is missing from the response.
const MISSING: &str = "mux-missing-front-nodes";

/// The maximum number of concurrent calls from this replica to one front node. Applications must not be able to slow
/// down the calls that HTLCs wait for.
const CALLS_PER_NODE_MAX: usize = 2;

/// The share of one application, which leaves a call for everybody else.
const CALLS_PER_APPLICATION_MAX: usize = CALLS_PER_NODE_MAX - 1;

/// The calls for which a Core Lightning node's response is complete enough for applications.
const CLN_CALLS: [&str; 2] = ["/lnrpc.Lightning/ListChannels", "/lnrpc.Lightning/GetChanInfo"];

/// The time for a front node to respond, including the wait for earlier calls. It is below LNbits' timeout of 5 s.
pub(super) const CALL_TIMEOUT: Duration = Duration::from_secs(4);

/// The state that all relayed calls share.
#[derive(Default)]
pub(crate) struct Relay {
    /// The permits of each front node, and each application's share of them.
    permits: Mutex<BTreeMap<PermitOwner, Arc<Semaphore>>>,
    pub(crate) channel_events: ChannelEvents,
    pub(crate) peers: LatestPeers,
}

type PermitOwner = (NodePubkey, Option<ApplicationId>);

impl Relay {
    fn permits(&self, owner: PermitOwner) -> Arc<Semaphore> {
        let count = if owner.1.is_some() { CALLS_PER_APPLICATION_MAX } else { CALLS_PER_NODE_MAX };
        Arc::clone(self.permits.lock().entry(owner).or_insert_with(|| Arc::new(Semaphore::new(count))))
    }

    /// Runs a call to a front node within the node's limit and the caller's share.
    pub(super) async fn run<T: Send + 'static>(
        &self,
        node: NodePubkey,
        scope: Scope,
        call: impl Future<Output = T> + Send + 'static,
    ) -> Option<T> {
        let shared = limited(self.permits((node, None)), call);
        match scope.application() {
            None => shared.await,
            owner => limited(self.permits((node, owner)), shared).await.flatten(),
        }
    }
}

/// The reason why a front node gave no response. A later variant is more relevant to the caller.
#[derive(Debug, PartialEq, Eq, PartialOrd, Ord)]
enum Failure {
    Unreachable,
    NotFound(String),
    /// Another error from LND, with its gRPC code.
    Lnd(i32, String),
    /// The macaroon of the front node with this alias does not permit the call.
    Denied(String),
}

impl Failure {
    fn of(alias: &str, error: LndError) -> Self {
        match error {
            LndError::Refused(Refusal::Macaroon { .. }) => Self::Denied(alias.to_owned()),
            LndError::Rpc { code: Code::NotFound, message, .. } => {
                Self::NotFound(log_and_hide_paths(&message).into())
            }
            LndError::Rpc { code: Code::Unavailable | Code::Cancelled | Code::Internal, .. } => {
                Self::Unreachable
            }
            LndError::Rpc { code: Code::Unimplemented, .. } => Self::Lnd(
                Code::Unimplemented.into(),
                format!("front node {alias} does not implement this call"),
            ),
            LndError::Rpc { code, message, .. } => {
                Self::Lnd(code.into(), log_and_hide_paths(&message).into())
            }
            LndError::Refused(_)
            | LndError::Unreachable { .. }
            | LndError::NotActive { .. }
            | LndError::Deadline { .. }
            | LndError::Replaced => Self::Unreachable,
        }
    }

    /// Returns the most relevant of all nodes' failures. An unreachable node may know what the others did not find.
    fn of_all(mut failures: Vec<Self>) -> Self {
        if failures.contains(&Self::Unreachable) {
            failures.retain(|failure| !matches!(failure, Self::NotFound(_)));
        }
        failures.into_iter().max().unwrap_or(Self::Unreachable)
    }

    fn status(self, path: &str) -> Status {
        match self {
            Self::Unreachable => Status::unavailable(
                "this replica cannot reach the front nodes: retry, or use another replica",
            ),
            Self::NotFound(message) => Status::not_found(message),
            Self::Lnd(code, message) => Status::new(code.into(), message),
            Self::Denied(alias) => denied(&alias, path),
        }
    }
}

/// Returns the error for a call that a front node's macaroon does not permit.
pub(crate) fn denied(alias: &str, path: &str) -> Status {
    Status::failed_precondition(format!(
        "the cluster's macaroon for front node {alias} does not permit this call: to add uri:{path}, {}",
        muxd_front_node::RENEW_JOIN_FILE
    ))
}

/// Returns this replica's view of the front nodes, sorted by alias.
pub(crate) fn front_nodes(context: &Context) -> Vec<FrontNodeView> {
    let mut all = context.running_links.get().map(Links::views).unwrap_or_default();
    all.sort_by(|one, other| one.alias.cmp(&other.alias));
    all
}

/// Returns the front nodes that serve the call with this gRPC path.
pub(crate) fn serving(context: &Context, path: &str) -> Vec<FrontNodeView> {
    let mut nodes = front_nodes(context);
    nodes.retain(|node| node.kind != Some(NodeKind::Cln) || CLN_CALLS.contains(&path));
    nodes
}

/// Returns the error for a call that only LND serves, if all front nodes run Core Lightning.
fn require_server(context: &Context, serving: &[FrontNodeView], path: &str) -> Result<(), Status> {
    if serving.is_empty() && !front_nodes(context).is_empty() {
        return Err(Status::unimplemented(format!("{path} needs an LND front node")));
    }
    Ok(())
}

/// Calls every front node, and combines the responses with `merge`. Front nodes that fail are listed in a response
/// header. A missing permission fails the whole call, because the response would otherwise stay incomplete unnoticed.
pub(crate) async fn merged<In, Out>(
    context: &Context,
    path: &'static str,
    request: In,
    merge: impl Fn(&mut Out, Out),
) -> RpcResult<Out>
where
    In: Message + Clone + 'static,
    Out: Message + Default + 'static,
{
    merged_or(context, path, request, merge, |_| Ok(Out::default())).await
}

/// Like [`merged`], but `instead` responds for each front node that fails.
pub(crate) async fn merged_or<In, Out>(
    context: &Context,
    path: &'static str,
    request: In,
    merge: impl Fn(&mut Out, Out),
    instead: impl Fn(&FrontNodeView) -> Result<Out, Status>,
) -> RpcResult<Out>
where
    In: Message + Clone + 'static,
    Out: Message + Default + 'static,
{
    // Channels and peers have the balances and pending HTLCs of all applications.
    if context.scope() != Scope::Cluster {
        return Ok(Response::new(Out::default()));
    }
    let nodes = serving(context, path);
    require_server(context, &nodes, path)?;
    let responses = join_all(nodes.iter().map(|node| call(context, node, path, request.clone()))).await;
    let (mut all, mut missing, mut worst) = (Out::default(), Vec::new(), Failure::Unreachable);
    for (node, response) in nodes.iter().zip(responses) {
        match response {
            Ok(response) => merge(&mut all, response),
            Err(failure) => {
                missing.push(node);
                worst = worst.max(failure);
            }
        }
    }
    if missing.len() == nodes.len() || matches!(worst, Failure::Denied(_)) {
        return Err(worst.status(path));
    }
    for node in &missing {
        merge(&mut all, instead(node)?);
    }
    Ok(with_missing(all, &Vec::from_iter(missing.iter().map(|node| node.alias.clone()))))
}

/// Calls every front node, and returns each one's alias and result. Use it only for RPCs that are closed to applications.
pub(crate) async fn call_each<In, Out>(
    context: &Context,
    path: &'static str,
    request: In,
) -> Vec<(String, Result<Out, Status>)>
where
    In: Message + Clone + 'static,
    Out: Message + Default + 'static,
{
    let nodes = serving(context, path);
    let responses = join_all(nodes.iter().map(|node| call(context, node, path, request.clone()))).await;
    let status = |failure: Failure| match failure {
        Failure::Unreachable => Status::unavailable("this replica cannot reach the front node"),
        other => other.status(path),
    };
    nodes.into_iter().zip(responses).map(|(node, response)| (node.alias, response.map_err(status))).collect()
}

/// Calls every front node, and returns the first successful response.
pub(crate) async fn first<In, Out>(context: &Context, path: &'static str, request: In) -> Result<Out, Status>
where
    In: Message + Clone + 'static,
    Out: Message + Default + 'static,
{
    let nodes = serving(context, path);
    require_server(context, &nodes, path)?;
    let mut calls = FuturesUnordered::new();
    for node in &nodes {
        calls.push(call(context, node, path, request.clone()));
    }
    let mut failures = Vec::new();
    while let Some(response) = calls.next().await {
        match response {
            Ok(response) => return Ok(response),
            Err(failure) => failures.push(failure),
        }
    }
    Err(Failure::of_all(failures).status(path))
}

async fn call<In, Out>(
    context: &Context,
    node: &FrontNodeView,
    path: &'static str,
    request: In,
) -> Result<Out, Failure>
where
    In: Message + 'static,
    Out: Message + Default + 'static,
{
    let client = node.client.clone().ok_or(Failure::Unreachable)?;
    let call = Box::pin(async move { client.relay(path, request).await });
    timeout(CALL_TIMEOUT, context.relay.run(node.node, context.scope(), call))
        .await
        .ok()
        .flatten()
        .ok_or(Failure::Unreachable)?
        .map_err(|error| Failure::of(&node.alias, error))
}

/// Runs `call` with a permit. A call that has started keeps its permit until it ends, even if its caller leaves, because
/// LND does not stop working on a cancelled call.
async fn limited<T: Send + 'static>(
    permits: Arc<Semaphore>,
    call: impl Future<Output = T> + Send + 'static,
) -> Option<T> {
    let permit = permits.acquire_owned().await.ok()?;
    let call = Box::pin(call);
    let task = task::spawn(async move {
        let _permit = permit;
        call.await
    });
    task.await.ok()
}

/// Builds a response that lacks the data of the front nodes with these aliases.
pub(crate) fn with_missing<T>(message: T, aliases: &[String]) -> Response<T> {
    let mut response = Response::new(message);
    // Omit the header if an alias is not a valid header value.
    if !aliases.is_empty()
        && let Ok(aliases) = aliases.join(", ").parse()
    {
        response.metadata_mut().insert(MISSING, aliases);
    }
    response
}

#[cfg(test)]
mod tests {
    use super::*;
    use tokio::time::sleep;

    #[test]
    fn a_relayed_call_returns_not_found_only_if_every_node_reports_not_found() {
        let not_found = || Failure::NotFound("no edge".into());
        assert_eq!(Failure::of_all(vec![not_found(), not_found()]), not_found());
        assert_eq!(Failure::of_all(vec![not_found(), Failure::Unreachable]), Failure::Unreachable);
    }

    #[test]
    fn a_relayed_lnd_error_has_its_file_paths_removed() {
        let message = "write /home/lnd/.lnd/channel.db: no space left on device".into();
        let failure = Failure::of("alice", LndError::Rpc { call: "Relay", code: Code::Unknown, message });
        assert_eq!(failure.status("").message(), "write [details are in the replica's log output]");
    }

    #[tokio::test(start_paused = true)]
    async fn a_flood_of_relayed_calls_from_one_application_does_not_block_another() {
        let (relay, node) = (Relay::default(), NodePubkey([2; 33]));
        let [busy, other] = [1, 2].map(|id| Scope::of(ApplicationId::new(id)));
        let flood = join_all((0..10).map(|_| relay.run(node, busy, sleep(CALL_TIMEOUT))));
        let call = async {
            sleep(CALL_TIMEOUT / 4).await;
            timeout(CALL_TIMEOUT / 4, relay.run(node, other, async { 7 })).await
        };
        assert_eq!(tokio::join!(flood, call).1, Ok(Some(7)));
    }

    #[tokio::test(start_paused = true)]
    async fn an_abandoned_call_keeps_its_permit_until_it_completes() {
        let permits = Arc::new(Semaphore::new(1));
        let slow = limited(Arc::clone(&permits), sleep(2 * CALL_TIMEOUT));
        assert!(timeout(CALL_TIMEOUT, slow).await.is_err());
        assert_eq!(permits.available_permits(), 0);
        assert_eq!(limited(permits, async { 7 }).await, Some(7));
    }
}
