//! Parses network addresses: `host:port`, and the variants that users often paste.

use super::plain;
use serde::de::{Deserializer, Error, Visitor};
use std::fmt;
use std::net::{IpAddr, Ipv4Addr, Ipv6Addr, SocketAddr};

/// Default gRPC port of LND and of `muxd`.
pub const GRPC_PORT: u16 = 10_009;

/// Default Lightning peer-to-peer port, which does not serve gRPC.
const PEER_PORT: u16 = 9_735;

/// Default REST port of LND.
const REST_PORT: u16 = 8_080;

/// Number of hexadecimal digits in a node's public key.
const PUBKEY_DIGITS: usize = 66;

/// Maximum lengths of a host name and of one of its labels.
const NAME_LENGTH_MAX: usize = 253;
const PART_LENGTH_MAX: usize = 63;

/// A host and port to connect to.
#[derive(Clone, Debug, PartialEq, Eq, derive_more::Display)]
#[display("{}:{}", self.host, self.port)]
pub struct Address {
    /// A host name or an IP address. An IPv6 address is in brackets.
    host: String,
    port: u16,
}

/// The reason why a text is not a valid address.
#[derive(Clone, Debug, PartialEq, Eq, thiserror::Error)]
#[error("{wrong}: {remedy}")]
pub struct AddressError {
    /// The description of the problem.
    pub wrong: String,
    /// The suggested fix.
    pub remedy: String,
    /// Whether earlier versions of `muxd` accepted this address in the configuration, although connecting to it always
    /// failed.
    pub was_taken: bool,
}

impl AddressError {
    fn new(wrong: impl Into<String>, remedy: impl Into<String>) -> Self {
        Self { wrong: wrong.into(), remedy: remedy.into(), was_taken: false }
    }

    fn malformed(wrong: impl Into<String>) -> Self {
        Self::new(wrong, "write host:port")
    }
}

impl Address {
    /// Parses `host:port`, and ignores a transport scheme and a trailing slash. `default_port` applies if there is no
    /// port.
    ///
    /// # Errors
    /// Returns [`AddressError`] if the text is malformed, ambiguous or another kind of address.
    pub fn parse(text: &str, default_port: Option<u16>) -> Result<Self, AddressError> {
        let plain = plain(text);
        let rest = match plain.split_once("://") {
            Some((scheme, rest)) if is_transport(scheme) => rest,
            // Quote only the scheme in the error. The rest may be secret: an lndconnect URI contains the macaroon.
            Some((scheme, _)) => {
                return Err(AddressError::malformed(format!("the scheme {scheme:?} is not supported")));
            }
            None => plain.as_str(),
        }
        .trim_end_matches('/');
        if let Some((user, host)) = rest.rsplit_once('@') {
            let is_node = user.len() == PUBKEY_DIGITS && user.bytes().all(|byte| byte.is_ascii_hexdigit());
            return Err(if is_node {
                let host = host.rsplit_once(':').map_or(host, |(host, _)| host);
                let wrong = "this is a node URI for Lightning peers";
                AddressError::new(wrong, format!("write the node's gRPC address, usually {host}:{GRPC_PORT}"))
            } else {
                AddressError::malformed("the address must not contain a user name")
            });
        }
        let (host, port) = split_host_port(rest)?;
        if !is_host(&host) {
            let wrong =
                format!("invalid address {text:?}: {host:?} is neither a host name nor an IP address");
            let seen = |c: char| !c.is_whitespace() && !matches!(c, '/' | '?' | '#' | '"' | ',' | '*');
            let was_taken = !host.is_empty() && host.chars().all(seen);
            return Err(AddressError { was_taken, ..AddressError::malformed(wrong) });
        }
        let port = match port {
            Some(port) => port.parse().ok().filter(|port| *port > 0).ok_or_else(|| {
                AddressError::malformed(format!("invalid address {text:?}: {port:?} is not a valid port"))
            })?,
            None => default_port.ok_or_else(|| {
                AddressError::malformed(format!("invalid address {text:?}: the port is missing"))
            })?,
        };
        Ok(Self { host, port })
    }

    /// Returns the socket address that a process must bind to be reachable at this address: the loopback interface for
    /// a loopback address, otherwise all interfaces.
    #[must_use]
    pub fn listening(&self) -> SocketAddr {
        // A name may have addresses of either family, and the IPv6 wildcard address accepts both.
        let interfaces: IpAddr = match (self.is_loopback(), self.host.parse::<Ipv4Addr>()) {
            (false, Ok(_)) => Ipv4Addr::UNSPECIFIED.into(),
            (false, Err(_)) => Ipv6Addr::UNSPECIFIED.into(),
            (true, _) if self.host.starts_with('[') => Ipv6Addr::LOCALHOST.into(),
            (true, own) => own.unwrap_or(Ipv4Addr::LOCALHOST).into(),
        };
        SocketAddr::from((interfaces, self.port))
    }

    /// Returns whether the host is `localhost` or a loopback address.
    #[must_use]
    pub fn is_loopback(&self) -> bool {
        let host = self.host.trim_start_matches('[').trim_end_matches(']');
        host.eq_ignore_ascii_case("localhost") || host.parse::<IpAddr>().is_ok_and(|ip| ip.is_loopback())
    }

    /// Returns a problem and its remedy if the host is a wildcard address, which other machines cannot connect to.
    #[must_use]
    pub fn doubt(&self) -> Option<(String, String)> {
        let host = self.host.trim_start_matches('[').trim_end_matches(']');
        host.parse::<IpAddr>().is_ok_and(|ip| ip.is_unspecified()).then(|| {
            let wrong = format!("{host} is a listen address that other machines cannot connect to");
            (wrong, "write the machine's host name or IP address".into())
        })
    }

    /// Returns a problem and its remedy if this is unlikely to be a usable address of LND's gRPC API.
    #[must_use]
    pub fn doubt_as_lnd(&self) -> Option<(String, String)> {
        let remedy = format!("use LND's gRPC port, which is {GRPC_PORT} unless rpclisten sets another");
        match self.port {
            _ if self.host.to_ascii_lowercase().ends_with(".onion") => Some((
                "Tor addresses are not supported".into(),
                "use an address that is reachable without Tor, for example through a VPN".into(),
            )),
            PEER_PORT => Some((format!("{PEER_PORT} is the port for Lightning peers"), remedy)),
            REST_PORT => Some((format!("{REST_PORT} is the port of LND's REST API"), remedy)),
            _ => self.doubt(),
        }
    }
}

/// Parses a host name, an IP address or a certificate wildcard (`*.example.org`), and drops any scheme and port.
pub fn host(text: &str) -> Result<String, AddressError> {
    let plain = plain(text);
    if plain.parse::<IpAddr>().is_ok() {
        return Ok(plain);
    }
    let (any, rest) = plain.strip_prefix("*.").map_or(("", plain.as_str()), |domain| ("*.", domain));
    let address = Address::parse(rest, Some(GRPC_PORT))?;
    Ok(format!("{any}{}", address.host.trim_start_matches('[').trim_end_matches(']')))
}

/// Parses a listen address.
///
/// # Errors
/// Returns [`AddressError`] unless the text has a port and either an explicit IP address or `localhost`.
pub fn listener(text: &str) -> Result<SocketAddr, AddressError> {
    let wrong = |why: &str, port: u16| {
        let remedy = format!(
            "write 127.0.0.1:{port} for local connections only, or 0.0.0.0:{port} for all interfaces"
        );
        AddressError::new(format!("{text:?} {why}"), remedy)
    };
    let plain = plain(text);
    if let Ok(listener) = plain.parse() {
        return Ok(listener);
    }
    if let Some(Ok(port)) = plain.strip_prefix('*').unwrap_or(&plain).strip_prefix(':').map(str::parse::<u16>)
    {
        return Err(wrong("does not specify an interface", port));
    }
    let address = Address::parse(text, None)?;
    if address.host.eq_ignore_ascii_case("localhost") {
        return Ok(SocketAddr::from((Ipv4Addr::LOCALHOST, address.port)));
    }
    address.to_string().parse().map_err(|_| wrong("is not an IP address", address.port))
}

/// Deserializes a listen address with [`listener`], for `deserialize_with`.
pub fn listener_of<'de, D: Deserializer<'de>>(deserializer: D) -> Result<SocketAddr, D::Error> {
    struct Listener;
    impl Visitor<'_> for Listener {
        type Value = SocketAddr;

        fn expecting(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
            f.write_str("an address such as \"127.0.0.1:9101\"")
        }

        fn visit_str<E: Error>(self, value: &str) -> Result<SocketAddr, E> {
            listener(value).map_err(E::custom)
        }

        /// Rejects a bare port number with an error that suggests full addresses.
        fn visit_u64<E: Error>(self, value: u64) -> Result<SocketAddr, E> {
            listener(&format!(":{value}")).map_err(E::custom)
        }

        fn visit_i64<E: Error>(self, value: i64) -> Result<SocketAddr, E> {
            listener(&format!(":{value}")).map_err(E::custom)
        }
    }
    deserializer.deserialize_any(Listener)
}

fn is_transport(scheme: &str) -> bool {
    ["https", "http", "grpc", "grpcs", "tcp", "tls"].iter().any(|known| scheme.eq_ignore_ascii_case(known))
}

/// Returns whether `host` is a valid host name or IP address. If the last label is numeric, `host` must be a complete
/// IPv4 address.
fn is_host(host: &str) -> bool {
    if let Some(bracketed) = host.strip_prefix('[') {
        let (ip, _interface) = bracketed.trim_end_matches(']').split_once('%').unwrap_or((bracketed, ""));
        return ip.trim_end_matches(']').parse::<Ipv6Addr>().is_ok();
    }
    let name = host.strip_suffix('.').unwrap_or(host);
    let plain = |c: char| c.is_ascii_alphanumeric() || matches!(c, '-' | '_');
    let mut parts = name.split('.');
    let is_number = |part: &str| part.bytes().all(|byte| byte.is_ascii_digit());
    name.len() <= NAME_LENGTH_MAX
        && parts.clone().all(|part| (1..=PART_LENGTH_MAX).contains(&part.len()) && part.chars().all(plain))
        && (!parts.next_back().is_some_and(is_number) || host.parse::<Ipv4Addr>().is_ok())
}

/// Splits `text` into host and port. An IPv6 address needs no brackets if it is clear whether the last group is a port.
fn split_host_port(text: &str) -> Result<(String, Option<&str>), AddressError> {
    if text.starts_with('[') {
        let (host, rest) = text.split_once(']').unwrap_or((text, ""));
        let bracketed = format!("{host}]");
        return match rest.strip_prefix(':') {
            Some(port) => Ok((bracketed, Some(port))),
            None if rest.is_empty() && text.ends_with(']') => Ok((bracketed, None)),
            None => Err(AddressError::new(format!("invalid address {text:?}"), "write [IPv6 address]:port")),
        };
    }
    let Some((host, port)) = text.rsplit_once(':') else { return Ok((text.to_owned(), None)) };
    if !host.contains(':') {
        return Ok((host.to_owned(), Some(port)));
    }
    let whole = text.parse::<Ipv6Addr>().is_ok();
    let parted = host.parse::<Ipv6Addr>().is_ok() && port.parse::<u16>().is_ok_and(|port| port > 0);
    match (whole, parted) {
        (false, true) => Ok((format!("[{host}]"), Some(port))),
        (true, false) => Ok((format!("[{text}]"), None)),
        (true, true) => Err(AddressError::new(
            format!("{text:?} is ambiguous, because its last group could be a port"),
            format!("write [{host}]:{port} or [{text}]:PORT"),
        )),
        (false, false) => Err(AddressError::malformed(format!("invalid address {text:?}"))),
    }
}

#[cfg(test)]
mod tests {
    use super::*;
    use crate::input::seeded;
    use proptest::prelude::*;

    const KEY: &str = "0279be667ef9dcbbac55a06295ce870b07029bfcdb2dce28d959f2815b16f81798";

    #[test]
    fn pasted_addresses_are_normalized_to_host_and_port() {
        for (text, expected) in [
            ("alice.example:10009", "alice.example:10009"),
            ("https://127.0.0.1:10009", "127.0.0.1:10009"),
            ("https://alice.example:10009/", "alice.example:10009"),
            ("alice.example:10009/", "alice.example:10009"),
            (" 127.0.0.1:10009\n", "127.0.0.1:10009"),
            ("::1:10009", "[::1]:10009"),
            ("[::1]:7401", "[::1]:7401"),
            ("::1", "[::1]:10009"),
            ("[2001:db8::5]", "[2001:db8::5]:10009"),
            ("alice.example", "alice.example:10009"),
            ("mux-0.mux_peers.svc.cluster.local.:1", "mux-0.mux_peers.svc.cluster.local.:1"),
            ("[fe80::1%eth0]:1", "[fe80::1%eth0]:1"),
        ] {
            assert_eq!(Address::parse(text, Some(GRPC_PORT)).unwrap().to_string(), expected, "{text}");
        }
    }

    #[test]
    fn an_invalid_address_is_refused_with_a_suggested_correction() {
        for (text, expected) in [
            (format!("{KEY}@alice.example:9735"), "usually alice.example:10009"),
            ("::1:8080".into(), "write [::1]:8080 or [::1:8080]:PORT"),
            ("lndconnect://h:1?macaroon=AgEDbG5k".into(), "the scheme \"lndconnect\" is not supported"),
            ("alice.example".into(), "the port is missing: write host:port"),
            ("alice.example:99999".into(), "\"99999\" is not a valid port"),
            ("alice.example:0".into(), "\"0\" is not a valid port"),
            (":10009".into(), "write host:port"),
            ("*:10009".into(), "write host:port"),
            (String::new(), "write host:port"),
            ("https://alice.example:10009/v1".into(), "write host:port"),
            ("host;10009".into(), "\"host;10009\" is neither a host name nor an IP address"),
            ("10.0.0.300:10009".into(), "\"10.0.0.300\" is neither"),
            ("10.0.0:10009".into(), "\"10.0.0\" is neither"),
            ("10009".into(), "\"10009\" is neither"),
            ("host..x:10009".into(), "\"host..x\" is neither"),
            ("[::zz]:10009".into(), "\"[::zz]\" is neither"),
        ] {
            let wrong = Address::parse(&text, None).unwrap_err().to_string();
            assert!(wrong.contains(expected) && !wrong.contains("AgED"), "{text}: {wrong}");
        }
    }

    #[test]
    fn a_listen_address_must_be_an_ip_address_or_localhost_with_a_port() {
        for (text, expected) in [
            ("127.0.0.1:0", "127.0.0.1:0"),
            ("localhost:7401", "127.0.0.1:7401"),
            ("::1:10009", "[::1]:10009"),
        ] {
            assert_eq!(listener(text).unwrap().to_string(), expected, "{text}");
        }
        for (text, expected) in [
            (":7401", "0.0.0.0:7401 for all interfaces"),
            ("*:7401", "127.0.0.1:7401 for local connections"),
            ("alice.example:7401", "is not an IP address"),
            ("here", "the port is missing"),
        ] {
            let wrong = listener(text).unwrap_err().to_string();
            assert!(wrong.contains(expected), "{text}: {wrong}");
        }
    }

    #[test]
    fn a_host_is_parsed_without_its_scheme_port_and_brackets() {
        for (text, expected) in [
            ("alice.example", "alice.example"),
            ("https://alice.example:10009/", "alice.example"),
            ("10.0.0.1", "10.0.0.1"),
            ("::1:8080", "::1:8080"),
            ("[2001:db8::5]:10009", "2001:db8::5"),
            ("*.default.svc", "*.default.svc"),
        ] {
            assert_eq!(host(text).unwrap(), expected, "{text}");
        }
        assert!(["two hosts", "*", "a.*.example"].into_iter().all(|text| host(text).is_err()));
        let listening = |text| Address::parse(text, None).unwrap().listening().to_string();
        assert_eq!(
            ["192.0.2.1:1", "a.example:1", "[2001:db8::5]:1"].map(listening),
            ["0.0.0.0:1", "[::]:1", "[::]:1"]
        );
        for (text, own) in
            [("localhost:1", "127.0.0.1:1"), ("127.0.0.2:1", "127.0.0.2:1"), ("[::1]:1", "[::1]:1")]
        {
            assert_eq!(listening(text), own, "a loopback address must not listen on other interfaces");
        }
    }

    #[test]
    fn an_address_that_is_unlikely_to_be_lnds_grpc_endpoint_causes_a_warning() {
        let doubt = |text| Address::parse(text, None).unwrap().doubt_as_lnd();
        assert!(doubt("alice.example:10009").is_none());
        for text in
            ["alice.example:9735", "alice.example:8080", "abc.ONION:10009", "0.0.0.0:10009", "[::]:10009"]
        {
            assert!(doubt(text).is_some(), "{text}");
        }
    }

    proptest! {
        #![proptest_config(seeded())]

        #[test]
        fn a_plain_host_and_port_is_parsed_unchanged(host in "([a-zA-Z0-9_-]{1,30}\\.){0,3}[a-z][a-zA-Z0-9_-]{0,30}\\.?", port in 1_u16..) {
            let text = format!("{host}:{port}");
            prop_assert_eq!(Address::parse(&text, None).unwrap().to_string(), text);
        }

        #[test]
        fn a_parsed_address_round_trips_through_its_text(text in "(https://)?[a-f0-9:.\\[\\]]{1,20}/?") {
            if let Ok(address) = Address::parse(&text, Some(GRPC_PORT)) {
                prop_assert_eq!(Address::parse(&address.to_string(), None), Ok(address));
            }
        }
    }
}
