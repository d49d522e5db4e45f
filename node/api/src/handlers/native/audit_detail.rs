//! Words the requests that the audit log records with all their arguments. None of them contains a secret.

use mux_proto::mux::v1::*;
use muxd_common::logs::list;

/// A message that can be the `detail` of an audit line.
pub(super) trait AuditDetail {
    /// Returns the arguments under their names in the API. Text that the caller chose is quoted. Destructure the
    /// message, so that a new field cannot be missing from the audit log.
    fn detail(&self) -> String;
}

/// Formats the optional arguments that are set.
fn given(arguments: &[(&str, Option<String>)]) -> String {
    let set = arguments.iter().filter_map(|(name, value)| Some(format!("{name} {}", value.as_ref()?)));
    set.collect::<Vec<_>>().join(", ")
}

fn number(value: Option<u64>) -> Option<String> {
    value.map(|value| value.to_string())
}

fn privileges(numbers: &[i32]) -> String {
    list(numbers.iter().map(|number| match ApplicationPrivilege::try_from(*number) {
        Ok(known) => known.as_str_name().trim_start_matches("APPLICATION_PRIVILEGE_").to_lowercase(),
        Err(_) => number.to_string(),
    }))
}

fn budget(limits: Option<&BudgetLimits>) -> String {
    limits.map_or_else(|| "no budget".to_owned(), BudgetLimits::detail)
}

impl AuditDetail for Settings {
    fn detail(&self) -> String {
        let Self {
            auto_settle,
            margin_blocks,
            mpp_timeout_ms,
            accept_timeout_ms,
            max_parts_per_set,
            max_held_per_channel,
            keep_finished_ms,
            lnd_settled_at_decision,
            internal_payments,
        } = *self;
        given(&[
            ("auto_settle", auto_settle.map(|on| on.to_string())),
            ("margin_blocks", number(margin_blocks.map(u64::from))),
            ("mpp_timeout_ms", number(mpp_timeout_ms)),
            ("accept_timeout_ms", number(accept_timeout_ms)),
            ("max_parts_per_set", number(max_parts_per_set.map(u64::from))),
            ("max_held_per_channel", number(max_held_per_channel.map(u64::from))),
            ("keep_finished_ms", number(keep_finished_ms)),
            ("lnd_settled_at_decision", lnd_settled_at_decision.map(|on| on.to_string())),
            ("internal_payments", internal_payments.map(|on| on.to_string())),
        ])
    }
}

impl AuditDetail for BudgetLimits {
    fn detail(&self) -> String {
        let Self { payment_max_msat, day_max_msat, fee_base_msat, fee_ppm } = self;
        format!(
            "payment_max_msat {payment_max_msat}, day_max_msat {day_max_msat}, fee_base_msat {fee_base_msat}, \
             fee_ppm {fee_ppm}"
        )
    }
}

impl AuditDetail for AddApplicationRequest {
    fn detail(&self) -> String {
        let Self { name, id, root_key_id, calls_per_second_max, open_invoices_max, privileges: granted } =
            self;
        format!(
            "name {name:?}, id {id:?}, root_key_id {root_key_id}, calls_per_second_max {calls_per_second_max}, \
             open_invoices_max {open_invoices_max}, privileges {}",
            privileges(granted)
        )
    }
}

impl AuditDetail for AddPayingApplicationRequest {
    fn detail(&self) -> String {
        let Self { application, budget: limits } = self;
        let application = application.as_ref().map(AddApplicationRequest::detail).unwrap_or_default();
        format!("{application}, {}", budget(limits.as_ref()))
    }
}

impl AuditDetail for RotateApplicationRequest {
    fn detail(&self) -> String {
        let Self { application, root_key_id, keep_old } = self;
        format!("application {application:?}, root_key_id {root_key_id}, keep_old {keep_old}")
    }
}

impl AuditDetail for UpdateApplicationRequest {
    fn detail(&self) -> String {
        let Self { application, calls_per_second_max, open_invoices_max, grant, deny } = self;
        given(&[
            ("application", Some(format!("{application:?}"))),
            ("calls_per_second_max", number(calls_per_second_max.map(u64::from))),
            ("open_invoices_max", number(*open_invoices_max)),
            ("grant", Some(privileges(grant))),
            ("deny", Some(privileges(deny))),
        ])
    }
}

impl AuditDetail for SetApplicationBudgetRequest {
    fn detail(&self) -> String {
        let Self { application, budget: limits } = self;
        format!("application {application:?}, {}", budget(limits.as_ref()))
    }
}

impl AuditDetail for RemoveApplicationRequest {
    fn detail(&self) -> String {
        let Self { application } = self;
        format!("application {application:?}")
    }
}

impl AuditDetail for ListApplicationsRequest {
    fn detail(&self) -> String {
        let Self { application, include_removed } = self;
        format!("application {application:?}, include_removed {include_removed}")
    }
}

impl AuditDetail for TakeOverInvoicesRequest {
    fn detail(&self) -> String {
        let Self { application, front_node } = self;
        format!("application {application:?}, front_node {front_node:?}")
    }
}

impl AuditDetail for LastIndexes {
    fn detail(&self) -> String {
        let Self { add_index, settle_index, payment_index } = self;
        format!("add_index {add_index}, settle_index {settle_index}, payment_index {payment_index}")
    }
}

impl AuditDetail for ListRootKeysRequest {
    fn detail(&self) -> String {
        "all root keys".to_owned()
    }
}

impl AuditDetail for NameRootKeyRequest {
    fn detail(&self) -> String {
        let Self { root_key_id, name } = self;
        format!("root_key_id {root_key_id}, name {name:?}")
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn a_detail_names_the_arguments_that_are_set_and_quotes_the_callers_text() {
        let settings = Settings { auto_settle: Some(false), margin_blocks: Some(7), ..Default::default() };
        assert_eq!(settings.detail(), "auto_settle false, margin_blocks 7");
        let update = UpdateApplicationRequest {
            application: "shop, deny [baking]".into(),
            open_invoices_max: Some(0),
            grant: vec![ApplicationPrivilege::SignMessage.into(), 99],
            ..Default::default()
        };
        assert_eq!(
            update.detail(),
            r#"application "shop, deny [baking]", open_invoices_max 0, grant [sign_message, 99], deny []"#
        );
    }
}
