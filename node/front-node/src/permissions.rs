//! The LND macaroons that a cluster needs, and the calls that each permits.

/// The purpose of one macaroon.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub struct MacaroonRole {
    /// The root key with which `muxd setup` bakes it, so that it can be revoked alone.
    pub root_key_id: u64,
    /// The gRPC paths of its calls.
    pub methods: &'static [&'static str],
}

/// The replicas' macaroon for a node's link.
pub const LINK: MacaroonRole = MacaroonRole {
    root_key_id: 740_101,
    methods: &[
        "/lnrpc.Lightning/GetInfo",
        "/lnrpc.Lightning/ListChannels",
        "/lnrpc.Lightning/SubscribeChannelEvents",
        "/lnrpc.Lightning/LookupHtlcResolution",
        "/lnrpc.Lightning/ClosedChannels",
        "/lnrpc.Lightning/CloseChannel",
        "/lnrpc.Lightning/AddInvoice",
        "/lnrpc.Lightning/GetNodeInfo",
        "/lnrpc.Lightning/GetChanInfo",
        "/lnrpc.Lightning/PendingChannels",
        "/lnrpc.Lightning/ListPeers",
        "/lnrpc.Lightning/FeeReport",
        "/lnrpc.Lightning/EstimateFee",
        "/routerrpc.Router/HtlcInterceptor",
        "/routerrpc.Router/SubscribeHtlcEvents",
        "/chainrpc.ChainNotifier/RegisterBlockEpochNtfn",
        "/chainrpc.ChainKit/GetBlockHash",
        "/chainrpc.ChainKit/GetBlock",
    ],
};

/// The calls that the link's macaroon must also permit, so that an application can take over the node's invoices.
pub const TAKE_OVER: MacaroonRole = MacaroonRole {
    root_key_id: LINK.root_key_id,
    methods: &[
        "/lnrpc.Lightning/ListInvoices",
        "/lnrpc.Lightning/LookupInvoice",
        "/lnrpc.Lightning/ListPayments",
        "/routerrpc.Router/TrackPaymentV2",
        "/invoicesrpc.Invoices/SettleInvoice",
        "/invoicesrpc.Invoices/CancelInvoice",
    ],
};

/// The macaroon for the proxy's own calls.
pub const PROXY: MacaroonRole = MacaroonRole {
    root_key_id: 740_102,
    methods: &[
        "/lnrpc.Lightning/GetInfo",
        "/lnrpc.Lightning/ListChannels",
        "/lnrpc.Lightning/SubscribeChannelEvents",
        "/lnrpc.Lightning/LookupHtlcResolution",
        "/lnrpc.Lightning/CloseChannel",
        "/lnrpc.Lightning/AddInvoice",
        "/lnrpc.Lightning/CheckMacaroonPermissions",
        "/lnrpc.Lightning/ChannelAcceptor",
        "/lnrpc.Lightning/GetNodeInfo",
        "/routerrpc.Router/HtlcInterceptor",
        "/routerrpc.Router/SubscribeHtlcEvents",
        "/chainrpc.ChainNotifier/RegisterBlockEpochNtfn",
    ],
};

/// The calls that the proxy's macaroon must also permit to route onion messages.
pub const OFFERS: MacaroonRole = MacaroonRole {
    root_key_id: PROXY.root_key_id,
    methods: &[
        "/lnrpc.Lightning/ListPeers",
        "/lnrpc.Lightning/GetChanInfo",
        "/lnrpc.Lightning/GetNodeInfo",
        "/lnrpc.Lightning/ConnectPeer",
        "/lnrpc.Lightning/DisconnectPeer",
        "/lnrpc.Lightning/PendingChannels",
    ],
};

/// The calls of [`PROXY`] that only the firewall makes.
pub const FIREWALL_METHODS: [&str; 3] = [
    "/lnrpc.Lightning/ChannelAcceptor",
    "/lnrpc.Lightning/GetNodeInfo",
    "/routerrpc.Router/SubscribeHtlcEvents",
];

/// The macaroon with which the proxy pays.
pub const PAYING: MacaroonRole =
    MacaroonRole { root_key_id: 740_103, methods: &["/routerrpc.Router/SendPaymentV2"] };

/// The replicas' macaroon for payments through the proxy.
pub const TRACKING: MacaroonRole = MacaroonRole {
    root_key_id: 740_104,
    methods: &[
        "/routerrpc.Router/TrackPaymentV2",
        "/routerrpc.Router/EstimateRouteFee",
        "/lnrpc.Lightning/ListPayments",
    ],
};

#[cfg(test)]
mod tests {
    use super::*;
    use std::collections::BTreeSet;

    #[test]
    fn the_manual_lists_the_optional_permissions() {
        for method in OFFERS.methods.iter().chain(TAKE_OVER.methods) {
            assert!(include_str!("../../../docs/setup.md").contains(&format!("uri:{method}")), "{method}");
        }
    }

    #[test]
    fn the_documented_bakemacaroon_commands_list_the_required_permissions() {
        let pages = [include_str!("../../../docs/manual-setup.md"), include_str!("../../../docs/sending.md")]
            .concat();
        let commands: Vec<BTreeSet<&str>> = pages
            .split("$ lncli bakemacaroon")
            .filter_map(|rest| rest.split("```").next())
            .map(|command| command.split_whitespace().filter_map(|word| word.strip_prefix("uri:")).collect())
            .collect();
        let sending = [PAYING.methods, TRACKING.methods].concat();
        for methods in [LINK.methods, PROXY.methods, sending.as_slice()] {
            let methods: BTreeSet<&str> = methods.iter().copied().collect();
            assert!(commands.contains(&methods), "{methods:?}");
        }
    }
}
