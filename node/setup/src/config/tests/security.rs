//! Tests of the `[security]` section.

use super::*;

fn examine(file: &Path, overrides: &[&str]) -> CheckedConfig {
    let overrides: Vec<_> = overrides.iter().map(|given| format!("security.{given}")).collect();
    Config::examine(file, &overrides).unwrap()
}

#[test]
fn root_keys_are_accepted_in_every_form_and_printed() {
    let (dir, file) = dir_with_config(EXAMPLE);
    for (given, ids) in [
        ("0", &[0][..]),
        ("[0, 1000002]", &[0, 1_000_002]),
        ("0,7", &[0, 7]),
        ("[0.0, 1.000002e6, \"18446744073709551615\"]", &[0, 1_000_002, u64::MAX]),
        ("", &[]),
    ] {
        let checked = examine(&file, &[&format!("revoked_root_keys={given}")]);
        let again = write(dir.path(), "again.toml", &checked.print());
        assert_eq!(checked.into_parts().unwrap().1.revoked_root_keys, ids, "{given}");
        assert_eq!(examine(&again, &[]).security.revoked_root_keys, ids, "{given}");
    }
}

#[test]
fn invalid_values_are_refused_with_a_remedy() {
    let (_dir, file) = dir_with_config(EXAMPLE);
    for (given, remedy) in [
        ("revoked_root_keys=[-1]", "write whole numbers"),
        ("revoked_root_keys=1.5", "write whole numbers"),
        ("revoked_root_keys=shop", "write whole numbers"),
        ("seed_command=vault kv get", "write a list of quoted words"),
        ("seed_command=[\"\"]", "write a list of quoted words"),
        ("client_ca=missing.pem", "correct the path"),
        ("client_ca=api.key", "PEM format"),
        ("admin_tokn=false", "did you mean \"admin_token\""),
    ] {
        let problems = examine(&file, &[given]).problems;
        assert!(matches!(&problems[..], [only] if only.remedy.contains(remedy)), "{given}: {problems:?}");
    }
}

#[test]
fn a_seed_command_replaces_the_seed_file() {
    let (dir, file) = dir_with_config(&EXAMPLE.replace("seed_file = \"seed\"", ""));
    std::fs::rename(dir.path().join("seed"), dir.path().join("vault")).unwrap();
    let (config, security) = examine(&file, &[r#"seed_command=["cat", "vault"]"#]).into_parts().unwrap();
    let seed = std::fs::read_to_string(dir.path().join("vault")).unwrap();
    assert_eq!(*config.seed(&security).unwrap().to_file_text(), seed);
    assert_eq!(config.cluster.seed_file.parent(), Some(dir.path()), "where the bootstrap marker is");

    let mut checked =
        examine(&file, &[&format!(r#"seed_command=["false", "{}", "-token=hvs.1"]"#, seed.trim())]);
    assert!(!checked.print().contains(seed.trim()) && !checked.print().contains("hvs.1"));
    checked.examine_seed_command();
    assert_eq!(keys_of(&checked.problems), ["security.seed_command"]);
}

#[test]
fn a_loader_that_would_ignore_the_security_section_refuses_it() {
    assert_eq!(keys_of(&problems(EXAMPLE, &["security.admin_token=false"])), ["security"]);
}
