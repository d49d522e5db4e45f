use mux_chaos::sim::entropy;
use mux_chaos::sim::random::seed_of;
use rand::TryRng as _;
use std::hash::BuildHasher as _;
use std::thread;

/// Draws random bytes on a new thread, with or without a seed.
fn draw(seed: Option<u64>, source: fn() -> Vec<u8>) -> Vec<u8> {
    let thread = thread::spawn(move || {
        if let Some(seed) = seed {
            entropy::seed_thread(seed_of(seed, "test"));
        }
        source()
    });
    thread.join().unwrap()
}

fn follows_the_seed(source: fn() -> Vec<u8>) {
    let first = draw(Some(1), source);
    assert!(!first.is_empty() && first.iter().any(|byte| *byte != 0));
    assert_eq!(first, draw(Some(1), source), "the same seed");
    assert_ne!(first, draw(Some(2), source), "another seed");
    assert_ne!(
        draw(None, source),
        draw(None, source),
        "without a seed, the bytes must come from the operating system"
    );
}

#[test]
fn std_hash_maps_use_the_seeded_entropy() {
    follows_the_seed(|| std::collections::hash_map::RandomState::new().hash_one(1).to_be_bytes().to_vec());
}

#[test]
fn rand_0_9_uses_the_seeded_entropy() {
    follows_the_seed(|| rand::random::<[u8; 32]>().to_vec());
    follows_the_seed(|| {
        let mut bytes = [0; 32];
        rand::rngs::SysRng.try_fill_bytes(&mut bytes).unwrap();
        bytes.to_vec()
    });
}

#[test]
fn rand_0_8_and_key_generation_use_the_seeded_entropy() {
    follows_the_seed(|| secp256k1::rand::random::<[u8; 32]>().to_vec());
    follows_the_seed(|| secp256k1::SecretKey::new(&mut secp256k1::rand::rngs::OsRng).secret_bytes().to_vec());
}

#[test]
fn secp256k1_contexts_use_the_seeded_entropy() {
    let drawn = draw(Some(1), || {
        let before = entropy::drawn();
        let _context = secp256k1::Secp256k1::new();
        (entropy::drawn() - before).to_be_bytes().to_vec()
    });
    assert_ne!(drawn, 0_u64.to_be_bytes(), "secp256k1 must draw random bytes to blind its context");
}

#[test]
fn all_getrandom_versions_use_the_seeded_entropy() {
    follows_the_seed(|| {
        let mut bytes = [0; 32];
        getrandom02::getrandom(&mut bytes).unwrap();
        bytes.to_vec()
    });
    follows_the_seed(|| {
        let mut bytes = [0; 32];
        getrandom03::fill(&mut bytes).unwrap();
        bytes.to_vec()
    });
    follows_the_seed(|| {
        let mut bytes = [0; 32];
        getrandom04::fill(&mut bytes).unwrap();
        bytes.to_vec()
    });
}

#[test]
fn ring_uses_the_seeded_entropy() {
    use ring::rand::SecureRandom as _;
    follows_the_seed(|| {
        let mut bytes = [0; 32];
        ring::rand::SystemRandom::new().fill(&mut bytes).unwrap();
        bytes.to_vec()
    });
}

#[test]
fn tokio_uses_the_seeded_entropy() {
    let drawn = draw(Some(1), || {
        tokio::runtime::Builder::new_current_thread().build().unwrap().block_on(async {});
        entropy::drawn().to_be_bytes().to_vec()
    });
    assert_ne!(drawn, 0_u64.to_be_bytes());
}

#[test]
fn the_entropy_override_is_linked_into_the_test_binary() {
    assert!(entropy::is_in_force());
}

/// Checks that the tests above cover every version of the randomness crates in Cargo.lock.
#[test]
fn all_versions_of_the_entropy_crates_are_covered() {
    let lock = std::fs::read_to_string(concat!(env!("CARGO_MANIFEST_DIR"), "/../Cargo.lock")).unwrap();
    let lock: toml::Table = lock.parse().unwrap();
    let packages = lock["package"].as_array().unwrap();
    let versions = packages.iter().filter(|package| package["name"].as_str() == Some("getrandom"));
    let mut versions: Vec<&str> =
        versions.map(|package| package["version"].as_str().unwrap().rsplit_once('.').unwrap().0).collect();
    versions.sort_unstable();
    assert_eq!(versions, ["0.2", "0.3", "0.4"]);
}
