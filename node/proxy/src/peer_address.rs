//! The address at which LND listens for Lightning peers.

use muxd_common::config::Problem;
use muxd_common::input::address::Address;

const PEER_PORT: u16 = 9_735;

/// Returns the default of `lnd.peer_address` for the `host:port` of LND's gRPC listener.
pub(crate) fn default_for(grpc: &str) -> String {
    format!("{}:{PEER_PORT}", grpc.rsplit_once(':').map_or(grpc, |(host, _)| host))
}

/// Returns whether the proxy reaches `address` without `lnd.peer_address`.
pub(crate) fn is_default(address: &str, grpc: &str) -> bool {
    let default = default_for(grpc);
    address == default || address == default.replace("localhost:", "127.0.0.1:")
}

/// Splits one of LND's listen addresses, such as `tcp4:HOST:PORT` or `unix://PATH`, after its network, which may be empty.
pub(crate) fn split_network(listen: &str) -> (&str, &str) {
    match listen.split_once(':') {
        Some((network @ ("tcp" | "tcp4" | "tcp6" | "unix" | "unixpacket"), rest)) => {
            (network, rest.strip_prefix("//").unwrap_or(rest))
        }
        _ => ("", listen),
    }
}

/// Converts `lnd.peer_address` to `host:port`. It also accepts a node URI, and the forms of `listen` in lnd.conf.
pub(crate) fn parse(text: &str, grpc: &str) -> Result<String, Problem> {
    let problem = |wrong: &str| {
        Problem::new(
            "lnd.peer_address",
            wrong,
            "use a listen address from lnd.conf, such as \"127.0.0.1:9735\"",
        )
    };
    let (_, text) = split_network(text.rsplit_once('@').map_or(text, |(_, address)| address).trim());
    let text = match (text.strip_prefix(':').unwrap_or(text).parse::<u32>(), grpc.rsplit_once(':')) {
        (Ok(port), Some((host, _))) => format!("{host}:{port}"),
        _ => text.to_owned(),
    };
    let address = Address::parse(&text, Some(PEER_PORT)).map_err(|error| problem(&error.wrong))?.to_string();
    if address == grpc {
        return Err(problem("this is LND's gRPC address"));
    }
    if address.contains(".onion:") {
        return Err(problem("the proxy does not connect through Tor"));
    }
    Ok(address)
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn a_peer_address_is_parsed_from_a_uri_a_host_or_a_port() {
        assert_eq!(default_for("[::1]:10009"), "[::1]:9735");
        let uri = format!("{}@lnd:9736", "02".repeat(33));
        for text in ["lnd:9736", " :9736 ", "9736", "tcp4:lnd:9736", uri.as_str()] {
            assert_eq!(parse(text, "lnd:10009").unwrap(), "lnd:9736");
        }
        assert_eq!(parse("other", "lnd:10009").unwrap(), "other:9735");
    }

    #[test]
    fn only_the_grpc_host_with_port_9735_is_the_default_peer_address() {
        for grpc in ["127.0.0.1:10009", "localhost:10009", "localhost"] {
            assert!(is_default("127.0.0.1:9735", grpc), "{grpc}");
            assert!(!is_default("127.0.0.1:9736", grpc), "{grpc}");
            assert!(!is_default("192.0.2.1:9735", grpc), "{grpc}");
        }
    }

    #[test]
    fn unusable_addresses_are_refused() {
        for text in ["", "lnd:10009", "70000", "lnd:port", "abc.onion"] {
            assert_eq!(parse(text, "lnd:10009").unwrap_err().key, "lnd.peer_address", "{text}");
        }
    }
}
