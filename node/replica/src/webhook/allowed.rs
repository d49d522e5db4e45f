//! Decides which IP addresses a replica may send webhooks to.

use crate::ip_network::Network;
use ipnet::{Ipv4Net, Ipv6Net};
use std::net::{IpAddr, Ipv4Addr, Ipv6Addr};

const fn v4(a: u8, b: u8, c: u8, prefix: u8) -> Ipv4Net {
    Ipv4Net::new_assert(Ipv4Addr::new(a, b, c, 0), prefix)
}

const fn v6(a: u16, b: u16, prefix: u8) -> Ipv6Net {
    Ipv6Net::new_assert(Ipv6Addr::new(a, b, 0, 0, 0, 0, 0, 0), prefix)
}

/// The non-public IPv4 ranges: IANA's special-purpose addresses, and multicast.
const SPECIAL_V4: [Ipv4Net; 17] = [
    v4(0, 0, 0, 8),
    v4(10, 0, 0, 8),
    v4(100, 64, 0, 10),
    v4(127, 0, 0, 8),
    // Link-local, which includes the metadata services of most clouds.
    v4(169, 254, 0, 16),
    v4(172, 16, 0, 12),
    v4(192, 0, 0, 24),
    v4(192, 0, 2, 24),
    v4(192, 88, 99, 24),
    v4(192, 168, 0, 16),
    v4(198, 18, 0, 15),
    v4(198, 51, 100, 24),
    v4(203, 0, 113, 24),
    v4(224, 0, 0, 4),
    v4(240, 0, 0, 4),
    // Azure VMs reach their host at this address, although it looks public.
    Ipv4Net::new_assert(Ipv4Addr::new(168, 63, 129, 16), 32),
    Ipv4Net::new_assert(Ipv4Addr::BROADCAST, 32),
];

/// The range that contains all public IPv6 addresses.
const GLOBAL_V6: Ipv6Net = v6(0x2000, 0, 3);

/// The non-public ranges within [`GLOBAL_V6`]: Teredo and other protocol assignments, documentation and 6to4.
const SPECIAL_V6: [Ipv6Net; 4] =
    [v6(0x2001, 0, 23), v6(0x2001, 0xdb8, 32), v6(0x2002, 0, 16), v6(0x3fff, 0, 20)];

/// The NAT64 prefix (RFC 6052), through which every IPv4 address is reachable.
const TRANSLATED: Ipv6Net = v6(0x64, 0xff9b, 96);

/// Returns the effective destination: the embedded IPv4 address for an IPv4-mapped or NAT64 address, otherwise
/// `address` itself.
fn reached(address: IpAddr) -> IpAddr {
    let IpAddr::V6(v6) = address else { return address };
    if let Some(v4) = v6.to_ipv4_mapped() {
        return v4.into();
    }
    if TRANSLATED.contains(&v6) {
        let [.., a, b, c, d] = v6.octets();
        return Ipv4Addr::new(a, b, c, d).into();
    }
    address
}

fn is_public(address: IpAddr) -> bool {
    match address {
        IpAddr::V4(address) => !SPECIAL_V4.iter().any(|special| special.contains(&address)),
        IpAddr::V6(address) => {
            GLOBAL_V6.contains(&address) && !SPECIAL_V6.iter().any(|special| special.contains(&address))
        }
    }
}

/// The networks in `webhooks.allow`, which may receive webhooks even if they are private or use plain HTTP.
#[derive(Clone, Debug, Default, PartialEq, Eq)]
pub struct AllowedNetworks(pub Vec<Network>);

impl AllowedNetworks {
    /// Checks whether a webhook may be sent to `address`.
    ///
    /// # Errors
    /// The address is outside the allowed networks, and it is not public or the connection is not encrypted.
    pub fn judge(&self, address: IpAddr, is_encrypted: bool) -> Result<(), String> {
        let reached = reached(address);
        if self.0.iter().any(|network| network.contains(reached) || network.contains(address)) {
            return Ok(());
        }
        if !is_public(reached) {
            return Err(format!(
                "{address} is not a public address; to send webhooks to it, add its network to webhooks.allow on every replica"
            ));
        }
        if !is_encrypted {
            return Err(format!(
                "{address} is a public address, and http:// traffic to it can be read and modified; use https://, or add its \
                 network to webhooks.allow on every replica"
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
        let allowed = AllowedNetworks(allow.iter().map(|network| network.parse().unwrap()).collect());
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

    proptest! {
        /// An IPv4 address that is embedded in an IPv6 address gets the same result as the IPv4 address itself.
        #[test]
        fn dressing_up_helps_nobody(bits: u32) {
            let v4 = Ipv4Addr::from(bits);
            let plain = AllowedNetworks::default().judge(v4.into(), true).is_ok();
            let translated = Ipv6Addr::from((0x64_ff9b_u128 << 96) | u128::from(bits));
            for dressed in [v4.to_ipv6_mapped(), translated] {
                prop_assert_eq!(AllowedNetworks::default().judge(dressed.into(), true).is_ok(), plain);
            }
            prop_assert!(AllowedNetworks::default().judge(v4.to_ipv6_compatible().into(), true).is_err());
        }
    }
}
