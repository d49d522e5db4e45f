//! Why a command was rejected, in detail. From feature level 15 on, the state hash covers the variant and its values. Before, it
//! covered the sentence, so old entries still need each sentence as it was.

use crate::types::{ApplicationId, NodePubkey, OfferId, ReplicaId};
use serde::{Deserialize, Serialize};

macro_rules! reasons {
    ($($name:ident $(($($value:ty),+))? = $sentence:literal,)*) => {
        /// The detail of a [`Rejection`](super::reply::Rejection). This is a stored format: only append new variants.
        #[derive(Clone, Debug, PartialEq, Eq, Serialize, Deserialize, thiserror::Error)]
        #[serde(remote = "Self")]
        pub enum Reason {
            $(#[doc = $sentence] #[error($sentence)] $name $(($($value),+))?,)*
        }
    };
}

// A `Sentence` is from an entry below feature level 15. A value that no command brings is the limit that applied.
reasons! {
    Sentence(String) = "{0}",
    InvalidName(usize) = "the name is invalid: use 1 to {0} characters from a to z, digits, '-', '_' and '.'",
    AddressTooLong(usize) = "the address's texts exceed {0} bytes",
    AddressTaken(String) = "the address {0} has another owner: remove it first",
    TooManyAddresses(usize, usize) = "a cluster has at most {0} Lightning addresses, and {1} including removed ones: use \
        tags, as in shop+table5",
    OfferDescriptionTooLong(usize) = "the offer's description exceeds {0} bytes",
    OfferDescriptionHasNul = "the offer's description contains a NUL character: remove it",
    OfferPathCount(usize) = "an offer needs 1 to {0} front nodes",
    OfferTooLong(usize) = "the offer exceeds {0} bytes",
    TooManyOffers(String, usize) = "the {0} has reached its limit of {1} active offers: disable some",
    OfferExists(OfferId) = "offer {0} exists already",
    UnknownOffer(OfferId) = "no offer {0}",
    ApplicationExists(String, ApplicationId) = "application {0} exists with id {1}",
    IdIsRootKey(ApplicationId) = "id {0} conflicts with a root key: use another id",
    TooManyApplications(usize) = "there are {0} applications already, including removed ones",
    HasAcceptedWork(usize, usize) = "the application has {0} accepted invoices and {1} payments in flight, which it could no \
        longer settle or track: let it finish them. To revoke a leaked macaroon at once, run `muxcli app rotate`",
    TooManyRootKeys(usize) = "there are {0} root key ids already: use one of them",
    RootKeyRevoked(u64) = "root key {0} was revoked: use another id",
    RootKeyReserved(u64, ApplicationId) = "root key {0} is reserved for the budget of application {1}: change the application \
        instead",
    RootKeyTooLong(usize, usize) = "a root key's name has at most {0} bytes, and its permissions {1}",
    RootKeyInUse(u64) = "root key {0} is in use: use another id",
    TooManyOwnKeys(usize) = "the application has had {0} root keys: use one of them, or replace all",
    TokenSpent = "the token was used already",
    TooManySpentTokens = "too many logins have ended recently: log in with a macaroon, and revoke it to end its sessions",
    TooManyOwnWebhooks(usize) = "the application has {0} webhooks: remove one",
    DeadLettersTooLong(usize, usize) = "an entry has at most {0} dead letters, each with at most {1} bytes of text",
    TooManyOpenEvents(usize) = "an entry names at most {0} events that are not delivered",
    WebhookUrlLength(usize) = "a webhook's URL has from 1 to {0} bytes",
    WebhookDescriptionTooLong(usize) = "a webhook's description has at most {0} bytes",
    TooManyWebhooks(usize) = "there are {0} webhooks already",
    EntryTooLong(usize) = "more than {0} in one entry",
    TwoExtensions = "a command has two extensions",
    RetentionTooShort = "finished invoices must be kept for an hour at least",
    TooManyChannels(usize) = "an entry can verify at most {0} channels",
    TooManySlots(usize) = "an entry can set the slots of at most {0} channels",
    ValueTooLong = "a value is too long for one entry",
    OtherCredentialKey = "the cluster has another credential key",
    NodePays(NodePubkey) = "front node {0} is set up for sending: change it with `muxcli front-node join`",
    NameCount(usize) = "from 1 to {0} names are possible",
    FirewallChangeTooLong = "too many firewall changes in one request: split it",
    TooManyFirewallRules(usize) = "the firewall can have at most {0} rules: remove some first",
    NoEndpoint = "a front node needs an endpoint",
    EndpointIncomplete = "an endpoint needs an address and a certificate",
    NoMacaroonPath = "a front node needs a macaroon's path",
    AccessTooLong = "addresses and certificates together are too long for one entry (6000 bytes)",
    AliasTaken(String) = "another front node is called {0:?}",
    NodeRemoved(NodePubkey) = "front node {0} was removed",
    ScidTaken(u64, NodePubkey) = "virtual scid {0} belongs to front node {1}",
    ScidHasPolicy(u64) = "virtual scid {0} stands for another policy for ever",
    SlotChanged(ReplicaId, ReplicaId) = "the seat of replica {0} is not what it was: replica {1} has it",
    SlotNotDesired(ReplicaId) = "replica {0} was removed, and nobody wants another one in its place",
    OtherStore(ReplicaId, String, String) = "replica {0} has store {1}, not {2}",
    HtlcUnknown = "is not known",
    HtlcFinal = "is final",
    HtlcMayBeReported = "may still be reported on by LND",
    StatelessNotStored = "a stateless invoice is not stored",
    HasOwnPreimage = "this invoice has a preimage of its own",
    AlreadyExpired = "the invoice is expired already",
    TooManyDeleted(usize) = "{0} invoices are deleted already: set keep_finished_ms, which forgets all that have ended",
    TooManyOpenInvoices(u64) = "the application has reached its limit of {0} open invoices: cancel some, or let them expire",
    CancelInDoubt = "HTLCs are in doubt after a restoration: cancel when LND has said how they ended",
    HtlcsTooLong = "too many HTLCs or custom records in one entry",
    NotStored = "only a stored invoice can be provisional",
    NothingInDoubt = "no HTLC is in doubt, and every node was heard from",
    PreimageMissing = "a hold invoice is settled with its preimage",
    PreimageOfOtherHash = "the preimage does not belong to the payment hash",
    PreimageUnexpected = "only hold invoices are settled with a preimage",
    BudgetNameLength(usize) = "a budget needs a name of 1 to {0} bytes",
    BudgetNameTaken(String) = "another budget is called {0:?}: choose another name",
    RootKeyNotNew(u64) = "root key {0} is in use: only a new root key can get a budget",
    TooManyBudgets(usize) = "there are {0} budgets already: change one of them",
    NodeNotInCluster(NodePubkey) = "front node {0} is not in the cluster",
    OrderTooLong(usize) = "the payment request and its options exceed {0} bytes",
    InternalPaymentsOff = "the setting internal_payments is off",
    PreimageMismatch = "the preimage does not match the payment hash",
    RequestMayArrive(u64) = "the payment's request may still reach LND: try again in {0} s",
    AlreadyReconciled = "the outgoing payments are already reconciled",
    TooManyCorrections(usize) = "the dates were corrected {0} times already",
    RecordsTooLong = "too many custom records in one entry",
    IndexTooHigh(u64) = "an index can be raised to at most {0}",
    TooManyRaises(usize) = "the settle_index was raised {0} times already",
    NoGaps = "this cluster does not come from a restore with gaps",
    NotRestored = "this cluster does not come from a restore",
    EmptyReceipt = "the receipt has neither a payment nor a cancellation",
    NodeHasPayments(NodePubkey, usize) = "front node {0} has {1} outgoing payments in flight: disable it and wait until they \
        end, or resolve them",
    NodeHasHtlcs(NodePubkey, usize) = "front node {0} has {1} HTLCs whose end is not known: disable it and wait until there \
        are none, or use force, which gives up what they carry",
    LevelIsHigher(u16) = "the cluster is at feature level {0}",
    NoPartsPerSet = "parts_per_set_max must be at least 1",
    NoHeldPerChannel = "held_per_channel_max must be at least 1",
    NoTimeout = "timeouts must be greater than 0",
    ChangedMeanwhile = "another call changed this setting at the same time: try again",
    NotReconciled = "sending is off until the restored cluster is reconciled",
    OpenInvoicesShare(u64) = "the application has reached its share of {0} open invoices: cancel some, let them expire, or \
        ask an operator to set a higher limit",
    TombstonesShare(u64) = "the application has reached its share of {0} canceled stateless invoices, so this one stays \
        payable: retry when some have expired, and use stored invoices for those that you cancel",
    DeletedShare(u64) = "the application has reached its share of {0} deleted invoices: ask an operator to set a retention \
        period, which removes them",
    HasTakenOver(NodePubkey) = "the application has already taken over the invoices of front node {0}",
    NodeIsTakenOver(ApplicationId) = "application {0} is taking over this node's invoices: wait until they are final",
    HasOwnInvoices = "the application has invoices in the cluster, whose indexes it would confuse with the node's: take over with a \
        new application",
    TakeoverTooLarge(usize) = "the node has more than {0} open invoices: cancel some, or let them expire",
    TakeoverRuns(usize, NodePubkey) = "{0} invoices that the application took over from front node {1} can still be paid: wait until they \
        are final, or cancel them on the node. If the node is lost, remove it with force",
    NodeHasEarlierPayments(NodePubkey) = "an application has moved from front node {0} and may still look up its payments there: run \
        `muxcli payment exclusive` for the node first. If the node is lost, remove it with force",
}
