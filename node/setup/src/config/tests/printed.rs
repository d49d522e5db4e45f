//! Tests of the output of `muxd check-config --print-config`.

use super::*;

#[test]
fn a_configuration_with_errors_is_printed_with_its_invalid_values_marked() {
    let text = full_example()
        .replace("hints = 3", "hints = \"three\"")
        .replace("address = \"alice.example:10019\"", "address = 5");
    let (_dir, file) = dir_with_config(&text);
    let examined = Config::examine(&file, &["api.listen=127.0.0.1:5".to_owned()]).unwrap();
    let printed = examined.print();
    for line in [
        "listen = \"127.0.0.1:5\" # flag --set api.listen",
        "# hints: invalid value, see the errors below",
        "# address: invalid value, see the errors below",
        "alias = \"alice\" # file",
    ] {
        assert!(printed.lines().any(|printed| printed == line), "{line} is not in {printed}");
    }
    assert_eq!(examined.problems.len(), 2, "{:?}", examined.problems);
    printed.parse::<toml::Table>().unwrap();
}

#[test]
fn the_printed_configuration_round_trips_and_reveals_no_secret() {
    let (dir, file) = dir_with_config(&full_example());
    let printed = Config::examine(&file, &["api.listen=127.0.0.1:5".to_owned()]).unwrap().print();
    assert!(printed.contains("listen = \"127.0.0.1:5\" # flag --set api.listen"), "{printed}");
    assert!(printed.contains("heartbeat_ms = 100 # file"), "{printed}");
    let again = write(dir.path(), "again.toml", &printed);
    let config = Config::load(&again, &[]).unwrap();
    assert_eq!(config, Config::load(&file, &["api.listen=127.0.0.1:5".to_owned()]).unwrap());

    let seed = std::fs::read_to_string(dir.path().join("seed")).unwrap().trim().to_owned();
    let examined = Config::examine(&file, &[format!("cluster.seed_file='{seed}'")]).unwrap();
    let said = format!("{}{}", examined.print(), examined.into_config().unwrap_err());
    assert!(said.contains("***") && !said.contains(&seed), "{said}");
}
