//! Generates the files of a new cluster in memory.

use super::files::FileVisibility;
use super::pki::{API_CA_CERT, API_CA_KEY, CertificateAuthority};
use super::{ClusterPlan, InitError, render};
use crate::certificates::{Certificate, to_pem};
use crate::founding_order::{FILE as ORDER_FILE, new_order};
use muxd_front_node::join::JoinFile;
use muxd_lightning::keys::{ClusterKeys, ClusterSeed};
use muxd_replica::macaroon::{AdminToken, Bakery, Standard};
use rand::{Rng as _, rand_core::UnwrapErr, rngs::SysRng};
use std::time::SystemTime;
use zeroize::Zeroizing;

/// A generated file that has not been written yet.
pub(super) struct NewFile {
    /// Path relative to the cluster directory.
    pub(super) name: String,
    pub(super) content: Zeroizing<Vec<u8>>,
    pub(super) secrecy: FileVisibility,
}

/// Returns the macaroons in a cluster directory, starting with the admin token.
pub(super) fn client_files(keys: &ClusterKeys) -> Vec<NewFile> {
    let file = |name: &str, content: &[u8]| NewFile {
        name: name.into(),
        content: Zeroizing::new(content.to_vec()),
        secrecy: FileVisibility::Secret,
    };
    let bakery = Bakery::new(keys);
    let standard = Standard::ALL
        .map(|which| file(which.file_name(), &bakery.bake_standard(which, &rand::random()).to_bytes()));
    [file("admin.macaroon", &AdminToken::derive(keys).to_file_bytes())].into_iter().chain(standard).collect()
}

/// Generates the seed, keys, certificates and configurations of a new cluster.
pub(super) fn contents(
    plan: &ClusterPlan,
    joins: &[JoinFile],
    render: render::Renderer,
) -> Result<Vec<NewFile>, InitError> {
    use FileVisibility::{Public, Secret};
    let seed = ClusterSeed::generate(&mut UnwrapErr(SysRng));
    let keys = ClusterKeys::derive(&seed);
    let macaroon = AdminToken::derive(&keys).to_file_bytes();
    let seed = seed.to_file_text();
    let authority = CertificateAuthority::new(&plan.name)?;
    let api_ca = CertificateAuthority::for_api()?;
    let api = api_ca.api_certificate(plan.api_hosts())?;
    let mut order = [0; 16];
    UnwrapErr(SysRng).fill_bytes(&mut order);
    let order = new_order(order, SystemTime::now());

    let mut files = client_files(&keys);
    let mut add = |dir: &str, name: &str, content: &[u8], secrecy| {
        let content = Zeroizing::new(content.to_vec());
        files.push(NewFile { name: format!("{dir}{name}"), content, secrecy });
    };
    add("", "ca.pem", authority.cert_pem().as_bytes(), Public);
    add("", "ca.key", authority.key_pem().as_bytes(), Secret);
    add("", API_CA_CERT, api_ca.cert_pem().as_bytes(), Public);
    add("", API_CA_KEY, api_ca.key_pem().as_bytes(), Secret);
    add("", "api.pem", to_pem(&Certificate::for_clients(api.cert.as_bytes())).as_bytes(), Public);
    add("", "seed", seed.as_bytes(), Secret);
    add("", ORDER_FILE, order.as_bytes(), Public);
    for replica in &plan.replicas {
        let own = format!("{}/", replica.dir_name());
        let raft = authority.replica_certificate(replica.id, replica.raft_hosts(&plan.hosts))?;
        add(&own, "seed", seed.as_bytes(), Secret);
        add(&own, ORDER_FILE, order.as_bytes(), Public);
        add(&own, "ca.pem", authority.cert_pem().as_bytes(), Public);
        add(&own, "raft.pem", raft.cert.as_bytes(), Public);
        add(&own, "raft.key", raft.key.as_bytes(), Secret);
        add(&own, "api.pem", api.cert.as_bytes(), Public);
        add(&own, "api.key", api.key.as_bytes(), Secret);
        add(&own, "admin.macaroon", &macaroon, Secret);
        let mut config = render(plan, replica);
        for join in joins {
            let name = format!("{}.join", join.alias);
            add(&own, &name, Zeroizing::new(join.to_toml()).as_bytes(), Secret);
            config.push_str(&format!("\n[[join_files]]\npath = {}\ninitial = true\n", render::quoted(&name)));
        }
        add(&own, "muxd.toml", config.as_bytes(), Public);
    }
    Ok(files)
}
