use super::*;
use mux_raft::machine::State;
use muxd_lightning::keys::{ClusterKeys, ClusterSeed};
use std::sync::Arc;

fn seed(byte: u8) -> Arc<ClusterKeys> {
    Arc::new(ClusterKeys::derive(&ClusterSeed::from_bytes([byte; 32])))
}

fn after(former: Option<&KeyFile>) -> KeyFile {
    KeyFile::after(former, &mut rand::rng())
}

fn state_of(file: Option<&KeyFile>) -> State {
    let mut state = State::default();
    assert!(file.is_none_or(|file| state.cluster.advance_credential_key(file.phase())));
    state
}

/// Returns the numbers of the current and the other key of a replica with these files.
fn valid(files: &[&KeyFile], logged: Option<&KeyFile>) -> Result<(u32, Option<u32>), MissingKey> {
    let (dir, mut paths) = (tempfile::tempdir().unwrap(), Vec::new());
    for (at, file) in files.iter().enumerate() {
        paths.push(dir.path().join(at.to_string()));
        std::fs::write(&paths[at], file.to_text(&seed(1)).as_bytes()).unwrap();
    }
    let keys = Keyring::open(seed(1), paths).at(&state_of(logged))?;
    Ok((keys.current.number, keys.other.map(|other| other.number)))
}

#[test]
fn a_key_is_accepted_once_stored_issues_once_logged_and_is_alone_after_the_overlap() {
    let first = after(None);
    let (ended, second) = (first.finished(), after(Some(&first)));
    assert_eq!(valid(&[], None), Ok((0, None)));
    assert_eq!(valid(&[&first], None), Ok((0, Some(1))));
    assert_eq!(valid(&[&first], Some(&first)), Ok((1, Some(0))));
    assert_eq!(valid(&[&first], Some(&ended)), Ok((1, None)));
    assert_eq!(valid(&[&second, &ended], Some(&ended)), Ok((1, Some(2))));
    assert_eq!(valid(&[&ended, &second], Some(&second)), Ok((2, Some(1))));
}

#[test]
fn a_finished_file_retires_the_old_key_even_if_the_state_is_older() {
    let first = after(None);
    assert_eq!(valid(&[&first.finished()], None), Ok((1, None)));
    assert_eq!(valid(&[&first.finished(), &first], Some(&first)), Ok((1, None)));
}

#[test]
fn a_replica_without_the_logged_key_has_no_valid_key() {
    let (first, stray) = (after(None), after(None));
    let second = after(Some(&first));
    assert_eq!(valid(&[], Some(&first)), Err(MissingKey));
    assert_eq!(valid(&[&first.finished()], Some(&second)), Err(MissingKey));
    assert_eq!(valid(&[&stray, &after(Some(&stray))], Some(&first)), Err(MissingKey));
    assert_eq!(valid(&[&first, &stray.finished()], Some(&first)), Ok((1, Some(0))));
}

#[test]
fn a_cut_edited_or_foreign_key_file_is_refused_without_quoting_it() {
    let file = after(Some(&after(None).with_raft_ca(Some("ab".into())))).with_raft_ca(None);
    let text = file.to_text(&seed(1)).to_string();
    let parse = |text: &str, byte| KeyFile::parse(text.as_bytes(), &seed(byte));
    let parsed = parse(&text.replace('\n', "\r\n"), 1).unwrap();
    assert_eq!(*parsed.to_text(&seed(1)), text);
    assert_eq!(parsed.finished().raft_ca(), Some("ab"));
    assert_eq!(format!("{parsed:?}"), "KeyFile(2)");
    assert!(parse(&text, 2).is_err() && parse(&text.replace("true", "false"), 1).is_err());
    for end in 0..text.len() - 1 {
        let error = parse(&text[..end], 1).unwrap_err().to_string();
        assert!(error.starts_with("the credential keys are damaged") && !error.contains('"'), "{error}");
    }
}

#[test]
fn a_reload_follows_a_new_or_deleted_file_and_keeps_the_key_of_a_damaged_one() {
    let (dir, file) = (tempfile::tempdir().unwrap(), after(None));
    let (path, state) = (dir.path().join(KEY_FILE), state_of(Some(&file)));
    let keyring = Keyring::open(seed(1), vec![path.clone()]);
    assert!(!keyring.reload().unwrap() && keyring.at(&state).is_err());
    std::fs::write(&path, file.to_text(&seed(1)).as_bytes()).unwrap();
    assert!(keyring.reload().unwrap() && keyring.at(&state).is_ok());
    std::fs::write(&path, "damaged").unwrap();
    assert!(keyring.reload().is_err() && keyring.at(&state).is_ok());
    std::fs::remove_file(&path).unwrap();
    assert!(keyring.reload().unwrap() && keyring.at(&state).is_err());
}
