use super::{NodeService, RpcResult, guard};
use mux_proto::verrpc::{Version, VersionRequest, versioner_server::Versioner};
use tonic::{Request, Response};

/// `verrpc.Versioner`, which lnmux calls when it connects. Only the version's text is set.
#[tonic::async_trait]
impl Versioner for NodeService {
    async fn get_version(&self, request: Request<VersionRequest>) -> RpcResult<Version> {
        guard::check(&self.node, &request, "/verrpc.Versioner/GetVersion")?;
        let flags = self.node.read(|core| core.state().flags.unwrap_or_default());
        let version = flags.version.split(' ').next().unwrap_or_default().to_owned();
        Ok(Response::new(Version { version, ..Version::default() }))
    }
}
