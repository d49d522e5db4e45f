//! Creates the files of a restored cluster from a recovery file.
//!
//! The replicas keep their ids, addresses and certificates, so that applications and proxies accept them. The cluster gets
//! a new name, which keeps the old replicas out of it.

use super::InitError;
use super::contents::{NewFile, client_files};
use super::files::{FileVisibility, new_dir, sync_dir, write_new};
use super::last_known::LastKnown;
use super::pki::{API_CA_CERT, API_CA_KEY, CertificateAuthority, covers};
use super::plan::host;
use super::recovery_file::{RECOVERY_FILE, RecoveryFile, StoredReplica, add_file, visit_paths};
use crate::certificates::{Certificate, to_pem};
use crate::founding_order::{FILE as ORDER_FILE, new_order};
use muxd_common::input::address::Address;
use muxd_front_node::join::JoinFile;
use muxd_lightning::keys::ClusterKeys;
use muxd_replica::credentials::{KEY_FILE, KeyFile};
use std::collections::{BTreeMap, BTreeSet};
use std::path::{Path, PathBuf};
use std::time::UNIX_EPOCH;
use toml::{Table, Value};
use zeroize::Zeroizing;

/// What a restored cluster's name ends with, before four random hexadecimal digits.
const NAME_SUFFIX: &str = "-r";

/// The length of a cluster's name without that end.
const STEM_LENGTH_MAX: usize = 26;

/// A file's name, contents and visibility.
type CaFile = (&'static str, Zeroizing<Vec<u8>>, FileVisibility);

/// What differs from the recovery file.
#[derive(Default)]
pub struct RestoredChanges {
    /// Join files that replace or add front nodes.
    pub joins: Vec<JoinFile>,
    /// The Raft address of each replica, or none to keep them.
    pub raft_addresses: Vec<Address>,
    pub last_known: LastKnown,
}

/// The files that [`RecoveryFile::unpack`] wrote.
pub struct RestoredFiles {
    pub configs: Vec<PathBuf>,
    pub warnings: Vec<String>,
}

impl RecoveryFile {
    /// Writes a cluster directory like that of `muxd init`, into a directory that must be empty or not exist.
    pub fn unpack(&self, dir: &Path, changes: &RestoredChanges) -> Result<RestoredFiles, InitError> {
        let mut warnings = Vec::new();
        let contents = self.contents(changes, &mut warnings)?;
        new_dir(dir)?;
        let mut configs = Vec::new();
        for file in &contents {
            let path = dir.join(&file.name);
            let parent = path.parent().unwrap_or(dir);
            if !parent.exists() {
                new_dir(parent)?;
            }
            write_new(dir, &file.name, &file.content, file.secrecy)?;
            sync_dir(parent)?;
            configs.extend(path.ends_with("muxd.toml").then_some(path));
        }
        Self::collect(Some(dir), &configs)?.0.write_new(&dir.join(RECOVERY_FILE))?;
        sync_dir(dir)?;
        Ok(RestoredFiles { configs, warnings })
    }

    pub(super) fn contents(
        &self,
        changes: &RestoredChanges,
        warnings: &mut Vec<String>,
    ) -> Result<Vec<NewFile>, InitError> {
        let (members, seed, template) = (self.addresses(changes)?, self.seed()?, &self.replicas[0]);
        let name = new_name(template.text("cluster", "name").unwrap_or("mux"));
        let authority = self.authority(&name, &members, warnings)?.map(CertificateAuthority::without_start);
        let mut files =
            self.credential_files(&ClusterKeys::derive(&seed), &members, changes.last_known.lost_key)?;
        let admin = files[0].content.clone();
        let mut add = |name: String, content: &[u8], secrecy| {
            files.push(NewFile { name, content: Zeroizing::new(content.to_vec()), secrecy })
        };
        // An expired marker keeps replicas with empty directories from bootstrapping.
        let (seed, order) = (seed.to_file_text(), new_order(rand::random(), UNIX_EPOCH));
        add("seed".into(), seed.as_bytes(), FileVisibility::Secret);
        add(ORDER_FILE.into(), order.as_bytes(), FileVisibility::Public);
        for (name, content, secrecy) in self.ca_files(authority.as_ref())? {
            add(name.into(), &content, secrecy);
        }
        let mut ports = BTreeSet::new();
        for (id, address) in &members {
            let stored = self.replicas.iter().find(|replica| replica.id == *id);
            let mut replica =
                stored.cloned().unwrap_or_else(|| StoredReplica { id: *id, ..template.clone() });
            replica.set_identity(&name, &members);
            match changes.last_known.zones.get(id) {
                Some(zone) => replica.set("cluster", "initial_zone", zone.as_str()),
                None if stored.is_none() => drop(replica.section("cluster").remove("initial_zone")),
                None => {}
            }
            if stored.is_none() || self.members.get(&id.to_string()) != Some(address) {
                replica.move_to(address, &mut ports, warnings);
            } else {
                ports.extend(
                    ["raft", "api", "metrics"]
                        .map(|section| (host(address), replica.listener(section).map_or(0, |at| at.port()))),
                );
            }
            if let Some(authority) = &authority {
                replica.issue_certificate(authority, address)?;
            }
            changes.joins.iter().for_each(|join| replica.join(join));
            let own = |name: &str| format!("replica-{id}/{name}");
            for name in replica.named_files() {
                let content = replica.file(&name).filter(|_| !name.contains('/'));
                let content = content.ok_or_else(|| {
                    InitError::Plan(format!("the recovery file is damaged at {}", own(&name)))
                })?;
                add(own(&name), &content, FileVisibility::Secret);
            }
            // A replica that gets the seed from a command must not have it on disk.
            let command = replica.config.get("security").and_then(|security| security.get("seed_command"));
            if command.is_none_or(|words| words.as_array().is_some_and(Vec::is_empty)) {
                add(own("seed"), seed.as_bytes(), FileVisibility::Secret);
            }
            add(own(ORDER_FILE), order.as_bytes(), FileVisibility::Public);
            add(own("admin.macaroon"), &admin, FileVisibility::Secret);
            add(
                own("muxd.toml"),
                format!("# Written by `muxd restore`.\n{}", replica.config).as_bytes(),
                FileVisibility::Public,
            );
        }
        Ok(files)
    }

    /// Returns the macaroons of the cluster directory, starting with the admin token, and the copies of the credential keys.
    fn credential_files(
        &self,
        seed: &ClusterKeys,
        members: &BTreeMap<u64, String>,
        lost_key: Option<u32>,
    ) -> Result<Vec<NewFile>, InitError> {
        let new = lost_key.map(|number| KeyFile::after_lost(number, &mut rand::rng()));
        let Some(keys) = new.or(self.credential_keys(seed)?) else { return Ok(client_files(seed)) };
        let (mut files, content) = (client_files(&keys.keys(seed)), keys.to_text(seed));
        for dir in members.keys().map(|id| format!("replica-{id}/")).chain([String::new()]) {
            let (name, content) = (format!("{dir}{KEY_FILE}"), Zeroizing::new(content.as_bytes().to_vec()));
            files.push(NewFile { name, content, secrecy: FileVisibility::Secret });
        }
        Ok(files)
    }

    /// Returns the CAs' files and `api.pem`, for the top of the cluster directory.
    fn ca_files(&self, authority: Option<&CertificateAuthority>) -> Result<Vec<CaFile>, InitError> {
        use FileVisibility::{Public, Secret};
        let (template, bytes) = (&self.replicas[0], |text: &str| Zeroizing::new(text.as_bytes().to_vec()));
        let api_ca = self.api_ca_key.as_ref().map(|key| CertificateAuthority::load("", key)).transpose()?;
        let api = template.file_at("api", "tls_cert").map(|chain| to_pem(&Certificate::for_clients(&chain)));
        let ca = authority.map(|own| bytes(own.cert_pem())).or_else(|| template.file_at("raft", "tls_ca"));
        let files = [
            ("ca.pem", ca, Public),
            ("ca.key", authority.map(|own| bytes(own.key_pem())), Secret),
            ("api.pem", api.map(|api| bytes(&api)), Public),
            (API_CA_CERT, api_ca.as_ref().map(|own| bytes(own.cert_pem())), Public),
            (API_CA_KEY, api_ca.as_ref().map(|own| bytes(own.key_pem())), Secret),
        ];
        Ok(files.into_iter().filter_map(|(name, content, secrecy)| Some((name, content?, secrecy))).collect())
    }

    fn addresses(&self, changes: &RestoredChanges) -> Result<BTreeMap<u64, String>, InitError> {
        let parse = |(id, address): (&String, &String)| Some((id.parse().ok()?, address.clone()));
        let members = self
            .members
            .iter()
            .map(parse)
            .collect::<Option<BTreeMap<u64, _>>>()
            .filter(|all| !all.is_empty());
        let mut members =
            members.ok_or_else(|| InitError::Plan("the recovery file is damaged at [members]".into()))?;
        members.retain(|id, _| !changes.last_known.removed.contains(id));
        let (given, count) = (changes.raft_addresses.len(), members.len());
        if given != 0 && given != count {
            return Err(InitError::Plan(format!(
                "--raft-address was given {given} times for {count} replicas: pass it once per replica, or omit it"
            )));
        }
        members
            .values_mut()
            .zip(&changes.raft_addresses)
            .for_each(|(address, new)| *address = new.to_string());
        if members.values().collect::<BTreeSet<_>>().len() < count {
            return Err(InitError::Plan(
                "two replicas have the same Raft address: pass --raft-address once for each replica".into(),
            ));
        }
        Ok(members)
    }

    /// Returns the CA that issues new certificates to the replicas, or `None` if they keep theirs.
    fn authority(
        &self,
        name: &str,
        members: &BTreeMap<u64, String>,
        warnings: &mut Vec<String>,
    ) -> Result<Option<CertificateAuthority>, InitError> {
        let cert = self.replicas[0]
            .file_at("raft", "tls_ca")
            .map(|cert| String::from_utf8_lossy(&mux_raft::text_file::pem(&cert)).into_owned());
        let own = cert
            .zip(self.ca_key.as_ref())
            .and_then(|(cert, key)| CertificateAuthority::load(&cert, key).ok());
        if own.is_some() || members.keys().all(|id| self.replicas.iter().any(|replica| replica.id == *id)) {
            return Ok(own);
        }
        warnings.push("the recovery file lacks ca.key, so the replicas have a new CA: give ca.pem to each proxy that has lnd.client_ca".into());
        Ok(Some(CertificateAuthority::new(name)?))
    }
}

fn new_name(former: &str) -> String {
    let stem = former.rsplit_once(NAME_SUFFIX).filter(|(_, end)| end.len() == 4 && hex::decode(end).is_ok());
    let stem: String = stem.map_or(former, |(stem, _)| stem).chars().take(STEM_LENGTH_MAX).collect();
    let names = std::iter::repeat_with(|| format!("{stem}{NAME_SUFFIX}{:04x}", rand::random::<u16>()));
    names.into_iter().find(|name| name != former).unwrap_or_default()
}

impl StoredReplica {
    fn section(&mut self, name: &str) -> &mut Table {
        let section = self.config.entry(name).or_insert_with(|| Table::new().into());
        if !section.is_table() {
            *section = Table::new().into();
        }
        section.as_table_mut().expect("the section was just made a table")
    }

    fn set(&mut self, section: &str, key: &str, value: impl Into<Value>) {
        self.section(section).insert(key.into(), value.into());
    }

    /// Returns the stored files that the configuration still names.
    fn named_files(&self) -> BTreeSet<String> {
        let mut names = BTreeSet::new();
        visit_paths(&mut self.config.clone(), "", &mut |name| names.extend([name.clone()]));
        names.retain(|name| self.files.contains_key(name));
        names
    }

    fn set_identity(&mut self, name: &str, members: &BTreeMap<u64, String>) {
        let id = self.id;
        let cluster = self.section("cluster");
        // The names of a cluster's replicas differ only in their ordinal.
        let stem = cluster
            .get("replica_name")
            .and_then(Value::as_str)
            .map(|own| own.trim_end_matches(|c: char| c.is_ascii_digit()).to_owned());
        let key = |id: u64| {
            stem.as_ref().map_or_else(|| id.to_string(), |stem| format!("{stem}{}", id.saturating_sub(1)))
        };
        cluster.retain(|key, _| !["join", "founding_order", "replica_id"].contains(&key));
        match stem {
            Some(_) => self.set("cluster", "replica_name", key(id)),
            None => self.set("cluster", "replica_id", i64::try_from(id).unwrap_or(i64::MAX)),
        }
        let members: Table =
            members.iter().map(|(id, address)| (key(*id), address.as_str().into())).collect();
        self.set("cluster", "initial_members", members);
        self.set("cluster", "name", name);
        self.set("cluster", "seed_file", "seed");
        self.set("raft", "data_dir", "data");
    }

    /// Makes the listeners fit another address. `used` has the hosts and ports of the other replicas.
    fn move_to(&mut self, address: &str, used: &mut BTreeSet<(String, u16)>, warnings: &mut Vec<String>) {
        let Ok(parsed) = Address::parse(address, None) else { return };
        let (raft, own) = (parsed.listening(), host(address));
        self.set("raft", "listen", raft.to_string());
        for section in ["api", "metrics"] {
            let Some(mut listener) = self.listener(section) else { continue };
            if !listener.ip().is_loopback() {
                listener.set_ip(raft.ip());
            }
            let free = (listener.port()..u16::MAX).find(|port| used.insert((own.clone(), *port)));
            listener.set_port(free.unwrap_or_default());
            self.set(section, "listen", listener.to_string());
        }
        let cert = self.file_at("api", "tls_cert");
        if cert.is_some_and(|cert| !covers(&String::from_utf8_lossy(&cert), std::slice::from_ref(&own))) {
            warnings.push(format!(
                "the API certificate does not list {own}: let clients use a name that it lists, or add it with `muxcli certificates \
                 renew --host {own}`"
            ));
        }
    }

    fn issue_certificate(
        &mut self,
        authority: &CertificateAuthority,
        address: &str,
    ) -> Result<(), InitError> {
        let name = self.text("cluster", "replica_name");
        let names = name.into_iter().flat_map(|name| {
            [name.to_owned(), format!("{name}.{}", mux_raft::replica::TlsPaths::DEFAULT_DOMAIN)]
        });
        let pair = authority.replica_certificate(self.id, names.chain([host(address)]).collect())?;
        for (key, name, content) in [
            ("tls_ca", "ca.pem", authority.cert_pem()),
            ("tls_cert", "raft.pem", &pair.cert),
            ("tls_key", "raft.key", &pair.key),
        ] {
            // Another key may name the old file.
            self.section("raft").remove(key);
            if !self.named_files().contains(name) {
                self.files.remove(name);
            }
            let name = add_file(&mut self.files, Path::new(name), content.as_bytes());
            self.set("raft", key, name);
        }
        Ok(())
    }

    /// Replaces the node's join file or `[[front_nodes]]` block, and keeps its zone and fees.
    fn join(&mut self, join: &JoinFile) {
        let parse = |path: &Value| JoinFile::parse(&self.file(path.as_str()?)?).ok();
        let is_same = |block: &Value| {
            let stored = block.get("path").and_then(parse);
            let pubkey = block.get("pubkey").and_then(|pubkey| pubkey.as_str()?.parse().ok());
            stored.map(|stored| stored.pubkey).or(pubkey) == Some(join.pubkey)
        };
        let (mut config, mut block) = (self.config.clone(), Table::new());
        for list in ["join_files", "front_nodes"] {
            let blocks = config.get_mut(list).and_then(Value::as_array_mut).into_iter();
            block.extend(
                blocks
                    .flat_map(|blocks| blocks.extract_if(.., |block| is_same(block)))
                    .filter_map(|block| block.try_into::<Table>().ok())
                    .flatten(),
            );
        }
        let former = block.get("path").and_then(parse);
        let alias =
            former.as_ref().map(|former| former.alias.as_str()).or_else(|| block.get("alias")?.as_str());
        let mut listed = config.get("paying_nodes").and_then(Value::as_array).into_iter().flatten();
        let could_pay = former.as_ref().is_some_and(|former| former.paying_macaroon.is_some())
            || listed.any(|node| node.get("alias").and_then(Value::as_str) == alias);
        if let (Some(alias), Some(paying)) =
            (block.get("alias"), config.get_mut("paying_nodes").and_then(Value::as_array_mut))
        {
            paying.retain(|node| node.get("alias") != Some(alias) || join.paying_macaroon.is_none());
            let own = paying
                .iter_mut()
                .filter(|node| node.get("alias") == Some(alias))
                .filter_map(Value::as_table_mut);
            own.for_each(|node| drop(node.insert("alias".into(), join.alias.as_str().into())));
        }
        // The Raft log keeps defining a node that had no block, or that only the log let pay. Otherwise the new configuration
        // would pass for a list of all paying nodes.
        if block.is_empty() || (join.paying_macaroon.is_some() && !could_pay) {
            block.insert("initial".into(), true.into());
        }
        block.retain(|key, _| ["initial", "zone", "fee_base_msat", "fee_ppm", "cltv_delta"].contains(&key));
        self.config = config;
        let named = self.named_files();
        self.files.retain(|name, _| named.contains(name));
        let name = add_file(
            &mut self.files,
            Path::new(&format!("{}.join", join.alias)),
            Zeroizing::new(join.to_toml()).as_bytes(),
        );
        block.insert("path".into(), name.into());
        if let Some(blocks) =
            self.config.entry("join_files").or_insert_with(|| Value::Array(Vec::new())).as_array_mut()
        {
            blocks.push(block.into());
        }
    }
}
