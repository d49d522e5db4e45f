//! `mux.v1.AddressService`: adds and removes Lightning addresses at run time.

use crate::handlers::shared::RpcResult;
use crate::handlers::shared::context::{Context, deadline, fresh_request};
use crate::handlers::shared::error::ApiError;
use mux_proto::mux::v1 as proto;
use mux_proto::mux::v1::address_service_server::AddressService;
use mux_raft::machine::applications::{ApplicationCommand, LightningAddress};
use mux_raft::machine::{Command, Rejection};
use muxd_access::audit;
use muxd_common::input::description;
use muxd_replica::config::{default_max_sat, default_min_sat};
use muxd_replica::lnurl::Payees;
use std::sync::Arc;
use tonic::{Request, Response};

const NO_DOMAIN: &str = "this replica serves no Lightning addresses, because lnurl.domain is not set: run `muxcli settings \
                         --lnurl-domain DOMAIN` (see docs/lnurl.md)";

/// The implementation of `mux.v1.AddressService`.
#[derive(Clone)]
pub(crate) struct AddressApi(pub(crate) Arc<Context>);

#[tonic::async_trait]
impl AddressService for AddressApi {
    async fn add_address(
        &self,
        request: Request<proto::AddAddressRequest>,
    ) -> RpcResult<proto::AddAddressResponse> {
        audit::describe(&request, |add| format!("address {:?}, application {:?}", add.name, add.application));
        let (context, deadline) = (&*self.0, deadline(request.metadata()));
        let request = request.into_inner();
        let payees = current_payees(context).await?;
        if payees.domain().is_none() {
            return Err(ApiError::Precondition(NO_DOMAIN.into()).into());
        }
        let address = LightningAddress {
            name: changeable_name(context, &payees, &request.name)?,
            owner: context.requested_owner(&request.application).await?,
            description: request.description,
            min_sat: request.min_sat.unwrap_or_else(default_min_sat),
            max_sat: request.max_sat.unwrap_or_else(default_max_sat),
            comment_max: request.comment_max,
            success_message: request.success_message,
            success_url: request.success_url,
        };
        // An existing address keeps a description that an earlier version allowed.
        let current =
            context.read_cluster(|state| state.applications.addresses().get(&address.name).cloned());
        if current.is_none_or(|old| (old.owner, &old.description) != (address.owner, &address.description)) {
            description::check(&address.description).map_err(ApiError::from)?;
        }
        payees.check(&address).map_err(|error| ApiError::Invalid(format!("{error:#}")))?;
        let command = Command::Application(Box::new(ApplicationCommand::PutAddress(address.clone())));
        context.submit(command, fresh_request(), deadline).await?;
        tracing::info!(address = address.name, "Lightning address added");
        Ok(Response::new(proto::AddAddressResponse {
            address: Some(info(context, &payees, &address, false)),
        }))
    }

    async fn list_addresses(
        &self,
        _: Request<proto::ListAddressesRequest>,
    ) -> RpcResult<proto::ListAddressesResponse> {
        let context = &*self.0;
        let payees = current_payees(context).await?;
        let added = context.read_cluster(|state| state.applications.addresses().clone());
        let configured = payees.settings().filter(|address| !added.contains_key(&address.name));
        let mut response = proto::ListAddressesResponse::default();
        for address in configured.chain(added.values()).filter(|one| context.scope().includes(one.owner)) {
            response.addresses.push(info(context, &payees, address, !added.contains_key(&address.name)));
            if let Err(why) = payees.check(address) {
                response.warnings.push(format!("the address {} is not served: {why:#}", address.name));
            }
        }
        if payees.domain().is_none() {
            response.warnings = vec![NO_DOMAIN.to_owned()];
        }
        response.addresses.sort_by(|one, other| one.name.cmp(&other.name));
        Ok(Response::new(response))
    }

    async fn remove_address(
        &self,
        request: Request<proto::RemoveAddressRequest>,
    ) -> RpcResult<proto::RemoveAddressResponse> {
        audit::describe(&request, |request| format!("address {:?}", request.name));
        let (context, deadline) = (&*self.0, deadline(request.metadata()));
        let payees = current_payees(context).await?;
        let name = changeable_name(context, &payees, &request.get_ref().name)?;
        // An arbitrary name could exceed the size of a log entry.
        if !context.read_cluster(|state| state.applications.address_names().contains(&name)) {
            return Err(ApiError::from(Rejection::UnknownAddress(name)).into());
        }
        let command = ApplicationCommand::RemoveAddress { name: name.clone() };
        context.submit(Command::Application(Box::new(command)), fresh_request(), deadline).await?;
        tracing::info!(address = name, "Lightning address removed");
        Ok(Response::new(proto::RemoveAddressResponse {}))
    }
}

/// Waits for a read barrier, and returns the domain and the configured addresses.
async fn current_payees(context: &Context) -> Result<Payees, ApiError> {
    context.consensus.read_barrier().await?;
    Ok(context.read_cluster(|state| context.addresses.configured_at(state)))
}

/// Returns the name in a typed name or address, unless the configuration file defines that address.
fn changeable_name(context: &Context, payees: &Payees, typed: &str) -> Result<String, ApiError> {
    let name = payees.name_in(typed).ok_or_else(|| match payees.domain() {
        Some(domain) => {
            ApiError::Invalid(format!("name: {typed:?} is not on the cluster's domain, {domain}"))
        }
        None => ApiError::Precondition(NO_DOMAIN.into()),
    })?;
    let is_configured = payees.settings().any(|address| address.name == name);
    if is_configured && !context.read_cluster(|state| state.applications.addresses().contains_key(&name)) {
        return Err(ApiError::Precondition(format!(
            "the address {name} is defined in the replica's configuration: change or remove its [[lnurl.names]] block"
        )));
    }
    Ok(name)
}

fn info(
    context: &Context,
    payees: &Payees,
    address: &LightningAddress,
    configured: bool,
) -> proto::LightningAddress {
    let domain = payees.domain();
    proto::LightningAddress {
        name: address.name.clone(),
        address: domain.map(|domain| format!("{}@{domain}", address.name)).unwrap_or_default(),
        application: context.application_name(address.owner),
        description: address.description.clone(),
        min_sat: address.min_sat,
        max_sat: address.max_sat,
        comment_max: address.comment_max,
        success_message: address.success_message.clone(),
        success_url: address.success_url.clone(),
        configured,
    }
}
