//! Which addresses may be connected to.

use serde::{Deserialize, Deserializer, Serialize, Serializer, de};
use std::fmt;
use std::net::{IpAddr, Ipv4Addr, Ipv6Addr};
use std::str::FromStr;

/// A range of addresses, as in `10.0.0.0/8`. A single address is one, too.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub struct Network {
    first: IpAddr,
    prefix: u8,
}

/// A text is no network.
#[derive(Clone, Debug, PartialEq, Eq, thiserror::Error)]
#[error("{0:?} is no network: write as in \"10.0.0.0/8\", \"fd00::/8\" or \"192.168.1.5\"")]
pub struct NoNetwork(String);

impl Network {
    const fn v4(a: u8, b: u8, c: u8, prefix: u8) -> Self {
        Self { first: IpAddr::V4(Ipv4Addr::new(a, b, c, 0)), prefix }
    }

    const fn v6(first: [u16; 3], prefix: u8) -> Self {
        Self { first: IpAddr::V6(Ipv6Addr::new(first[0], first[1], first[2], 0, 0, 0, 0, 0)), prefix }
    }

    /// Whether the address is in it. Those of the other family never are.
    #[must_use]
    pub fn contains(&self, address: IpAddr) -> bool {
        masked(address, self.prefix) == self.first
    }
}

/// The first address that has the same first bits.
fn masked(address: IpAddr, prefix: u8) -> IpAddr {
    match address {
        IpAddr::V4(v4) => {
            let mask = u32::MAX.checked_shl(32 - u32::from(prefix.min(32))).unwrap_or(0);
            IpAddr::V4((u32::from(v4) & mask).into())
        }
        IpAddr::V6(v6) => {
            let mask = u128::MAX.checked_shl(128 - u32::from(prefix.min(128))).unwrap_or(0);
            IpAddr::V6((u128::from(v6) & mask).into())
        }
    }
}

impl FromStr for Network {
    type Err = NoNetwork;

    /// Bits behind the prefix are ignored: `10.1.2.3/8` is `10.0.0.0/8`.
    fn from_str(text: &str) -> Result<Self, NoNetwork> {
        let wrong = || NoNetwork(text.to_owned());
        let (address, prefix) = match text.trim().split_once('/') {
            Some((address, prefix)) => (address, Some(prefix)),
            None => (text.trim(), None),
        };
        let address: IpAddr = address.trim().trim_matches(['[', ']']).parse().map_err(|_| wrong())?;
        let longest = if address.is_ipv4() { 32 } else { 128 };
        let prefix = prefix.map_or(Ok(longest), |prefix| prefix.trim().parse()).map_err(|_| wrong())?;
        if prefix > longest {
            return Err(wrong());
        }
        Ok(Self { first: masked(address, prefix), prefix })
    }
}

impl fmt::Display for Network {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        write!(f, "{}/{}", self.first, self.prefix)
    }
}

impl Serialize for Network {
    fn serialize<S: Serializer>(&self, serializer: S) -> Result<S::Ok, S::Error> {
        serializer.collect_str(self)
    }
}

impl<'de> Deserialize<'de> for Network {
    fn deserialize<D: Deserializer<'de>>(deserializer: D) -> Result<Self, D::Error> {
        String::deserialize(deserializer)?.parse().map_err(de::Error::custom)
    }
}

/// IPv4 networks that are not the public internet (IANA's registry of special-purpose addresses, and multicast).
const SPECIAL_V4: [Network; 17] = [
    Network::v4(0, 0, 0, 8),
    Network::v4(10, 0, 0, 8),
    Network::v4(100, 64, 0, 10),
    Network::v4(127, 0, 0, 8),
    // With the metadata services of most clouds.
    Network::v4(169, 254, 0, 16),
    Network::v4(172, 16, 0, 12),
    Network::v4(192, 0, 0, 24),
    Network::v4(192, 0, 2, 24),
    Network::v4(192, 88, 99, 24),
    Network::v4(192, 168, 0, 16),
    Network::v4(198, 18, 0, 15),
    Network::v4(198, 51, 100, 24),
    Network::v4(203, 0, 113, 24),
    Network::v4(224, 0, 0, 4),
    Network::v4(240, 0, 0, 4),
    // Azure's machines find their host here, although the address looks public.
    Network { first: IpAddr::V4(Ipv4Addr::new(168, 63, 129, 16)), prefix: 32 },
    Network { first: IpAddr::V4(Ipv4Addr::BROADCAST), prefix: 32 },
];

/// All public IPv6 addresses are in here …
const GLOBAL_V6: Network = Network::v6([0x2000, 0, 0], 3);

/// … and these are not public: Teredo and other protocols, documentation, 6to4.
const SPECIAL_V6: [Network; 4] = [
    Network::v6([0x2001, 0, 0], 23),
    Network::v6([0x2001, 0xdb8, 0], 32),
    Network::v6([0x2002, 0, 0], 16),
    Network::v6([0x3fff, 0, 0], 20),
];

/// Behind this prefix a translator (NAT64, RFC 6052) has the whole of IPv4.
const TRANSLATED: Network = Network::v6([0x64, 0xff9b, 0], 96);

/// The address that is reached in the end: an IPv4 address in the clothes of IPv6 is judged as what it is.
fn reached(address: IpAddr) -> IpAddr {
    let IpAddr::V6(v6) = address else { return address };
    if let Some(v4) = v6.to_ipv4_mapped() {
        return v4.into();
    }
    if TRANSLATED.contains(address) {
        let [.., a, b, c, d] = v6.octets();
        return Ipv4Addr::new(a, b, c, d).into();
    }
    address
}

fn is_public(address: IpAddr) -> bool {
    match address {
        IpAddr::V4(_) => !SPECIAL_V4.iter().any(|special| special.contains(address)),
        IpAddr::V6(_) => {
            GLOBAL_V6.contains(address) && !SPECIAL_V6.iter().any(|special| special.contains(address))
        }
    }
}

/// Where webhooks may go beside public addresses, by the operator's word.
#[derive(Clone, Debug, Default, PartialEq, Eq)]
pub struct Allowed(pub Vec<Network>);

impl Allowed {
    /// Whether this address may be connected to.
    ///
    /// # Errors
    /// Why not, with what the operator could do.
    pub fn judge(&self, address: IpAddr, is_encrypted: bool) -> Result<(), String> {
        let reached = reached(address);
        if self.0.iter().any(|network| network.contains(reached) || network.contains(address)) {
            return Ok(());
        }
        if !is_public(reached) {
            return Err(format!(
                "{address} is no public address: if webhooks may go there, put its network into webhooks.allow of every replica"
            ));
        }
        if !is_encrypted {
            return Err(format!(
                "{address} is reached over the internet, where http:// is read and changed by others: use https://, or put its \
                 network into webhooks.allow of every replica"
            ));
        }
        Ok(())
    }
}

#[cfg(test)]
mod tests {
    use super::*;
    use proptest::prelude::*;

    fn may(allow: &[&str], address: &str, is_encrypted: bool) -> bool {
        let allowed = Allowed(allow.iter().map(|network| network.parse().unwrap()).collect());
        allowed.judge(address.parse().unwrap(), is_encrypted).is_ok()
    }

    #[test]
    fn only_public_addresses_are_open_to_everybody() {
        for public in [
            "1.1.1.1",
            "100.63.255.255",
            "172.32.0.1",
            "2606:4700::1111",
            "::ffff:1.1.1.1",
            "64:ff9b::101:101",
        ] {
            assert!(may(&[], public, true), "{public}");
            assert!(!may(&[], public, false), "{public} in the clear");
        }
        let closed = [
            "0.0.0.0",
            "10.0.0.1",
            "100.64.0.1",
            "100.100.100.200",
            "127.0.0.1",
            "127.255.0.1",
            "169.254.169.254",
            "172.16.0.1",
            "172.31.255.255",
            "192.0.0.192",
            "192.0.2.1",
            "192.168.0.1",
            "198.19.0.1",
            "224.0.0.1",
            "255.255.255.255",
            "168.63.129.16",
            "::",
            "::1",
            "::127.0.0.1",
            "fe80::1",
            "fc00::1",
            "fd00:ec2::254",
            "ff02::1",
            "fec0::1",
            "2001:db8::1",
            "2001::1",
            "2002:7f00:1::",
            "::ffff:127.0.0.1",
            "::ffff:169.254.169.254",
            "64:ff9b::7f00:1",
            "64:ff9b::a9fe:a9fe",
            "64:ff9b:1::1",
            "100::1",
            "5f00::1",
        ];
        for closed in closed {
            assert!(!may(&[], closed, true), "{closed}");
        }
    }

    #[test]
    fn the_operator_opens_networks_also_for_plain_http() {
        for (allow, address) in [
            ("10.0.0.0/8", "10.9.8.7"),
            ("10.9.8.7", "10.9.8.7"),
            ("10.0.0.0/8", "::ffff:10.1.1.1"),
            ("10.0.0.0/8", "64:ff9b::a01:101"),
            ("fd00::/8", "fd12::1"),
            ("::1", "::1"),
            ("0.0.0.0/0", "127.0.0.1"),
        ] {
            assert!(may(&[allow], address, false), "{allow} {address}");
        }
        for (allow, address) in [
            ("10.0.0.0/8", "11.0.0.1"),
            ("127.0.0.0/8", "::1"),
            ("::/0", "10.0.0.1"),
            ("10.9.8.7", "10.9.8.6"),
        ] {
            assert!(!may(&[allow], address, false), "{allow} {address}");
        }
    }

    #[test]
    fn networks_are_read_as_people_write_them() {
        for (text, shown) in [
            ("10.1.2.3/8", "10.0.0.0/8"),
            (" 10.0.0.0 / 8 ", "10.0.0.0/8"),
            ("192.168.1.5", "192.168.1.5/32"),
            ("[::1]", "::1/128"),
            ("fd12:3456::/16", "fd12::/16"),
            ("0.0.0.0/0", "0.0.0.0/0"),
        ] {
            assert_eq!(text.parse::<Network>().unwrap().to_string(), shown);
        }
        for wrong in ["", "10", "10.0.0.0/33", "::/129", "10.0.0.0/", "localhost", "10.0.0.0/-1", "*"] {
            assert!(wrong.parse::<Network>().is_err(), "{wrong}");
        }
    }

    proptest! {
        /// However an address is dressed, it is judged as the one that is reached.
        #[test]
        fn dressing_up_helps_nobody(bits: u32) {
            let v4 = Ipv4Addr::from(bits);
            let plain = Allowed::default().judge(v4.into(), true).is_ok();
            let translated = Ipv6Addr::from((0x64_ff9b_u128 << 96) | u128::from(bits));
            for dressed in [v4.to_ipv6_mapped(), translated] {
                prop_assert_eq!(Allowed::default().judge(dressed.into(), true).is_ok(), plain);
            }
            prop_assert!(Allowed::default().judge(v4.to_ipv6_compatible().into(), true).is_err());
        }

        #[test]
        fn a_network_has_its_own_addresses(bits: u128, prefix in 0_u8..=128) {
            let address = IpAddr::from(Ipv6Addr::from(bits));
            let network: Network = format!("{address}/{prefix}").parse().unwrap();
            prop_assert!(network.contains(address));
            prop_assert_eq!(network.to_string().parse::<Network>().unwrap(), network);
        }
    }
}
