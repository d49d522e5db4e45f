//! Every public path of `mux_raft` and `muxd` in version 0.6.0 still compiles. Never remove a path from this list.

#![allow(unused_imports, deprecated, reason = "the imports are the test")]

use mux_raft::archive::{
    Archive as _, ArchiveOpenError as _, DiskArchives as _, FoundInvoice as _, InvoiceOrder as _,
    InvoicePage as _, MemoryArchive as _, OpenArchive as _, RecordKeys as _,
};
use mux_raft::backup::{
    BackupError as _, BackupFrames as _, BackupHeader as _, BackupLabel as _, BackupSummary as _,
    Restoration as _, RestoreError as _, RestorePlan as _, inspect as _, restore_new_cluster as _,
};
use mux_raft::beat::Beat as _;
use mux_raft::blocking::{Blocking as _, Work as _, WorkFailed as _};
use mux_raft::clock::{
    Agreement as _, Clock as _, Judgement as _, LogClock as _, OffsetClock as _, SystemClock as _,
};
use mux_raft::consensus::{
    Awaited as _, Committed as _, Consensus as _, Member as _, Program as _, ProposeError as _,
    RaftStatus as _, StateCell as _,
};
use mux_raft::fault::{POINTS as _, point as _};
use mux_raft::machine::apply::FatalApply as _;
use mux_raft::machine::archive::{
    ArchiveLookup as _, ArchiveRecord as _, ArchiveTip as _, ArchiveUnreadable as _, ArchivedInvoice as _,
    EmptyArchive as _, NewRecord as _, roll as _,
};
use mux_raft::machine::command::{
    ACCESS_BYTES_MAX as _, COMMAND_FORMAT as _, CancelScope as _, ChainTip as _, Command as _, Envelope as _,
    FINALS_PER_ENTRY_MAX as _, FinalOutcome as _, HtlcFinal as _, HtlcOffer as _, NewInvoice as _,
    OFFERS_PER_ENTRY_MAX as _, RequestId as _,
};
use mux_raft::machine::gate::{GateObstacle as _, GateReport as _, ObstacleCause as _};
use mux_raft::machine::level::{
    ARCHIVE as _, CLAIMS as _, CLIENTS as _, DOUBT_OF_SETS as _, FIRST as _, HEIGHTS as _,
    REMOVAL_FAILS_SETS as _, RESTING as _, SEATS as _, STORES as _, VOIDED as _, WANTED as _,
    version_of as _,
};
use mux_raft::machine::model::{
    ACCEPT_SLACK_BLOCKS as _, DetailsCause as _, Event as _, EventKind as _, FAIL_KEPT_BLOCKS as _,
    FailReason as _, FinalState as _, FrontNode as _, FrontNodeAccess as _, FrontNodeEndpoint as _,
    FrontNodeExtra as _, FrontNodeMode as _, FrontNodePolicy as _, GAP_GRACE_MS as _, GAP_MS as _,
    HEIGHT_DEVIATION_MAX as _, HEIGHT_FRESH_MS as _, Htlc as _, HtlcSet as _, INTERRUPTION_MS as _,
    Invoice as _, InvoiceKind as _, InvoiceState as _, InvoiceTerms as _, LND_INTERCEPT_DELTA as _,
    MIN_FINAL_SLACK_BLOCKS as _, SESSION_FRESH_MS as _, Session as _, Settings as _, TemporaryCause as _,
    Tip as _, UNCONFIRMED_AFTER_BLOCKS as _, UNSEEN_BLOCK_MS as _, UNSEEN_BLOCKS_MIN as _, Verdict as _,
};
use mux_raft::machine::reply::{
    Alarm as _, Applied as _, OfferReply as _, Rejection as _, Reply as _, SettleReply as _,
};
use mux_raft::machine::restoring::{Difference as _, DifferenceKind as _, Restored as _};
use mux_raft::machine::snapshot::SnapshotError as _;
use mux_raft::machine::state::{LogPosition as _, State as _};
use mux_raft::machine::{
    Alarm as _, Applied as _, ArchiveLookup as _, ArchiveRecord as _, ArchiveTip as _,
    ArchiveUnreadable as _, Command as _, DEAD_LETTERS_KEPT as _, DEAD_LETTERS_PER_ENTRY_MAX as _,
    DELETED_MAX as _, DeadLetter as _, Envelope as _, FatalApply as _, GateObstacle as _, GateReport as _,
    LogPosition as _, NAME_LENGTH_MAX as _, NAMES_MAX as _, NewRecord as _, OPEN_EVENTS_MAX as _,
    ObstacleCause as _, ROOT_KEYS_MAX as _, Rejection as _, Reply as _, RequestId as _, RootKey as _,
    SnapshotError as _, State as _, Told as _, WEBHOOK_TEXT_BYTES_MAX as _, WEBHOOK_URL_BYTES_MAX as _,
    WEBHOOKS_MAX as _, Webhook as _,
};
use mux_raft::members::{
    MemberChange as _, MemberChanged as _, MemberError as _, MemberList as _, MemberView as _,
    PROMOTE_LAG_MAX as _, Refusal as _, RefusalKind as _, judge as _, judge_drain as _,
};
use mux_raft::mutant::{Mutant as _, VARIABLE as _, planted as _};
use mux_raft::network::{
    Call as _, CallerId as _, Calls as _, ChannelError as _, Guest as _, GuestInfo as _, Guests as _,
    Lane as _, Net as _, Partitions as _, PeerChannel as _, ServerTls as _, tls_incoming as _,
    tls_incoming_until as _,
};
use mux_raft::replica::{
    Founding as _, FoundingOrder as _, Latch as _, Replica as _, ReplicaConfig as _, SnapshotConfig as _,
    StartError as _, Timing as _, TlsPaths as _, Wiring as _, blame as _,
};
use mux_raft::store::{
    Change as _, Engine as _, EngineError as _, Identity as _, Loaded as _, Mark as _, OpenEngine as _,
    Record as _, SledEngine as _,
};
use mux_raft::text_file::{NotText as _, pem as _, read_pem as _, text as _, why_no_pem as _};
use mux_raft::trace::{
    Exporter as _, HEADER as _, TraceContext as _, begin as _, current as _, install as _, is_recorded as _,
    link_payment as _, scope as _,
};
use mux_raft::trace_step as _;
use mux_raft::types::{
    BlockHeight as _, CircuitKey as _, LogIndex as _, LogTimeMs as _, Msat as _, NodePubkey as _,
    ParseHexError as _, PaymentHash as _, PaymentSecret as _, Preimage as _, ReplicaId as _, SessionId as _,
    SetId as _, StoreId as _, WrongLength as _,
};
use muxd::NodeWiring as _;
use muxd::api::{
    AFTER_SEQUENCE as _, AdminToken as _, ApiConfig as _, ApiError as _, Cluster as _, Context as _,
    DrainOrder as _, DrainReport as _, Invoices as _, LinkView as _, LndServices as _, LnmuxService as _,
    METADATA_KEY as _, Webhooks as _,
};
use muxd::cli::{Disguise as _, definition as _, main as _, main_as as _};
use muxd::config::{
    Api as _, ApiAuth as _, Cluster as _, Config as _, ConfigError as _, EXAMPLE as _, Endpoint as _,
    Examined as _, FrontNode as _, Invoices as _, Links as _, Lnmux as _, Lnurl as _, LnurlName as _,
    Log as _, LogFormat as _, Metrics as _, Otlp as _, Problem as _, Raft as _, Shutdown as _,
    Telemetry as _, Webhooks as _,
};
use muxd::fault::POINTS as _;
use muxd::init::{
    API_PORT as _, AddReplica as _, AddedReplica as _, ClusterFiles as _, ClusterPlan as _, InitError as _,
    METRICS_PORT as _, ReplicaFiles as _, ReplicaPlan as _, SecretName as _, add_replica as _,
    next_steps as _, next_steps_of_added as _, secret_of as _, secret_of_new_cluster as _,
    write_cluster as _,
};
use muxd::input::address::{
    Address as _, GRPC_PORT as _, NoAddress as _, host as _, listener as _, listener_of as _,
};
use muxd::input::amount::{format_amount as _, parse_amount as _};
use muxd::input::count::{blocks as _, channel as _, count as _, millisat as _};
use muxd::input::duration::{
    Unit as _, milliseconds as _, milliseconds_of as _, parse_duration as _, seconds as _, seconds_of as _,
};
use muxd::input::encoded::{decode as _, is_of_lnd as _, macaroon as _};
use muxd::input::identifier::{identifier_of as _, parse_identifier as _};
use muxd::input::shown::{json as _, line as _, lines as _};
use muxd::input::switch::switch as _;
use muxd::invoice::{
    DEFAULT_EXPIRY_S as _, DEFAULT_MIN_FINAL_CLTV as _, DESCRIPTION_BYTES_MAX as _, EXPIRY_S_MAX as _,
    FallbackAddress as _, FallbackError as _, HINTS_MAX as _, Hint as _, InvoiceDescription as _,
    InvoiceError as _, InvoiceHash as _, InvoiceSpec as _, IssuedInvoice as _, MIN_FINAL_CLTV_RANGE as _,
    OwnInvoice as _, PAYABLE_BLOCKS_MAX as _, ParseError as _, amount_msat as _, create as _,
    fallback_text as _, parse as _,
};
use muxd::keys::{
    ClusterKeys as _, ClusterSeed as _, Fingerprint as _, Network as _, SCID_BLOCK_MAX as _,
    SCID_BLOCK_MIN as _, SeedError as _, UnknownNetwork as _, is_virtual_scid as _,
};
use muxd::link::{
    AssignConfig as _, ChannelSums as _, LinkPhase as _, LinkStatus as _, LinkTiming as _, Links as _,
    LinksConfig as _, RescueConfig as _,
};
use muxd::lnd::gate::check as _;
use muxd::lnd::{
    Acquaintances as _, Attached as _, CertificateSource as _, Dialer as _, EndpointConfig as _,
    FrontNodeConfig as _, InterceptorStream as _, LndClient as _, LndError as _, LndListener as _,
    LndNet as _, PinnedCertificates as _, Refusal as _, TlsError as _,
};
use muxd::lnurl::{
    Addresses as _, COMMENT_MAX as _, Issuer as _, NoPayee as _, NotIssued as _, Order as _, Payee as _,
    Payees as _, SUCCESS_CHARS_MAX as _, code_of_address as _, lnurl_of as _, router as _,
    url_of_address as _,
};
use muxd::macaroon::calls::{
    DEFAULT_ROOT_KEY as _, bake as _, check_permissions as _, delete_id as _, list_ids as _,
    list_permissions as _,
};
use muxd::macaroon::methods::{METHODS as _, Need as _};
use muxd::macaroon::{
    Admission as _, Bakery as _, Caller as _, CallerAddress as _, Macaroon as _, Malformed as _, Nonce as _,
    Permission as _, Refusal as _, RootKeys as _, Standard as _, expiry_caveat as _, ip_caveat as _,
};
use muxd::muxcli::{Cli as _, Failure as _, format_amount as _, main as _, parse_amount as _, run as _};
use muxd::onion::forwarder::{ForwardPayload as _, Hop as _, take_layer as _};
use muxd::onion::payer::{
    Onion as _, OnionError as _, PayloadBuilder as _, ReceivedFailure as _, build_onion as _, frame as _,
    read_failure as _, shared_secrets as _,
};
use muxd::onion::{
    FAILURE_PACKET_BYTES as _, FailureKey as _, FailureMessage as _, FinalPayload as _,
    ONION_PACKET_BYTES as _, PayloadError as _, PayloadFault as _, PaymentData as _, PeelError as _,
    Peeled as _, peel as _,
};
use muxd::proxy::{
    Interceptor as _, Line as _, Proxy as _, ProxyConfig as _, ProxyError as _, Service as _, Side as _,
    hand_over as _,
};
use muxd::rest::connection::Http1 as _;
use muxd::rest::{OPENAPI as _, Origins as _, Rest as _};
use muxd::restore::restore as _;
use muxd::screen::{
    ClusterScreener as _, Failure as _, FrontNodeCode as _, InterceptedHtlc as _, MalformedRequest as _,
    RejectCause as _, ScreenContext as _, Screened as _, Screener as _, answer_for as _,
    answer_recorded as _, screen as _,
};
use muxd::secrets::{
    EXPIRY_S_MAX as _, KEY_EPOCH as _, Label as _, SECRET_AMOUNT_MSAT_MAX as _, SecretCodec as _,
    TermsError as _,
};
use muxd::server::{
    ApiRoutes as _, ApiServer as _, ApiTls as _, Check as _, HttpServer as _, Node as _, NodeConfig as _,
    NodeEnd as _, Readiness as _, RunError as _, Work as _, replica_config as _, router as _, run as _,
};
use muxd::shutdown::{arm_hard_limit as _, on_hangup as _, on_signal as _, step as _};
use muxd::telemetry::{
    CATALOGUE as _, CertificateFile as _, EXIT_FATAL as _, Expiries as _, Kind as _, Metric as _,
    Sampler as _, Telemetry as _, describe as _, ending as _, exit_on_panic as _, init_lines as _,
    init_logs as _, install_metrics as _, markdown as _, record_disk as _, record_process as _,
};
use muxd::webhook::{
    Allowed as _, ByteStream as _, Change as _, Deliveries as _, Failure as _, GivenUp as _, Idle as _,
    Message as _, Network as _, NoAddress as _, NoNetwork as _, NoTarget as _, Outside as _, Progress as _,
    Rules as _, Sender as _, Setup as _, SigningKey as _, SystemNetwork as _, Target as _,
};
