use super::*;

#[test]
fn a_paying_node_is_a_configured_front_node_with_a_macaroon_of_its_own() {
    let example = muxd_common::config::in_full(EXAMPLE);
    let (dir, _) = dir_with_config(&example);
    write(dir.path(), "alice-paying.macaroon", "p");
    let examine = |text: &str, overrides: &[String]| {
        Config::examine(&write(dir.path(), "muxd.toml", text), overrides).unwrap()
    };
    let checked = examine(&example, &[]);
    assert!(checked.print().contains("[[paying_nodes]]\nalias = \"alice\""));
    let (_, security) = checked.into_parts().unwrap();
    assert_eq!(security.paying_nodes[0].macaroon, dir.path().join("alice-paying.macaroon"));
    let twice =
        format!("{example}\n[[paying_nodes]]\nalias = \"alice\"\nmacaroon = \"alice-paying.macaroon\"\n");
    for (text, key) in [
        (example.replacen("alias = \"alice\"", "alias = \"bob\"", 1), "paying_nodes[0].alias"),
        (example.replace("alice-paying.macaroon", "alice.macaroon"), "paying_nodes[0].macaroon"),
        (example.replace("alice-paying.macaroon", "missing.macaroon"), "paying_nodes[0].macaroon"),
        (twice, "paying_nodes[1].alias"),
    ] {
        assert_eq!(keys_of(&examine(&text, &[]).problems), [key]);
    }
    assert_eq!(keys_of(&examine(&example, &["api.auth=none".into()]).problems), ["api.auth"]);
}
