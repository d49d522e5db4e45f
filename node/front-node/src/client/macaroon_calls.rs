//! The calls that bake, revoke and examine macaroons. Make them only after [`LndClient::asks_for_macaroons`] has succeeded.

use super::{LndClient, LndError, Refusal};
use crate::permissions::MacaroonRole;
use mux_proto::lnrpc::{
    BakeMacaroonRequest, BakeMacaroonResponse, CheckMacPermRequest, DeleteMacaroonIdRequest,
    DeleteMacaroonIdResponse, MacaroonPermission,
};
use std::collections::BTreeSet;
use tonic::Code;

const BAKE: &str = "/lnrpc.Lightning/BakeMacaroon";
const DELETE: &str = "/lnrpc.Lightning/DeleteMacaroonID";
const CHECK: &str = "/lnrpc.Lightning/CheckMacaroonPermissions";

impl LndClient {
    /// Bakes a macaroon that permits exactly the calls of `role` and `extra`. Earlier macaroons stay valid.
    pub async fn bake(&self, role: MacaroonRole, extra: Option<MacaroonRole>) -> Result<Vec<u8>, LndError> {
        let methods: BTreeSet<&str> =
            extra.into_iter().chain([role]).flat_map(|role| role.methods).copied().collect();
        let permission =
            |method: &&str| MacaroonPermission { entity: "uri".into(), action: (*method).into() };
        let request = BakeMacaroonRequest {
            permissions: methods.iter().map(permission).collect(),
            root_key_id: role.root_key_id,
            allow_external_permissions: false,
        };
        let response: BakeMacaroonResponse = self.relay(BAKE, request).await?;
        hex::decode(response.macaroon).map_err(|error| LndError::Rpc {
            call: BAKE,
            code: Code::Internal,
            message: error.to_string(),
        })
    }

    /// Revokes every macaroon that was baked with the root key of `role`.
    pub async fn revoke(&self, role: MacaroonRole) -> Result<(), LndError> {
        let request = DeleteMacaroonIdRequest { root_key_id: role.root_key_id };
        self.relay::<_, DeleteMacaroonIdResponse>(DELETE, request).await.map(drop)
    }

    /// Returns the calls of `role` that this client's macaroon does not permit.
    pub async fn own_denied_methods(&self, role: MacaroonRole) -> Result<Vec<&'static str>, LndError> {
        let macaroon = hex::decode(self.macaroon.0.read().as_bytes()).unwrap_or_default();
        self.denied_methods(&macaroon, role).await
    }

    /// Returns the calls of `role` for which LND would reject `macaroon`, without making them.
    pub async fn denied_methods(
        &self,
        macaroon: &[u8],
        role: MacaroonRole,
    ) -> Result<Vec<&'static str>, LndError> {
        let mut denied = Vec::new();
        for &method in role.methods {
            let request = CheckMacPermRequest {
                macaroon: macaroon.to_vec().into(),
                permissions: Vec::new(),
                full_method: method.to_owned(),
                check_default_perms_from_full_method: true,
            };
            match self.relay::<_, ()>(CHECK, request).await {
                Ok(()) => {}
                Err(
                    LndError::Refused(Refusal::Macaroon { .. })
                    | LndError::Rpc { code: Code::InvalidArgument, .. },
                ) => denied.push(method),
                Err(error) => return Err(error),
            }
        }
        Ok(denied)
    }
}
