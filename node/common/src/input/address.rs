//! Where something listens: `host:port`, and what people copy instead.

use super::typed::plain;
use serde::de::{Deserializer, Error, Visitor};
use std::fmt;
use std::net::{IpAddr, Ipv4Addr, Ipv6Addr, SocketAddr};

/// LND's gRPC listener, and this program's own.
pub const GRPC_PORT: u16 = 10_009;

/// The port for Lightning peers, which speak no gRPC.
const PEER_PORT: u16 = 9_735;

/// LND's REST listener.
const REST_PORT: u16 = 8_080;

/// Digits of a node's public key.
const PUBKEY_DIGITS: usize = 66;

/// Of a host's name, and of what stands between two of its points.
const NAME_LENGTH_MAX: usize = 253;
const PART_LENGTH_MAX: usize = 63;

/// An address that can be connected to.
#[derive(Clone, Debug, PartialEq, Eq)]
pub struct Address {
    /// A name or an IP address, in brackets if it is one of IPv6.
    host: String,
    port: u16,
}

/// Why a text is no address.
#[derive(Clone, Debug, PartialEq, Eq, thiserror::Error)]
#[error("{wrong}: {remedy}")]
pub struct NoAddress {
    /// What is wrong with it.
    pub wrong: String,
    /// What to write instead.
    pub remedy: String,
    /// Earlier versions took it, and reached nobody.
    pub was_taken: bool,
}

impl NoAddress {
    fn new(wrong: impl Into<String>, remedy: impl Into<String>) -> Self {
        Self { wrong: wrong.into(), remedy: remedy.into(), was_taken: false }
    }
}

impl Address {
    /// Reads `host:port`. A scheme before it and a slash after it say nothing new. `default_port`: what stands for none.
    ///
    /// # Errors
    /// [`NoAddress`]: it is for something else, or could be two.
    pub fn parse(text: &str, default_port: Option<u16>) -> Result<Self, NoAddress> {
        let plain = plain(text);
        let rest = match plain.split_once("://") {
            Some((scheme, rest)) if is_transport(scheme) => rest,
            // What follows may be secret: lndconnect carries the macaroon.
            Some((scheme, _)) => {
                return Err(NoAddress::new(
                    format!("{scheme:?} addresses are not for this"),
                    "write host:port",
                ));
            }
            None => plain.as_str(),
        }
        .trim_end_matches('/');
        if let Some((user, host)) = rest.rsplit_once('@') {
            let is_node = user.len() == PUBKEY_DIGITS && user.bytes().all(|byte| byte.is_ascii_hexdigit());
            return Err(if is_node {
                let host = host.rsplit_once(':').map_or(host, |(host, _)| host);
                let wrong = "this is where Lightning peers reach a node";
                NoAddress::new(wrong, format!("write where its gRPC listens, as a rule {host}:{GRPC_PORT}"))
            } else {
                NoAddress::new("it begins with a user's name", "write host:port")
            });
        }
        let (host, port) = divided(rest)?;
        if !is_host(&host) {
            let wrong = format!("{text:?} is no address: {host:?} is neither a name nor an IP address");
            let seen = |c: char| !c.is_whitespace() && !matches!(c, '/' | '?' | '#' | '"' | ',' | '*');
            let was_taken = !host.is_empty() && host.chars().all(seen);
            return Err(NoAddress { was_taken, ..NoAddress::new(wrong, "write host:port") });
        }
        let port = match port {
            Some(port) => port.parse().ok().filter(|port| *port > 0).ok_or_else(|| {
                NoAddress::new(format!("{text:?} is no address: {port:?} is no port"), "write host:port")
            })?,
            None => default_port.ok_or_else(|| {
                NoAddress::new(format!("{text:?} is no address: it has no port"), "write host:port")
            })?,
        };
        Ok(Self { host, port })
    }

    /// Where a process has to listen that is to be reached here: on all interfaces of the machine, and if the address is the
    /// machine's own, on that alone.
    #[must_use]
    pub fn listening(&self) -> SocketAddr {
        // The system lets that of IPv6 take connections of both kinds.
        let interfaces: IpAddr = match (self.is_loopback(), self.host.starts_with('[')) {
            (false, true) => Ipv6Addr::UNSPECIFIED.into(),
            (false, false) => Ipv4Addr::UNSPECIFIED.into(),
            (true, true) => Ipv6Addr::LOCALHOST.into(),
            (true, false) => self.host.parse().unwrap_or(IpAddr::V4(Ipv4Addr::LOCALHOST)),
        };
        SocketAddr::from((interfaces, self.port))
    }

    /// Whether it is on this machine, whoever reads it.
    #[must_use]
    pub fn is_loopback(&self) -> bool {
        let host = self.host.trim_start_matches('[').trim_end_matches(']');
        host.eq_ignore_ascii_case("localhost") || host.parse::<IpAddr>().is_ok_and(|ip| ip.is_loopback())
    }

    /// What is not meant, with what to do about it, if others are to reach it.
    #[must_use]
    pub fn doubt(&self) -> Option<(String, String)> {
        let host = self.host.trim_start_matches('[').trim_end_matches(']');
        host.parse::<IpAddr>().is_ok_and(|ip| ip.is_unspecified()).then(|| {
            let wrong = format!("{host} is where a program listens, not where others reach it");
            (wrong, "write the name or address of its machine".into())
        })
    }

    /// What is probably not meant, with what to do about it, if gRPC of an LND is to be there.
    #[must_use]
    pub fn doubt_as_lnd(&self) -> Option<(String, String)> {
        let remedy = format!("LND's gRPC listens at port {GRPC_PORT}, unless its rpclisten says otherwise");
        match self.port {
            _ if self.host.to_ascii_lowercase().ends_with(".onion") => Some((
                "no Tor proxy is supported".into(),
                "use an address that is reached without one, such as one of a VPN".into(),
            )),
            PEER_PORT => Some((format!("{PEER_PORT} is the port for Lightning peers"), remedy)),
            REST_PORT => Some((format!("{REST_PORT} is the port of LND's REST API"), remedy)),
            _ => self.doubt(),
        }
    }
}

/// The name or IP address of a host, also if somebody copied it with scheme and port; or all hosts of a domain, as certificates
/// name them (`*.example.org`).
///
/// # Errors
/// [`NoAddress`].
pub fn host(text: &str) -> Result<String, NoAddress> {
    let plain = plain(text);
    if plain.parse::<IpAddr>().is_ok() {
        return Ok(plain);
    }
    let (any, rest) = plain.strip_prefix("*.").map_or(("", plain.as_str()), |domain| ("*.", domain));
    let address = Address::parse(rest, Some(GRPC_PORT))?;
    Ok(format!("{any}{}", address.host.trim_start_matches('[').trim_end_matches(']')))
}

/// An address of this machine to listen on.
///
/// # Errors
/// [`NoAddress`]: it is none, or leaves open who can reach it.
pub fn listener(text: &str) -> Result<SocketAddr, NoAddress> {
    let wrong = |why: &str, port: u16| {
        let remedy = format!(
            "write 127.0.0.1:{port} for this machine alone, 0.0.0.0:{port} for everybody who reaches it"
        );
        NoAddress::new(format!("{text:?} {why}"), remedy)
    };
    let plain = plain(text);
    if let Ok(listener) = plain.parse() {
        return Ok(listener);
    }
    if let Some(Ok(port)) = plain.strip_prefix('*').unwrap_or(&plain).strip_prefix(':').map(str::parse::<u16>)
    {
        return Err(wrong("does not say who can reach it", port));
    }
    let address = Address::parse(text, None)?;
    if address.host.eq_ignore_ascii_case("localhost") {
        return Ok(SocketAddr::from((Ipv4Addr::LOCALHOST, address.port)));
    }
    address.to_string().parse().map_err(|_| wrong("is no IP address of this machine", address.port))
}

/// For `deserialize_with`: see [`listener`].
///
/// # Errors
/// As there.
pub fn listener_of<'de, D: Deserializer<'de>>(deserializer: D) -> Result<SocketAddr, D::Error> {
    struct Listener;
    impl Visitor<'_> for Listener {
        type Value = SocketAddr;

        fn expecting(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
            f.write_str("an address as in \"127.0.0.1:9101\"")
        }

        fn visit_str<E: Error>(self, value: &str) -> Result<SocketAddr, E> {
            listener(value).map_err(E::custom)
        }

        /// A port alone.
        fn visit_u64<E: Error>(self, value: u64) -> Result<SocketAddr, E> {
            listener(&format!(":{value}")).map_err(E::custom)
        }

        fn visit_i64<E: Error>(self, value: i64) -> Result<SocketAddr, E> {
            listener(&format!(":{value}")).map_err(E::custom)
        }
    }
    deserializer.deserialize_any(Listener)
}

impl fmt::Display for Address {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        write!(f, "{}:{}", self.host, self.port)
    }
}

fn is_transport(scheme: &str) -> bool {
    ["https", "http", "grpc", "grpcs", "tcp", "tls"].iter().any(|known| scheme.eq_ignore_ascii_case(known))
}

/// A name or an IP address. What ends with a number can only be an address, and a whole one.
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

/// Host and port. An IPv6 address needs no brackets where its end can only be one of the two.
fn divided(text: &str) -> Result<(String, Option<&str>), NoAddress> {
    if text.starts_with('[') {
        let (host, rest) = text.split_once(']').unwrap_or((text, ""));
        let bracketed = format!("{host}]");
        return match rest.strip_prefix(':') {
            Some(port) => Ok((bracketed, Some(port))),
            None if rest.is_empty() && text.ends_with(']') => Ok((bracketed, None)),
            None => Err(NoAddress::new(format!("{text:?} is no address"), "write [IPv6 address]:port")),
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
        (true, true) => Err(NoAddress::new(
            format!("{text:?} could end with a port or not"),
            format!("write [{host}]:{port} or [{text}]:PORT"),
        )),
        (false, false) => Err(NoAddress::new(format!("{text:?} is no address"), "write host:port")),
    }
}

#[cfg(test)]
mod tests {
    use super::*;
    use crate::input::seeded;
    use proptest::prelude::*;

    const KEY: &str = "0279be667ef9dcbbac55a06295ce870b07029bfcdb2dce28d959f2815b16f81798";

    #[test]
    fn addresses_are_taken_as_they_are_copied() {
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
    fn what_is_no_address_is_told_with_what_to_write() {
        for (text, expected) in [
            (format!("{KEY}@alice.example:9735"), "as a rule alice.example:10009"),
            ("::1:8080".into(), "write [::1]:8080 or [::1:8080]:PORT"),
            ("lndconnect://h:1?macaroon=AgEDbG5k".into(), "\"lndconnect\" addresses are not for this"),
            ("alice.example".into(), "it has no port: write host:port"),
            ("alice.example:99999".into(), "\"99999\" is no port"),
            ("alice.example:0".into(), "\"0\" is no port"),
            (":10009".into(), "write host:port"),
            ("*:10009".into(), "write host:port"),
            (String::new(), "write host:port"),
            ("https://alice.example:10009/v1".into(), "write host:port"),
            ("host;10009".into(), "\"host;10009\" is neither a name nor an IP address"),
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
    fn listeners_are_addresses_of_this_machine() {
        for (text, expected) in [
            ("127.0.0.1:0", "127.0.0.1:0"),
            ("localhost:7401", "127.0.0.1:7401"),
            ("::1:10009", "[::1]:10009"),
        ] {
            assert_eq!(listener(text).unwrap().to_string(), expected, "{text}");
        }
        for (text, expected) in [
            (":7401", "0.0.0.0:7401 for everybody"),
            ("*:7401", "127.0.0.1:7401 for this machine"),
            ("alice.example:7401", "no IP address of this machine"),
            ("here", "it has no port"),
        ] {
            let wrong = listener(text).unwrap_err().to_string();
            assert!(wrong.contains(expected), "{text}: {wrong}");
        }
    }

    #[test]
    fn a_host_is_its_name_or_address_alone() {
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
        assert_eq!(["a.example:1", "[2001:db8::5]:1"].map(listening), ["0.0.0.0:1", "[::]:1"]);
        for (text, own) in
            [("localhost:1", "127.0.0.1:1"), ("127.0.0.2:1", "127.0.0.2:1"), ("[::1]:1", "[::1]:1")]
        {
            assert_eq!(listening(text), own, "nobody else is to reach it");
        }
    }

    #[test]
    fn what_is_no_grpc_of_lnd_is_doubted() {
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
        fn what_was_an_address_is_the_same(host in "([a-zA-Z0-9_-]{1,30}\\.){0,3}[a-z][a-zA-Z0-9_-]{0,30}\\.?", port in 1_u16..) {
            let text = format!("{host}:{port}");
            prop_assert_eq!(Address::parse(&text, None).unwrap().to_string(), text);
        }

        #[test]
        fn what_is_understood_is_understood_the_same_way_again(text in "(https://)?[a-f0-9:.\\[\\]]{1,20}/?") {
            if let Ok(address) = Address::parse(&text, Some(GRPC_PORT)) {
                prop_assert_eq!(Address::parse(&address.to_string(), None), Ok(address));
            }
        }
    }
}
