//! The recovery file: everything but the data that a restore needs to create a cluster's files again.
//!
//! It is a TOML document with the seed, the credential keys, the CAs' keys, and each replica's configuration with the
//! files that it names.

use super::files::{FileVisibility, write_new};
use super::{InitError, file_error, pki};
use crate::certificates::issuers_of;
use crate::config::{Config, first_id};
use anyhow::{Context as _, anyhow, bail, ensure};
use base64::Engine as _;
use base64::prelude::BASE64_STANDARD;
use mux_raft::machine::restore::TlsIssuers;
use mux_raft::text_file;
use mux_raft::types::ReplicaId;
use muxd_common::input::address::listener;
use muxd_lightning::keys::{ClusterKeys, ClusterSeed};
use muxd_replica::atomic_file::{SECRET_MODE, replace_file};
use muxd_replica::credentials::{KEY_FILE, KeyFile};
use serde::{Deserialize, Serialize};
use std::collections::BTreeMap;
use std::io::Read as _;
use std::net::SocketAddr;
use std::path::{Path, PathBuf};
use std::sync::Arc;
use toml::{Table, Value};
use zeroize::Zeroizing;

/// The file's name in a cluster directory.
pub const RECOVERY_FILE: &str = "recovery.toml";

const VERSION: u32 = 1;

const HEADING: &str = "# The recovery file of a cluster, for `muxd restore --recovery-file`. Keep it offline: it has the seed, the TLS keys and\n\
                       # the front nodes' macaroons. Write it again with `muxd recovery-file` after you change a configuration or a certificate.\n";

const BYTES_MAX: u64 = 16 << 20;

/// The configuration keys that name a file. In `[[join_files]]`, `path` does too.
const FILE_KEYS: [&str; 5] = ["tls_ca", "tls_cert", "tls_key", "macaroon", "client_ca"];

/// The names in a replica's directory that a restore writes by itself.
const RESERVED_NAMES: [&str; 6] =
    ["muxd.toml", "seed", "data", "admin.macaroon", crate::founding_order::FILE, KEY_FILE];

/// The contents of a recovery file. It has no `Debug`, because everything in it is secret.
#[derive(Serialize, Deserialize)]
pub struct RecoveryFile {
    version: u32,
    pub(super) seed: String,
    /// The text of [`KEY_FILE`], after a rotation.
    credential_keys: Option<String>,
    pub(super) ca_key: Option<String>,
    pub(super) api_ca_key: Option<String>,
    /// The Raft address of each member. One without a configuration of its own gets a copy of the first.
    pub(super) members: BTreeMap<String, String>,
    pub(super) replicas: Vec<StoredReplica>,
}

#[derive(Clone, Serialize, Deserialize)]
pub(super) struct StoredReplica {
    pub(super) id: ReplicaId,
    /// Its paths are the names in `files`, except those that could not be read.
    pub(super) config: Table,
    /// The contents of the files in Base64, by name.
    pub(super) files: BTreeMap<String, String>,
}

impl RecoveryFile {
    /// Collects the files of a cluster, and returns a warning for each thing that a restore would lack. `dir` is a
    /// directory from `muxd init`. Its replicas are used unless `configs` names any.
    ///
    /// # Errors
    /// A configuration is invalid, or the seed cannot be read.
    pub fn collect(dir: Option<&Path>, configs: &[PathBuf]) -> Result<(Self, Vec<String>), InitError> {
        let configs = match dir {
            Some(dir) if configs.is_empty() => configs_in(dir)?,
            _ => configs.to_vec(),
        };
        let mut warnings = Vec::new();
        let mut replicas = Vec::new();
        for path in &configs {
            replicas.push(StoredReplica::collect(path, &mut warnings)?);
        }
        let Some((first, first_path)) = replicas.first().zip(configs.first()) else {
            return Err(InitError::Plan(
                "no replica-<number>/muxd.toml was found: name each configuration with --config".into(),
            ));
        };
        let named = first.text("cluster", "seed_file").map(|name| first_path.with_file_name(name));
        let seed = match named.into_iter().chain(dir.map(|dir| dir.join("seed"))).find(|path| path.exists()) {
            Some(path) => ClusterSeed::load(&path)?,
            None => {
                let (config, security) = Config::parse_parts(first_path, &[])
                    .map_err(|error| InitError::Plan(error.to_string()))?;
                config.seed(&security).map_err(InitError::Plan)?
            }
        };
        let mut file = Self {
            version: VERSION,
            seed: seed.to_file_text().trim().to_owned(),
            credential_keys: newest_credential_keys(dir, &configs, &seed).map_err(plan_error)?,
            ca_key: read_key(dir, "ca.key")?,
            api_ca_key: read_key(dir, pki::API_CA_KEY)?,
            members: first.initial_members().map(|(id, address)| (id.to_string(), address)).collect(),
            replicas: Vec::new(),
        };
        for (path, replica) in configs.iter().map(|path| path.display()).zip(&replicas) {
            let id = replica.id;
            if replica.text("cluster", "name") != first.text("cluster", "name")
                || file.replicas.iter().any(|other| other.id == id)
            {
                return Err(InitError::Plan(format!(
                    "{path} is of another cluster, or repeats replica {id}: name each configuration with --config"
                )));
            }
            let Some(address) = replica.address() else {
                warnings.push(format!(
                    "{path}: the Raft address of replica {id} is unknown, so a restore leaves it out"
                ));
                continue;
            };
            // A replica at the address of an earlier one has replaced it.
            file.members.retain(|_, earlier| *earlier != address);
            file.members.insert(id.to_string(), address);
            file.replicas.retain(|earlier| file.members.contains_key(&earlier.id.to_string()));
            file.replicas.push(replica.clone());
        }
        if file.replicas.is_empty() {
            return Err(InitError::Plan(
                "no replica's Raft address is known: add the configuration of an initial member".into(),
            ));
        }
        if let Some((_, name, why)) = file.unusable_key() {
            let path = dir.map(|dir| dir.join(name)).unwrap_or_default();
            return Err(InitError::Plan(format!(
                "cannot use {}: {why}. Restore it from a copy, or move it away",
                path.display()
            )));
        }
        if file.ca_key.is_none() {
            warnings.push(
                "ca.key is not included: pass the cluster's directory with --dir if you still have it".into(),
            );
        }
        Ok((file, warnings))
    }

    /// Reads a recovery file.
    ///
    /// # Errors
    /// The file cannot be read, or is not a recovery file. The message never quotes it.
    pub fn read(path: &Path) -> Result<Self, InitError> {
        let mut bytes = Zeroizing::new(Vec::new());
        std::fs::File::open(path)
            .and_then(|file| file.take(BYTES_MAX).read_to_end(&mut bytes))
            .map_err(file_error(path))?;
        let text = Zeroizing::new(text_file::text(&bytes).map(|text| text.to_string()).unwrap_or_default());
        Self::parse(&text).map_err(|why| {
            InitError::Plan(format!("cannot use the recovery file {}: {why:#}", path.display()))
        })
    }

    fn parse(text: &str) -> anyhow::Result<Self> {
        const DAMAGED: &str =
            "it is damaged, or is not the recovery.toml from `muxd init` or `muxd recovery-file`";
        let line_at = |offset: usize| text.bytes().take(offset).filter(|byte| *byte == b'\n').count() + 1;
        let table = text.parse::<Table>().map_err(|error| {
            anyhow!("{DAMAGED}: see line {}", line_at(error.span().map_or(0, |span| span.start)))
        })?;
        let version = table.get("version").and_then(Value::as_integer);
        ensure!(
            version.is_none_or(|found| found <= VERSION.into()),
            "a newer version of muxd wrote it: upgrade muxd"
        );
        let file = table.try_into::<Self>().ok().filter(|file| !file.replicas.is_empty()).context(DAMAGED)?;
        let line_of = |key: &str| text.lines().position(|line| line.starts_with(key)).map_or(1, |at| at + 1);
        ensure!(
            file.seed.parse::<ClusterSeed>().is_ok(),
            "{DAMAGED}: see `seed` in line {}",
            line_of("seed")
        );
        if let Some((key, _, why)) = file.unusable_key() {
            bail!(
                "`{key}`, which begins in line {}, is damaged: {why}. Use another copy. If there is none, delete that key \
                 from the file, and replace the CAs after the restore",
                line_of(key)
            );
        }
        Ok(file)
    }

    /// Returns the field and the file name of a CA's key that a restore could not use, with the cause.
    fn unusable_key(&self) -> Option<(&'static str, &'static str, &'static str)> {
        let raft_ca = self.replicas.first()?.file_at("raft", "tls_ca");
        let raft_ca = raft_ca.map(|cert| String::from_utf8_lossy(&text_file::pem(&cert)).into_owned());
        let keys = [
            ("ca_key", "ca.key", self.ca_key.as_ref().zip(raft_ca.as_deref())),
            ("api_ca_key", pki::API_CA_KEY, self.api_ca_key.as_ref().zip(Some(""))),
        ];
        keys.into_iter().find_map(|(field, name, pair)| {
            let (key, cert) = pair?;
            let why = match rcgen::KeyPair::from_pem(key) {
                Err(_) => "it is not a whole private key",
                Ok(_) => pki::CertificateAuthority::load(cert, key)
                    .err()
                    .map(|_| "it does not belong to the CA's certificate")?,
            };
            Some((field, name, why))
        })
    }

    /// Returns the issuers of each stored replica's certificates.
    pub fn issuers(&self) -> Vec<TlsIssuers> {
        let of = |replica: &StoredReplica| {
            let [raft, api] =
                ["raft", "api"].map(|section| replica.file_at(section, "tls_cert").unwrap_or_default());
            issuers_of(&raft, &api)
        };
        self.replicas.iter().map(of).collect()
    }

    /// Writes the file with mode 0600.
    ///
    /// # Errors
    /// The file exists, or cannot be written.
    pub fn write_new(&self, path: &Path) -> Result<(), InitError> {
        let text = self.to_text()?;
        write_new(Path::new(""), &path.to_string_lossy(), text.as_bytes(), FileVisibility::Secret).map(drop)
    }

    fn to_text(&self) -> Result<Zeroizing<String>, InitError> {
        let text = toml::to_string(self).map_err(|error| InitError::Plan(error.to_string()))?;
        Ok(Zeroizing::new([HEADING, &Zeroizing::new(text)].concat()))
    }

    /// Writes the recovery file of a cluster directory again, and returns what is left for the operator to do.
    pub(super) fn update_in(dir: &Path) -> Vec<String> {
        let path = dir.join(RECOVERY_FILE);
        let write = || -> anyhow::Result<Vec<String>> {
            let (file, warnings) = Self::collect(Some(dir), &[])?;
            replace_file(&path, &file.to_text()?, SECRET_MODE)?;
            Ok(warnings)
        };
        match write() {
            Ok(warnings) => {
                let step = format!(
                    "Replace your offline recovery file, because a restore needs the new keys: run `muxd recovery-file --dir {} \
                     --save-to FILE`. If the configurations in that directory are outdated, add --config.",
                    dir.display()
                );
                [vec![step], warnings].concat()
            }
            Err(error) => vec![format!(
                "The recovery file is outdated, and a restore needs the new keys. Keep an offline copy of {} until \
                 `muxd recovery-file` succeeds: {error:#}",
                dir.display()
            )],
        }
    }

    /// Returns the credential keys, unless the cluster has never rotated them.
    pub(super) fn credential_keys(&self, seed: &ClusterKeys) -> Result<Option<KeyFile>, InitError> {
        let parsed = self.credential_keys.as_ref().map(|text| KeyFile::parse(text.as_bytes(), seed));
        parsed.transpose().map_err(plan_error)
    }

    /// Returns the number of the newest credential key, or 0.
    pub fn credential_key_number(&self) -> Result<u32, InitError> {
        Ok(self.credential_keys(&ClusterKeys::derive(&self.seed()?))?.map_or(0, |keys| keys.phase().number))
    }

    /// Returns the cluster's seed.
    ///
    /// # Errors
    /// The seed is invalid.
    pub fn seed(&self) -> Result<ClusterSeed, InitError> {
        Ok(self.seed.parse()?)
    }
}

impl StoredReplica {
    pub(super) fn collect(path: &Path, warnings: &mut Vec<String>) -> Result<Self, InitError> {
        let bytes = std::fs::read(path).map_err(file_error(path))?;
        let config = text_file::text(&bytes).ok().and_then(|text| text.parse::<Table>().ok());
        let mut config =
            config.ok_or_else(|| InitError::Plan(format!("{} is not valid TOML", path.display())))?;
        let mut files = BTreeMap::new();
        let store = Config::parse(path, &[]).ok().map(|parsed| parsed.certificate_store());
        visit_paths(&mut config, "", &mut |named| {
            let source = path.with_file_name(&*named);
            match store.as_ref().map_or_else(|| std::fs::read(&source), |store| store.read(&source)) {
                Ok(content) => *named = add_file(&mut files, &source, &content),
                Err(error) => warnings.push(format!(
                    "{}: {error}; a restore needs this file at the same path",
                    source.display()
                )),
            }
        });
        let cluster = |key: &str| config.get("cluster")?.get(key);
        let id = cluster("replica_name").and_then(|name| first_id(name.as_str()?).ok());
        let id =
            id.or_else(|| cluster("replica_id").and_then(|id| id.to_string().trim_matches('"').parse().ok()));
        let unnamed = || {
            InitError::Plan(format!(
                "{}: set cluster.replica_id or cluster.replica_name in the file",
                path.display()
            ))
        };
        Ok(Self { id: id.ok_or_else(unnamed)?, config, files })
    }

    pub(super) fn text(&self, section: &str, key: &str) -> Option<&str> {
        self.config.get(section)?.get(key)?.as_str()
    }

    pub(super) fn listener(&self, section: &str) -> Option<SocketAddr> {
        listener(self.text(section, "listen")?).ok()
    }

    pub(super) fn initial_members(&self) -> impl Iterator<Item = (ReplicaId, String)> {
        let members =
            self.config.get("cluster").and_then(|cluster| cluster.get("initial_members")?.as_table());
        let id = |key: &str| key.parse().ok().or_else(|| first_id(key).ok());
        members
            .into_iter()
            .flatten()
            .filter_map(move |(key, address)| Some((id(key)?, address.as_str()?.to_owned())))
    }

    /// The configuration of a replica that was added later lacks its address, but `muxd add-replica` put its host into its
    /// certificate.
    pub(super) fn address(&self) -> Option<String> {
        self.initial_members().find(|(id, _)| *id == self.id).map(|(_, address)| address).or_else(|| {
            let mut hosts = pki::hosts_of(&String::from_utf8_lossy(&self.file_at("raft", "tls_cert")?));
            hosts.retain(|host| !host.starts_with(&format!("replica-{}", self.id)));
            let [host] = &hosts[..] else { return None };
            let host = if host.contains(':') { format!("[{host}]") } else { host.clone() };
            Some(format!("{host}:{}", self.listener("raft")?.port()))
        })
    }

    pub(super) fn file(&self, name: &str) -> Option<Zeroizing<Vec<u8>>> {
        BASE64_STANDARD.decode(self.files.get(name)?).ok().map(Zeroizing::new)
    }

    /// Returns the file that a configuration key names.
    pub(super) fn file_at(&self, section: &str, key: &str) -> Option<Zeroizing<Vec<u8>>> {
        self.file(self.text(section, key)?)
    }
}

/// Returns the text of the key file that has come furthest, in the cluster directory or at a replica.
fn newest_credential_keys(
    dir: Option<&Path>,
    configs: &[PathBuf],
    seed: &ClusterSeed,
) -> anyhow::Result<Option<String>> {
    let seed = Arc::new(ClusterKeys::derive(seed));
    let mut files: Vec<KeyFile> = Vec::new();
    for config in configs.iter().filter_map(|path| Config::parse(path, &[]).ok()) {
        let keyring = config.keyring(Arc::clone(&seed));
        keyring.reload()?;
        files.extend(keyring.newest_file());
    }
    if let Some(dir) = dir {
        files.extend(KeyFile::read(&dir.join(KEY_FILE), &seed)?);
    }
    let newest = files.into_iter().max_by_key(|file| file.phase().rank());
    Ok(newest.map(|file| file.to_text(&seed).to_string()))
}

/// Reads a CA's key in any encoding that an editor may have given it, if the directory has one.
fn read_key(dir: Option<&Path>, name: &str) -> Result<Option<String>, InitError> {
    let Some(path) = dir.map(|dir| dir.join(name)).filter(|path| path.exists()) else { return Ok(None) };
    let bytes = Zeroizing::new(std::fs::read(&path).map_err(file_error(&path))?);
    Ok(Some(String::from_utf8_lossy(&text_file::pem(&bytes)).into_owned()))
}

fn plan_error(error: anyhow::Error) -> InitError {
    InitError::Plan(format!("{error:#}"))
}

/// Stores a file under its own name, or a similar one if that is taken, and returns the name.
pub(super) fn add_file(files: &mut BTreeMap<String, String>, source: &Path, content: &[u8]) -> String {
    let (own, content) =
        (source.file_name().unwrap_or_default().to_string_lossy(), BASE64_STANDARD.encode(content));
    let is_usable = |name: &String| {
        !RESERVED_NAMES.contains(&name.as_str()) && files.get(name).is_none_or(|other| *other == content)
    };
    let name = std::iter::once(own.to_string())
        .chain((2..u32::MAX).map(|number| format!("{number}-{own}")))
        .find(is_usable);
    let name = name.unwrap_or_default();
    files.insert(name.clone(), content);
    name
}

pub(super) fn visit_paths(table: &mut Table, parent: &str, visit: &mut dyn FnMut(&mut String)) {
    for (key, value) in table {
        match value {
            Value::String(path)
                if FILE_KEYS.contains(&key.as_str()) || (parent, key.as_str()) == ("join_files", "path") =>
            {
                visit(path)
            }
            Value::Table(inner) => visit_paths(inner, key, visit),
            Value::Array(blocks) => blocks
                .iter_mut()
                .filter_map(Value::as_table_mut)
                .for_each(|inner| visit_paths(inner, key, visit)),
            _ => {}
        }
    }
}

pub(super) fn configs_in(dir: &Path) -> Result<Vec<PathBuf>, InitError> {
    let numbered = |entry: std::fs::DirEntry| {
        let number: u64 = entry.file_name().to_str()?.strip_prefix("replica-")?.parse().ok()?;
        Some((number, entry.path().join("muxd.toml"))).filter(|(_, path)| path.exists())
    };
    let found: BTreeMap<_, _> =
        std::fs::read_dir(dir).map_err(file_error(dir))?.flatten().filter_map(numbered).collect();
    Ok(found.into_values().collect())
}
