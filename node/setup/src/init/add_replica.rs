//! Creates the files for an additional replica of a cluster that `muxd init` created. They copy an existing replica's
//! files, with a new id, addresses and certificate.

use super::files::{FileVisibility, new_dir, write_new};
use super::join::check_reachable;
use super::pki::{API_CA_KEY, CertificateAuthority, covers, self_signed_api_certificate};
use super::ports::{FixedPorts, Machine, UsedPorts};
use super::replacement::AddressHolders;
use super::{InitError, ReplicaFiles, ReplicaPlan, file_error};
use crate::config::Config;
use crate::founding_order::{FILE as ORDER_FILE, expired_order};
use mux_raft::text_file;
use muxd_common::config::set_key;
use muxd_front_node::join::JoinFile;
use muxd_replica::credentials::KEY_FILE;
use std::collections::{BTreeMap, BTreeSet};
use std::path::{Path, PathBuf};
use toml_edit::{DocumentMut, Item, Value};

/// The parameters of `muxd add-replica`.
#[derive(Clone, Debug, PartialEq, Eq)]
pub struct AddReplica {
    /// The cluster directory, which must contain `ca.key`.
    pub dir: PathBuf,
    /// The configuration to use as a template. `None` selects that of the lowest-numbered replica in the directory.
    pub like: Option<PathBuf>,
    /// The id and addresses of the new replica.
    pub replica: ReplicaPlan,
    /// Additional host names and IP addresses for the replica's certificates.
    pub hosts: Vec<String>,
}

impl AddReplica {
    /// If the template has join files, checks that the replica can reach their nodes, and chooses free ports for it.
    ///
    /// # Errors
    /// [`InitError`].
    pub fn fit_to_join_files(&mut self, fixed: FixedPorts) -> Result<(), InitError> {
        let like = self.like.clone().map_or_else(|| first_config(&self.dir), Ok)?;
        let table = parse(&like, &read(&like)?)?;
        // A file with an absolute path may exist only on the replicas' machines.
        let paths = join_paths(&table).filter_map(toml::Value::as_str).map(|path| like.with_file_name(path));
        let joins = paths.filter(|path| path.exists()).map(|path| JoinFile::read(&path));
        let joins =
            joins.collect::<Result<Vec<_>, _>>().map_err(|error| InitError::Plan(format!("{error:#}")))?;
        if joins.is_empty() {
            return Ok(());
        }
        joins.iter().try_for_each(|join| check_reachable(join, &self.replica))?;
        let mut used = UsedPorts::of(&joins);
        for entry in std::fs::read_dir(&self.dir).map_err(file_error(&self.dir))?.flatten() {
            let Ok(other) = Config::parse(&entry.path().join("muxd.toml"), &[]) else { continue };
            let address = other.cluster.initial_members.get(&other.cluster.replica_id);
            let machine = address.map_or(Machine::Local, |address| Machine::of(address));
            for listener in [other.raft.listen, other.api.listen, other.metrics.listen] {
                used.reserve(&machine, listener.port());
            }
        }
        used.assign(std::slice::from_mut(&mut self.replica), fixed)
    }
}

/// The result of [`add_replica`].
#[derive(Clone, Debug, PartialEq, Eq)]
pub struct AddedReplica {
    /// The paths of the new replica's files.
    pub files: ReplicaFiles,
    /// The address at which the other replicas reach the new one.
    pub raft_address: String,
    /// Whether the replica got its own API certificate, because the shared one does not cover `hosts`.
    pub own_api_cert: bool,
}

/// Writes `replica-<id>` into the cluster directory. Never overwrites a file.
///
/// # Errors
/// [`InitError`].
pub fn add_replica(plan: &AddReplica) -> Result<AddedReplica, InitError> {
    let AddReplica { dir, replica, hosts, .. } = plan;
    let own = dir.join(replica.dir_name());
    let like = plan.like.clone().map_or_else(|| first_config(dir), Ok)?;
    let template = read(&like)?;
    let table = parse(&like, &template)?;
    let name = table.get("cluster").and_then(|cluster| cluster.get("name")).and_then(|name| name.as_str());
    let name = name.ok_or_else(|| InitError::Plan(format!("{}: cluster.name is not set", like.display())))?;
    check(replica, &table)?;
    let ca_cert = read(&dir.join("ca.pem"))?;
    let authority = CertificateAuthority::load(&ca_cert, &read(&dir.join("ca.key"))?)?;
    let raft = authority.replica_certificate(replica.id, replica.raft_hosts(hosts))?;
    let base = like.parent().unwrap_or_else(|| Path::new("."));
    let api_hosts = api_hosts(replica, hosts);
    // Some clients accept only the shared certificate, so the replica gets another only for a name that was asked for.
    let (api, own_api_cert) = match shared_api_pair(&like).filter(|(cert, _)| covers(cert, hosts)) {
        Some(pair) => (pair, false),
        None => {
            let pair = match Some(dir.join(API_CA_KEY)).filter(|key| key.exists()) {
                Some(key) => CertificateAuthority::load("", &read(&key)?)?.api_certificate(api_hosts)?,
                None => self_signed_api_certificate(name, api_hosts)?,
            };
            ((pair.cert, pair.key), true)
        }
    };
    let security = |key: &str| table.get("security")?.get(key);
    // A replica that gets the seed from a command must not have it on disk.
    let has_seed_command =
        security("seed_command").is_some_and(|words| words.as_array() != Some(&Vec::new()));
    let seed = if has_seed_command { None } else { Some(read(&dir.join("seed"))?) };
    let macaroon = dir.join("admin.macaroon");
    let macaroon = std::fs::read(&macaroon).map_err(file_error(&macaroon))?;

    let text = config(&template, &table, replica, &AddressHolders::of(dir, replica.id))
        .map_err(|error| InitError::Plan(format!("{}: {error}", like.display())))?;
    new_dir(&own).map_err(|error| match error {
        InitError::NotEmpty(dir) => InitError::Taken(dir),
        error => error,
    })?;
    let config = write_new(&own, "muxd.toml", text.as_bytes(), FileVisibility::Public)?;
    write_new(&own, ORDER_FILE, expired_order().as_bytes(), FileVisibility::Public)?;
    if let Some(seed) = seed {
        write_new(&own, "seed", seed.as_bytes(), FileVisibility::Secret)?;
    }
    write_new(&own, "ca.pem", ca_cert.as_bytes(), FileVisibility::Public)?;
    write_new(&own, "raft.pem", raft.cert.as_bytes(), FileVisibility::Public)?;
    write_new(&own, "raft.key", raft.key.as_bytes(), FileVisibility::Secret)?;
    write_new(&own, "api.pem", api.0.as_bytes(), FileVisibility::Public)?;
    write_new(&own, "api.key", api.1.as_bytes(), FileVisibility::Secret)?;
    write_new(&own, "admin.macaroon", &macaroon, FileVisibility::Secret)?;
    if dir.join(KEY_FILE).exists() {
        write_new(&own, KEY_FILE, read(&dir.join(KEY_FILE))?.as_bytes(), FileVisibility::Secret)?;
    }
    for file in front_node_files(&table) {
        let from = base.join(&file);
        let content = std::fs::read(&from).map_err(file_error(&from))?;
        write_new(&own, &file, &content, FileVisibility::Secret)?;
    }
    let written = parse(&config, &text)?;
    for (section, key) in
        [("security", "client_ca"), ("webhooks", "tls_ca"), ("api", "tls_cert"), ("api", "tls_key")]
    {
        let file = setting(&written, section, key);
        if let Some(file) = file.filter(|file| !file.contains('/') && !own.join(file).exists()) {
            let secrecy = if key == "tls_key" { FileVisibility::Secret } else { FileVisibility::Public };
            write_new(&own, file, read(&base.join(file))?.as_bytes(), secrecy)?;
        }
    }
    let data_dir = own.join(setting(&written, "raft", "data_dir").unwrap_or("data"));
    let files = ReplicaFiles { id: replica.id, dir: own, config, data_dir };
    Ok(AddedReplica { files, raft_address: replica.raft_address.clone(), own_api_cert })
}

/// Returns the instructions that `muxd add-replica` prints for the operator.
#[must_use]
pub fn next_steps_of_added(added: &AddedReplica) -> String {
    let AddedReplica { files, raft_address, own_api_cert } = added;
    let former = files.dir.parent().and_then(|dir| AddressHolders::of(dir, files.id).at(raft_address));
    let mut details = former.map(|id| format!("It replaces replica {id}.\n")).unwrap_or_default();
    if let Ok(config) = Config::parse(&files.config, &[]) {
        let (api, metrics) = (config.api.listen, config.metrics.listen);
        details.push_str(&format!("It serves the API on {api}, and metrics on {metrics}.\n"));
    }
    let flag = if former.is_some() { " --replace" } else { "" };
    let mut text = format!(
        "Replica {id} is in {dir}\n{details}\n\
         1. Copy that directory to the replica's machine, and start the replica there:\n     muxd run --config {config}\n\
         2. Add it through any running replica. It catches up on the Raft log and then becomes a voter:\n     \
         muxcli --config .../muxd.toml member add {id} {raft_address}{flag}\n",
        id = files.id,
        dir = files.dir.display(),
        config = files.config.display(),
    );
    if *own_api_cert {
        let has_ca = files.dir.with_file_name(API_CA_KEY).exists();
        let clients =
            if has_ca { "each client that pins certificates or lacks api-ca.pem" } else { "each client" };
        text.push_str(&format!(
            "3. The replica has its own API certificate: append {} to the api.pem of {clients}.\n",
            files.dir.join("api.pem").display()
        ));
    }
    let (dir, host) = (files.dir.parent().unwrap_or(&files.dir).display(), super::plan::host(raft_address));
    let renew = format!("\n     muxcli certificates renew --dir {dir} --host {host}\n");
    if *own_api_cert {
        text += &format!(
            "   Or give all replicas one certificate, for clients that compare the whole chain:{renew}"
        );
    } else if read(&files.dir.join("api.pem")).is_ok_and(|cert| !covers(&cert, std::slice::from_ref(&host))) {
        text += &format!(
            "3. The API certificate does not list {host}. If a client checks that name, add it:{renew}"
        );
    }
    text
}

fn check(replica: &ReplicaPlan, like: &toml::Table) -> Result<(), InitError> {
    let cluster = like.get("cluster");
    let number = replica.id.to_string();
    let founders = cluster.and_then(|cluster| cluster.get("initial_members")).and_then(|m| m.as_table());
    if replica.id == 0 || founders.is_some_and(|founders| founders.contains_key(&number)) {
        return Err(InitError::Plan(format!(
            "replica {number}: the id is 0, or an initial member has it; choose another, because ids are never reused"
        )));
    }
    let mut members = founders.into_iter().flatten();
    let at_address = members.find(|(_, address)| address.as_str() == Some(&replica.raft_address));
    if let Some((name, _)) = at_address.filter(|(key, _)| key.parse::<u64>().is_err()) {
        return Err(InitError::Plan(format!(
            "{name} has this address, and a named replica needs no new files: start it with an empty data directory"
        )));
    }
    Ok(())
}

fn setting<'t>(config: &'t toml::Table, section: &str, key: &str) -> Option<&'t str> {
    config.get(section)?.get(key)?.as_str()
}

/// Returns the values in which the replica's configuration differs from the template, by section and key.
fn own_values(
    table: &toml::Table,
    replica: &ReplicaPlan,
    holders: &AddressHolders,
) -> BTreeMap<(&'static str, &'static str), Value> {
    let mut values = BTreeMap::from([
        (("cluster", "replica_id"), Value::from(replica.id.cast_signed())),
        (("cluster", "seed_file"), "seed".into()),
        (("raft", "listen"), replica.raft_listen.to_string().into()),
        (("raft", "tls_ca"), "ca.pem".into()),
        (("raft", "tls_cert"), "raft.pem".into()),
        (("raft", "tls_key"), "raft.key".into()),
        (("raft", "data_dir"), "data".into()),
        (("api", "listen"), replica.api_listen.to_string().into()),
        (("api", "tls_cert"), "api.pem".into()),
        (("api", "tls_key"), "api.key".into()),
        (("metrics", "listen"), replica.metrics_listen.to_string().into()),
    ]);
    let cluster = |key: &str| table.get("cluster")?.get(key);
    let members = cluster("initial_members").and_then(toml::Value::as_table);
    let is_own = |address: &toml::Value| address.as_str() == Some(&replica.raft_address);
    values.insert(("cluster", "join"), (!members.is_some_and(|members| members.values().any(is_own))).into());
    let like = cluster("replica_id").map(ToString::to_string).unwrap_or_default();
    if holders.at(&replica.raft_address).is_some_and(|former| former.to_string() == like) {
        values
            .retain(|key, _| ![("raft", "data_dir"), ("api", "tls_cert"), ("api", "tls_key")].contains(key));
    } else if setting(table, "raft", "data_dir").is_some_and(|dir| dir.starts_with('/'))
        && !replica.raft_listen.ip().is_loopback()
        && members.into_iter().flat_map(toml::Table::values).filter_map(toml::Value::as_str).all(|address| {
            address == replica.raft_address || Machine::of(address) != Machine::of(&replica.raft_address)
        })
    {
        // The replica has a machine of its own, so the path is free there.
        values.remove(&("raft", "data_dir"));
    }
    values
}

/// Returns the template configuration with the replica-specific values replaced.
fn config(
    template: &str,
    table: &toml::Table,
    replica: &ReplicaPlan,
    holders: &AddressHolders,
) -> anyhow::Result<String> {
    let mut document: DocumentMut = template.parse()?;
    for ((section, key), value) in own_values(table, replica, holders) {
        set_key(&mut document, section, key, value)?;
    }
    let zone = Value::from(replica.zone.as_str());
    if document["cluster"].get("initial_zone").is_some() {
        set_key(&mut document, "cluster", "initial_zone", zone)?;
    } else if document["cluster"].get("zones").is_some() && !replica.zone.is_empty() {
        set_key(&mut document, "cluster.zones", &replica.id.to_string(), zone)?;
    }
    // List the successor of each replaced member, so that the new replica finds the cluster when all are replaced.
    let members = document["cluster"].as_table_like_mut().and_then(|keys| keys.get_mut("initial_members"));
    if let Some(members) = members.and_then(Item::as_table_like_mut) {
        let successor = |(key, address): (&str, &Item)| {
            let (id, address) = (key.parse::<u64>().ok()?, address.as_str()?);
            let holder = if address == replica.raft_address { replica.id } else { holders.at(address)? };
            (holder != id).then(|| (key.to_owned(), holder.to_string(), toml_edit::value(address)))
        };
        let replaced: Vec<_> = members.iter().filter_map(successor).collect();
        for (former, holder, address) in replaced {
            members.remove(&former);
            members.insert(&holder, address);
        }
    }
    Ok(document.to_string())
}

fn parse(path: &Path, text: &str) -> Result<toml::Table, InitError> {
    text.parse().map_err(|error| InitError::Plan(format!("{}: {error}", path.display())))
}

fn join_paths(like: &toml::Table) -> impl Iterator<Item = &toml::Value> {
    let blocks = like.get("join_files").and_then(toml::Value::as_array).into_iter().flatten();
    blocks.filter_map(|block| block.get("path"))
}

/// Returns the front nodes' join files, macaroons and certificates that are in the same directory as the configuration.
fn front_node_files(like: &toml::Table) -> BTreeSet<String> {
    let nodes = like.get("front_nodes").and_then(|nodes| nodes.as_array()).into_iter().flatten();
    let mut files: Vec<_> = join_paths(like).map(Some).collect();
    for node in nodes {
        files.push(node.get("macaroon"));
        let endpoints =
            node.get("endpoints").and_then(|endpoints| endpoints.as_array()).into_iter().flatten();
        files.extend(endpoints.map(|endpoint| endpoint.get("tls_cert")));
    }
    let beside = |name: &&str| Path::new(name).components().count() == 1;
    files.into_iter().flatten().filter_map(|file| file.as_str()).filter(beside).map(str::to_owned).collect()
}

/// Returns the API certificate and key next to a configuration, or those that a renewal has put in their place.
fn shared_api_pair(like: &Path) -> Option<(String, String)> {
    let store = Config::parse(like, &[]).ok().map(|config| config.certificate_store());
    let [cert, key] = ["api.pem", "api.key"].map(|name| {
        let path = like.with_file_name(name);
        let bytes = store.as_ref().map_or_else(|| std::fs::read(&path), |store| store.read(&path)).ok()?;
        Some(text_file::text(&bytes).ok()?.into_owned())
    });
    cert.zip(key)
}

fn api_hosts(replica: &ReplicaPlan, further: &[String]) -> Vec<String> {
    let mut hosts = replica.raft_hosts(further);
    hosts.extend(["localhost".into(), "127.0.0.1".into(), "::1".into()]);
    let ip = replica.api_listen.ip();
    if !ip.is_unspecified() {
        hosts.push(ip.to_string());
    }
    hosts
}

/// Returns the configuration path of the replica with the lowest id.
fn first_config(dir: &Path) -> Result<PathBuf, InitError> {
    let entries = std::fs::read_dir(dir).map_err(file_error(dir))?;
    let number = |path: &PathBuf| {
        let name = path.file_name()?.to_str()?;
        name.strip_prefix("replica-")?.parse::<u64>().ok()
    };
    let replicas = entries.filter_map(|entry| entry.ok().map(|entry| entry.path()));
    let first = replicas.filter_map(|path| number(&path).map(|number| (number, path))).min();
    let first = first.map(|(_, path)| path.join("muxd.toml")).filter(|path| path.exists());
    first.ok_or_else(|| {
        let dir = dir.display();
        InitError::Plan(format!(
            "{dir}: no replica-<number>/muxd.toml found; specify a template configuration with --like"
        ))
    })
}

pub(super) fn read(path: &Path) -> Result<String, InitError> {
    let file = std::fs::read(path).map_err(file_error(path))?;
    let text = text_file::text(&file).map_err(std::io::Error::other).map_err(file_error(path))?;
    Ok(text.into_owned())
}
