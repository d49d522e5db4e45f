//! Matches an HTTP method and path against LND's REST routes.

use super::unserved::UNSERVED;
use muxd_access::rpc::{RPCS, Verb};

/// A REST route: the HTTP method and path of an RPC.
#[derive(Clone, Copy, Debug)]
pub(super) struct RestRoute {
    pub(super) verb: Verb,
    /// The path template, in which `{field}` stands for a request field.
    pub(super) template: &'static str,
    /// The RPC's name, as `service/method`.
    pub(super) call: &'static str,
}

pub(super) const fn rule(verb: Verb, template: &'static str, call: &'static str) -> RestRoute {
    RestRoute { verb, template, call }
}

/// LND's second route of `QueryRoutes`, whose body can have route hints.
const QUERY_ROUTES_BY_POST: RestRoute =
    rule(Verb::Post, "/v1/graph/routes/{pub_key}/{amt}", "lnrpc.Lightning/QueryRoutes");

/// Returns the first REST route of each RPC that a replica serves.
pub(super) fn first_rules() -> impl Iterator<Item = RestRoute> {
    RPCS.iter().filter_map(|rpc| rpc.rest.map(|(verb, template)| rule(verb, template, rpc.name())))
}

/// Returns the REST routes of the RPCs that a replica serves.
pub(super) fn rules() -> impl Iterator<Item = RestRoute> {
    first_rules().chain([QUERY_ROUTES_BY_POST])
}

#[derive(Debug, PartialEq, Eq)]
pub(super) enum RouteMatch {
    /// A served RPC: its index in [`rules`], and the fields captured from the path.
    Call(usize, Vec<(&'static str, String)>),
    /// An RPC (`service/method`) that only an LND node serves.
    Unserved(&'static str),
    /// The path exists, but not for this HTTP method.
    OtherMethod,
    Nothing,
}

/// Finds the route for an HTTP method and a percent-decoded path.
pub(super) fn find(method: &str, path: &str) -> RouteMatch {
    let mut otherwise = RouteMatch::Nothing;
    for (place, rule) in rules().enumerate() {
        let Some(fields) = captured(rule.template, path) else { continue };
        if rule.verb.name() == method {
            return RouteMatch::Call(place, fields);
        }
        otherwise = RouteMatch::OtherMethod;
    }
    let elsewhere = UNSERVED.iter().filter(|rule| captured(rule.template, path).is_some());
    for rule in elsewhere {
        if rule.verb.name() == method {
            return RouteMatch::Unserved(rule.call);
        }
        otherwise = RouteMatch::OtherMethod;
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

/// Returns the field name if a template segment has the form `{field}`.
pub(super) fn field_of(part: &'static str) -> Option<&'static str> {
    part.strip_prefix('{')?.strip_suffix('}')
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn a_route_is_matched_by_http_method_and_path_segments() {
        let call = |method, path| match find(method, path) {
            RouteMatch::Call(place, fields) => (rules().nth(place).unwrap().call, fields),
            other => panic!("{method} {path}: {other:?}"),
        };
        assert_eq!(call("POST", "/v1/invoices"), ("lnrpc.Lightning/AddInvoice", vec![]));
        assert_eq!(call("GET", "/v1/invoices/subscribe"), ("lnrpc.Lightning/SubscribeInvoices", vec![]));
        let hash = vec![("r_hash_str", "00ff".to_owned())];
        assert_eq!(call("GET", "/v1/invoice/00ff"), ("lnrpc.Lightning/LookupInvoice", hash));
        assert_eq!(find("PUT", "/v1/invoices"), RouteMatch::OtherMethod);
        assert_eq!(find("POST", "/v1/channels"), RouteMatch::Unserved("lnrpc.Lightning/OpenChannelSync"));
        for nothing in ["", "/", "/v1", "/v1/invoices/", "/v1/invoice/a/b", "v1/invoices", "//v1/invoices"] {
            assert_eq!(find("GET", nothing), RouteMatch::Nothing, "{nothing}");
        }
    }
}
