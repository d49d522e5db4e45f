//! Tests with files and values that come from Windows, Kubernetes or a web page.

use super::*;

fn utf_16(text: &str) -> Vec<u8> {
    format!("\u{feff}{text}").encode_utf16().flat_map(u16::to_le_bytes).collect()
}

/// Rewrites every text file with CRLF line endings in the given encoding.
fn rewrite(dir: &Path, as_saved: impl Fn(&str) -> Vec<u8>) {
    for name in ["seed", "ca.pem", "raft.pem", "raft.key", "api.pem", "api.key", "alice.cert", "muxd.toml"] {
        let path = dir.join(name);
        let text = std::fs::read_to_string(&path).unwrap();
        std::fs::write(&path, as_saved(&text.replace('\n', "\r\n"))).unwrap();
    }
}

#[test]
fn files_with_a_bom_or_in_utf_16_load_to_the_same_configuration() {
    let marked: fn(&str) -> Vec<u8> = |text| format!("\u{feff}{text}").into_bytes();
    let forms = [marked, utf_16];
    for as_saved in forms {
        let dir = dir_with_files();
        let file = write(dir.path(), "muxd.toml", &full_example());
        let before = Config::load(&file, &[]).unwrap();
        rewrite(dir.path(), as_saved);
        assert_eq!(Config::load(&file, &[]).unwrap(), before);
    }
}

#[test]
fn a_file_in_an_unsupported_encoding_is_refused_with_advice_to_use_utf_8() {
    let (_dir, file) = dir_with_config("");
    std::fs::write(&file, b"[cluster]\nname = \"Caf\xe9\"\n").unwrap();
    let said = Config::load(&file, &[]).unwrap_err().to_string();
    assert!(said.contains("line 2 is neither UTF-8") && said.contains("save the file as UTF-8"), "{said}");
}

#[test]
fn a_no_break_space_or_curly_quote_is_reported_with_its_code_point() {
    let dir = dir_with_files();
    for (copied, named) in [("name\u{a0}= \"mux\"", "U+00A0"), ("name = “mux”", "U+201C")] {
        let file = write(dir.path(), "muxd.toml", &EXAMPLE.replace("name = \"mux\"", copied));
        let said = Config::load(&file, &[]).unwrap_err().to_string();
        assert!(said.contains(named), "{said}");
    }
}

#[test]
fn the_error_for_an_unreadable_seed_advises_restoring_a_copy_instead_of_running_init() {
    let (dir, file) = dir_with_config(EXAMPLE);
    for content in [Some("no seed"), Some(""), None] {
        match content {
            Some(content) => drop(write(dir.path(), "seed", content)),
            None => std::fs::remove_file(dir.path().join("seed")).unwrap(),
        }
        let said = Config::load(&file, &[]).unwrap_err().to_string();
        assert!(said.contains("your copy of the cluster's seed") && !said.contains("init"), "{said}");
    }
}

#[test]
fn pasted_endpoint_addresses_are_normalized_or_reported_with_a_correction() {
    let dir = dir_with_files();
    let with = |address: &str| {
        let text = full_example().replace("alice.example:10019", address);
        let file = write(dir.path(), "muxd.toml", &text);
        Config::examine(&file, &[]).unwrap()
    };
    for (copied, used) in [
        ("https://127.0.0.1:10009", "127.0.0.1:10009"),
        ("::1:10009", "[::1]:10009"),
        ("alice.example", "alice.example:10009"),
    ] {
        let config = with(copied).into_config().unwrap();
        assert_eq!(config.front_nodes[0].endpoints[0].address, used);
    }
    let peer = format!("{}@alice.example:9735", "02".repeat(33));
    let wrong = with(&peer).problems;
    assert_eq!((wrong.len(), wrong[0].key.as_str()), (1, "front_nodes[0].endpoints[0].address"), "{wrong:?}");
    assert!(wrong[0].remedy.contains("alice.example:10009"), "{wrong:?}");
    for doubtful in ["alice.example:9735", "abcdef.onion:10009"] {
        let examined = with(doubtful);
        assert_eq!(examined.problems, []);
        assert!(examined.warnings.iter().any(|warning| warning.key.ends_with("address")), "{doubtful}");
    }
}

#[test]
fn durations_with_units_and_localhost_listeners_are_accepted() {
    let text = EXAMPLE.replace("#expiry_secs = 3600", "expiry_secs = \"2 days\"");
    let (_dir, file) = dir_with_config(&text);
    let given = ["links.degraded_after_ms=15s", "shutdown.grace_secs=1min", "metrics.listen=localhost:5"];
    let config = Config::load(&file, &given.map(str::to_owned)).unwrap();
    assert_eq!(config.invoices.expiry_secs, Some(172_800));
    assert_eq!((config.links.degraded_after_ms, config.shutdown.grace_secs), (15_000, 60));
    assert_eq!(config.metrics.listen.to_string(), "127.0.0.1:5");
    let wrong = problems(&text, &["invoices.expiry_secs=1,5h", "metrics.listen=:9101"]);
    let said = wrong.iter().map(ToString::to_string).collect::<String>();
    assert!(
        wrong.len() == 2 && said.contains("write a duration") && said.contains("127.0.0.1:9101"),
        "{said}"
    );
}
