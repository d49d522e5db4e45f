use super::*;
use crate::machine::command::{Command, Envelope};
use crate::machine::level::{COMMAND_FORMAT, SINCE};
use crate::machine::model::archive::{ArchiveRecord, EmptyArchive};
use crate::machine::model::{LogPosition, OfferPayment};
use crate::machine::state::State;
use crate::machine::stored::records::{RECORD_TAGS, RecordExtension};
use crate::machine::stored::snapshot::SnapshotError;
use crate::types::{ApplicationId, Msat, NodePubkey, OfferId};
use proptest::prelude::*;
use proptest::test_runner::RngSeed;

fn payment(quantity: Option<u64>, note: &str) -> OfferPayment {
    OfferPayment { offer: OfferId([1; 32]), quantity, payer_key: NodePubkey([2; 33]), note: note.to_owned() }
}

fn extended(base: Command) -> Command {
    base.with_extension(CommandExtension { offer_payments: vec![None], ..CommandExtension::default() })
}

/// Encodes an extended command from its raw parts.
fn raw_command(base: &[u8], fields: &[(u32, Vec<u8>)]) -> Vec<u8> {
    encode(&(EXTENDED_VARIANT, base, fields))
}

#[test]
fn a_field_is_encoded_as_its_tag_length_and_value() {
    let extension = RecordExtension { owner: ApplicationId::new(9), ..RecordExtension::default() };
    assert_eq!(encode(&TaggedFields::of(&extension, RECORD_TAGS)), [1, 4, 2, 1, 9]);
    assert_eq!(RecordExtension::decode_after_record(&[1, 4, 2, 1, 9]), Ok(extension));
    assert_eq!(encode(&extended(Command::Tick)), [42, 1, 0, 1, 2, 2, 1, 0]);
}

#[test]
fn an_unknown_odd_tag_is_skipped_and_an_unknown_even_tag_is_refused() {
    let with_tag = |tag: u8| RecordExtension::decode_after_record(&[2, 4, 2, 1, 9, tag, 1, 0xff]);
    assert_eq!(with_tag(101).unwrap().owner, ApplicationId::new(9));
    assert_eq!(with_tag(100), Err(DecodeError::UnknownTag(100)));

    let command = |tag: u32| decode::<Command>(&raw_command(&[0], &[(2, vec![1, 0]), (tag, vec![7])]));
    assert_eq!(command(101), Ok(extended(Command::Tick)));
    assert!(command(100).is_err());
}

#[test]
fn a_malformed_extension_is_refused() {
    let cases: [(&str, &[u8]); 7] = [
        ("no fields", &[0]),
        ("a truncated value", &[1, 4, 3, 1, 9]),
        ("bytes after a value", &[1, 4, 3, 1, 9, 0]),
        ("bytes after the fields", &[1, 4, 2, 1, 9, 0]),
        ("an invalid value", &[1, 4, 2, 1, 0]),
        ("a repeated tag", &[2, 4, 2, 1, 9, 4, 2, 1, 8]),
        ("descending tags", &[2, 5, 0, 4, 2, 1, 9]),
    ];
    for (name, bytes) in cases {
        assert!(RecordExtension::decode_after_record(bytes).is_err(), "{name}");
    }
    let events = encode(&ArchiveRecord::Events(Vec::new()));
    assert!(ArchiveRecord::decode(&events).is_ok());
    assert!(ArchiveRecord::decode(&[events, vec![1, 4, 2, 1, 9]].concat()).is_err(), "events have no owner");
}

#[test]
fn a_command_has_at_most_one_extension_which_raises_its_level() {
    let command = extended(Command::Tick);
    assert_eq!((command.base(), command.level()), (&Command::Tick, SINCE.extensions));
    assert_eq!(extended(command.clone()), command);
    assert!(decode::<Command>(&raw_command(&encode(&command), &[(2, vec![1, 0])])).is_err());
    assert_eq!(command.with_extension(CommandExtension::default()), Command::Tick);
}

#[test]
fn a_snapshot_with_an_unknown_even_tag_is_refused() {
    let mut state = State::default();
    let raise = Command::raise_feature_level();
    let entry = Envelope { format: COMMAND_FORMAT, time_ms: 1, request_id: None, command: raise };
    state.apply(LogPosition { term: 1, index: 1 }, Some(&entry), &EmptyArchive).unwrap();
    state.books.pruning.postpone(5);
    let snapshot = state.encode_snapshot();
    assert!(State::decode_snapshot(&snapshot).unwrap() == state);

    let (body, _checksum) = snapshot.split_last_chunk::<4>().unwrap();
    let frozen = body.strip_suffix(&[1_u8, 8, 4, 0, 0, 5, 0]).unwrap();
    let mut newer = frozen.to_vec();
    newer.extend([1_u8, 126, 0]);
    newer.extend(crc32c::crc32c(&newer).to_le_bytes());
    let expected = SnapshotError::Malformed(DecodeError::UnknownTag(126).to_string());
    assert_eq!(State::decode_snapshot(&newer).unwrap_err(), expected);
}

proptest! {
    #![proptest_config(ProptestConfig { rng_seed: RngSeed::Fixed(1), ..ProptestConfig::default() })]

    #[test]
    fn any_extension_survives_its_encoding(
        details in proptest::option::of((any::<Option<u64>>(), "\\PC{0,16}")),
        owner in any::<u32>(),
        sent_msat in any::<Option<u64>>(),
        settled_at_ms in any::<Option<u64>>(),
    ) {
        let sent_msat = sent_msat.map(Msat);
        let offer_payment = details.map(|(quantity, note)| payment(quantity, &note));
        let offer_payments = vec![offer_payment.clone()];
        let extension = CommandExtension { offer_payments, sent_msat, settled_at_ms, ..CommandExtension::default() };
        let command = Command::Tick.with_extension(extension);
        prop_assert_eq!(decode::<Command>(&encode(&command)), Ok(command));
        let extension = RecordExtension { offer_payment, owner: ApplicationId::new(owner), sent_msat, last_command: None };
        prop_assert_eq!(TaggedFields::of(&extension, RECORD_TAGS).read_into(RecordExtension::default(), RECORD_TAGS), Ok(extension));
    }

    #[test]
    fn arbitrary_fields_are_refused_or_decoded_to_a_stable_value(
        fields in proptest::collection::vec((0..7_u32, proptest::collection::vec(0..3_u8, 0..4)), 0..3),
    ) {
        if let Ok(extension) = RecordExtension::decode_after_record(&encode(&fields)) {
            prop_assert_eq!(TaggedFields::of(&extension, RECORD_TAGS).read_into(RecordExtension::default(), RECORD_TAGS), Ok(extension));
        }
        if let Ok(command) = decode::<Command>(&raw_command(&[0], &fields)) {
            prop_assert_eq!(command.base(), &Command::Tick);
        }
    }
}
