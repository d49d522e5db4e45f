//! Which HTTP request is which call: LND's paths.

use super::elsewhere::ELSEWHERE;
use crate::rpc::{RPCS, Verb};

/// One way to make a call.
#[derive(Clone, Copy, Debug)]
pub(super) struct Rule {
    pub(super) verb: Verb,
    /// With `{field}` for a part that is a field of the request.
    pub(super) template: &'static str,
    /// `service/method`
    pub(super) call: &'static str,
}

pub(super) const fn rule(verb: Verb, template: &'static str, call: &'static str) -> Rule {
    Rule { verb, template, call }
}

/// Returns the REST routes of the RPCs that a replica serves.
pub(super) fn rules() -> impl Iterator<Item = Rule> {
    RPCS.iter().filter_map(|rpc| rpc.rest.map(|(verb, template)| rule(verb, template, rpc.name())))
}

/// What a request asks for.
#[derive(Debug, PartialEq, Eq)]
pub(super) enum Found {
    /// This call (its place in [`rules`]), with the fields that the path holds.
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
    for (place, rule) in rules().enumerate() {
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
            Found::Call(place, fields) => (rules().nth(place).unwrap().call, fields),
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
