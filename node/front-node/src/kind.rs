//! The Lightning implementation of a front node.

/// The response header with which a proxy names its node's [`NodeKind`]. Without it, the node is an LND.
pub const FRONT_NODE_KIND: &str = "mux-front-node";

/// The Lightning implementation of a front node.
#[derive(Clone, Copy, Debug, Default, PartialEq, Eq)]
pub enum NodeKind {
    /// LND.
    #[default]
    Lnd,
    /// Core Lightning, behind a proxy that serves LND's calls.
    Cln,
}

impl NodeKind {
    /// Returns the name in the API, in metrics and in [`FRONT_NODE_KIND`].
    #[must_use]
    pub const fn label(self) -> &'static str {
        match self {
            Self::Lnd => "lnd",
            Self::Cln => "cln",
        }
    }

    /// Returns whether the node can carry a part of a hold invoice. After a restart, CLN fails the HTLCs of a closing
    /// channel without asking its plugins, so a payer could take back a payment that the application has accepted.
    #[must_use]
    pub const fn carries_holds(self) -> bool {
        matches!(self, Self::Lnd)
    }
}
