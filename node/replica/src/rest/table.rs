//! Which HTTP request is which call: LND's paths.

use super::elsewhere::ELSEWHERE;

/// One way to make a call.
#[derive(Clone, Copy, Debug)]
pub(super) struct Rule {
    pub(super) verb: Verb,
    /// With `{field}` for a part that is a field of the request.
    pub(super) template: &'static str,
    /// `service/method`
    pub(super) call: &'static str,
}

/// HTTP's method, and with it where the request's fields are.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub(super) enum Verb {
    /// In path and query.
    Get,
    /// In the body.
    Post,
    /// In path and query.
    Delete,
}

impl Verb {
    pub(super) const fn name(self) -> &'static str {
        match self {
            Self::Get => "GET",
            Self::Post => "POST",
            Self::Delete => "DELETE",
        }
    }
}

pub(super) const fn rule(verb: Verb, template: &'static str, call: &'static str) -> Rule {
    Rule { verb, template, call }
}

/// All of them.
pub(super) const RULES: &[Rule] = &[
    rule(Verb::Get, "/v1/getinfo", "lnrpc.Lightning/GetInfo"),
    rule(Verb::Get, "/v1/balance/blockchain", "lnrpc.Lightning/WalletBalance"),
    rule(Verb::Get, "/v1/balance/channels", "lnrpc.Lightning/ChannelBalance"),
    rule(Verb::Post, "/v1/invoices", "lnrpc.Lightning/AddInvoice"),
    rule(Verb::Get, "/v1/invoices", "lnrpc.Lightning/ListInvoices"),
    rule(Verb::Delete, "/v1/invoices", "lnrpc.Lightning/DeleteCanceledInvoice"),
    rule(Verb::Get, "/v1/invoice/{r_hash_str}", "lnrpc.Lightning/LookupInvoice"),
    rule(Verb::Get, "/v1/invoices/subscribe", "lnrpc.Lightning/SubscribeInvoices"),
    rule(Verb::Get, "/v1/payreq/{pay_req}", "lnrpc.Lightning/DecodePayReq"),
    rule(Verb::Post, "/v1/macaroon", "lnrpc.Lightning/BakeMacaroon"),
    rule(Verb::Get, "/v1/macaroon/ids", "lnrpc.Lightning/ListMacaroonIDs"),
    rule(Verb::Delete, "/v1/macaroon/{root_key_id}", "lnrpc.Lightning/DeleteMacaroonID"),
    rule(Verb::Get, "/v1/macaroon/permissions", "lnrpc.Lightning/ListPermissions"),
    rule(Verb::Post, "/v1/macaroon/checkpermissions", "lnrpc.Lightning/CheckMacaroonPermissions"),
    rule(Verb::Get, "/v1/state", "lnrpc.State/GetState"),
    rule(Verb::Get, "/v1/state/subscribe", "lnrpc.State/SubscribeState"),
    rule(Verb::Get, "/v2/versioner/version", "verrpc.Versioner/GetVersion"),
    rule(Verb::Post, "/v2/invoices/hodl", "invoicesrpc.Invoices/AddHoldInvoice"),
    rule(Verb::Post, "/v2/invoices/settle", "invoicesrpc.Invoices/SettleInvoice"),
    rule(Verb::Post, "/v2/invoices/cancel", "invoicesrpc.Invoices/CancelInvoice"),
    rule(Verb::Get, "/v2/invoices/lookup", "invoicesrpc.Invoices/LookupInvoiceV2"),
    rule(Verb::Get, "/v2/invoices/subscribe/{r_hash}", "invoicesrpc.Invoices/SubscribeSingleInvoice"),
    rule(Verb::Get, "/v1/payments", "lnrpc.Lightning/ListPayments"),
    rule(Verb::Post, "/v2/router/send", "routerrpc.Router/SendPaymentV2"),
    rule(Verb::Get, "/v2/router/track/{payment_hash}", "routerrpc.Router/TrackPaymentV2"),
    rule(Verb::Get, "/v2/router/payments", "routerrpc.Router/TrackPayments"),
    rule(Verb::Post, "/v2/router/route/send", "routerrpc.Router/SendToRouteV2"),
    rule(Verb::Post, "/v1/channels/transactions", "lnrpc.Lightning/SendPaymentSync"),
    rule(Verb::Post, "/v1/channels/transactions/route", "lnrpc.Lightning/SendToRouteSync"),
    rule(Verb::Post, "/v1/channels/transaction-stream", "lnrpc.Lightning/SendPayment"),
];

/// What a request asks for.
#[derive(Debug, PartialEq, Eq)]
pub(super) enum Found {
    /// This call (its place in [`RULES`]), with the fields that the path holds.
    Call(usize, Vec<(&'static str, String)>),
    /// This call (`service/method`), which only a single LND node can answer.
    Elsewhere(&'static str),
    /// The path is there for another method.
    OtherMethod,
    /// Nothing.
    Nothing,
}

/// `path`: without escapes.
pub(super) fn find(method: &str, path: &str) -> Found {
    let mut otherwise = Found::Nothing;
    for (place, rule) in RULES.iter().enumerate() {
        let Some(fields) = captured(rule.template, path) else { continue };
        if rule.verb.name() == method {
            return Found::Call(place, fields);
        }
        otherwise = Found::OtherMethod;
    }
    let elsewhere = ELSEWHERE.iter().filter(|rule| captured(rule.template, path).is_some());
    for rule in elsewhere {
        if rule.verb.name() == method {
            return Found::Elsewhere(rule.call);
        }
        otherwise = Found::OtherMethod;
    }
    otherwise
}

fn captured(template: &'static str, path: &str) -> Option<Vec<(&'static str, String)>> {
    let mut fields = Vec::new();
    let (mut wanted, mut given) = (template.split('/'), path.split('/'));
    loop {
        match (wanted.next(), given.next()) {
            (None, None) => return Some(fields),
            (Some(wanted), Some(given)) => match field_of(wanted) {
                Some(field) => fields.push((field, given.to_owned())),
                None if wanted == given => {}
                None => return None,
            },
            _ => return None,
        }
    }
}

/// The field's name, if this part of a template stands for one.
pub(super) fn field_of(part: &'static str) -> Option<&'static str> {
    part.strip_prefix('{')?.strip_suffix('}')
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn paths_are_told_apart_by_method_and_parts() {
        let call = |method, path| match find(method, path) {
            Found::Call(place, fields) => (RULES[place].call, fields),
            other => panic!("{method} {path}: {other:?}"),
        };
        assert_eq!(call("POST", "/v1/invoices"), ("lnrpc.Lightning/AddInvoice", vec![]));
        assert_eq!(call("GET", "/v1/invoices/subscribe"), ("lnrpc.Lightning/SubscribeInvoices", vec![]));
        let hash = vec![("r_hash_str", "00ff".to_owned())];
        assert_eq!(call("GET", "/v1/invoice/00ff"), ("lnrpc.Lightning/LookupInvoice", hash));
        assert_eq!(find("PUT", "/v1/invoices"), Found::OtherMethod);
        assert_eq!(find("GET", "/v1/channels"), Found::Elsewhere("lnrpc.Lightning/ListChannels"));
        for nothing in ["", "/", "/v1", "/v1/invoices/", "/v1/invoice/a/b", "v1/invoices", "//v1/invoices"] {
            assert_eq!(find("GET", nothing), Found::Nothing, "{nothing}");
        }
    }
}
