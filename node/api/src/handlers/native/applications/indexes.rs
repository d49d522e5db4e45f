//! Raises the cluster's indexes above those of a node that an application moves from.

use super::commit;
use crate::handlers::shared::context::Context;
use crate::handlers::shared::error::ApiError;
use mux_proto::mux::v1::LastIndexes;
use mux_raft::machine::applications::ApplicationCommand;
use tokio::time::Instant;

pub(super) async fn raise(
    context: &Context,
    wanted: LastIndexes,
    deadline: Instant,
) -> Result<LastIndexes, ApiError> {
    if wanted != LastIndexes::default() {
        let LastIndexes { add_index, settle_index, payment_index } = wanted;
        commit(
            context,
            ApplicationCommand::RaiseIndexes { add_index, settle_index, payment_index },
            deadline,
        )
        .await?;
    }
    Ok(context.read_cluster(|state| {
        let (add_index, settle_index) = state.receiving.last_indexes();
        LastIndexes { add_index, settle_index, payment_index: state.payment_sequence() }
    }))
}
