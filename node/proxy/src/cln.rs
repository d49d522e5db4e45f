//! The `[cln]` section, and the credentials of a proxy next to Core Lightning, which has none of its own.

use anyhow::{Context as _, bail};
use muxd_common::input::encoded;
use muxd_common::macaroon::Macaroon;
use serde::Deserialize;
use std::fs::{self, DirBuilder, File};
use std::io::{self, Write as _};
use std::os::unix::fs::{DirBuilderExt as _, OpenOptionsExt as _};
use std::path::{Path, PathBuf};

pub(super) const TLS_CERT: &str = "tls.cert";
pub(super) const TLS_KEY: &str = "tls.key";
pub(super) const MACAROON: &str = "mux.macaroon";

/// The longest path of a Unix socket on Linux.
pub(super) const SOCKET_BYTES_MAX: usize = 107;

/// The `[cln]` section.
#[derive(Clone, Debug, PartialEq, Eq, Deserialize)]
#[serde(deny_unknown_fields)]
pub struct ClnConfig {
    /// The socket of `mux-cln-plugin`.
    pub socket: PathBuf,
    /// The directory with the proxy's certificate, key and macaroon.
    #[serde(default = "default_credentials_dir")]
    pub credentials_dir: PathBuf,
    /// PEM file with the CAs of the proxy's clients.
    #[serde(default)]
    pub client_ca: Option<PathBuf>,
}

/// Returns a directory below the one that systemd's `StateDirectory=` names, or else next to the configuration file.
fn default_credentials_dir() -> PathBuf {
    PathBuf::from(std::env::var_os("STATE_DIRECTORY").unwrap_or_default()).join("credentials")
}

impl ClnConfig {
    /// Returns whether the proxy has yet to create its credentials.
    pub(super) fn lacks_credentials(&self) -> bool {
        match fs::read_dir(&self.credentials_dir) {
            Ok(mut entries) => entries.next().is_none(),
            Err(error) => error.kind() == io::ErrorKind::NotFound,
        }
    }

    /// Returns the macaroon that clients must present. The first call creates all credentials.
    pub(super) fn macaroon(&self) -> anyhow::Result<Vec<u8>> {
        let dir = &self.credentials_dir;
        // Creation fails if a standby that started at the same time was faster.
        if self.lacks_credentials()
            && let Err(error) = create_credentials(dir)
            && self.lacks_credentials()
        {
            let remedy = "set cln.credentials_dir to a new directory inside one that the proxy may write to";
            bail!("cannot create {}: {error}: {remedy}", dir.display());
        }
        let path = dir.join(MACAROON);
        let file = fs::read(&path).with_context(|| format!("cannot read {}", path.display()))?;
        let macaroon = encoded::macaroon(&file).to_vec();
        if !encoded::is_of_lnd(&macaroon) {
            bail!("{} is not a macaroon: remove its directory to get new credentials", path.display());
        }
        Ok(macaroon)
    }
}

/// Creates the directory with all its files, or nothing.
fn create_credentials(dir: &Path) -> io::Result<()> {
    let key = rcgen::KeyPair::generate_for(&rcgen::PKCS_ECDSA_P256_SHA256).map_err(io::Error::other)?;
    let certificate = rcgen::CertificateParams::new(["localhost".to_owned()])
        .and_then(|params| params.self_signed(&key))
        .map_err(io::Error::other)?;
    // The proxy compares the whole macaroon, so it needs no root key.
    let macaroon = Macaroon::new(&rand::random(), "muxd proxy", rand::random::<[u8; 16]>().into());
    let draft = dir.with_extension(format!("{:08x}.new", rand::random::<u32>()));
    DirBuilder::new().recursive(true).mode(0o750).create(&draft)?;
    let write = |name, mode, bytes: &[u8]| {
        let mut file = File::options().write(true).create_new(true).mode(mode).open(draft.join(name))?;
        file.write_all(bytes).and_then(|()| file.sync_all())
    };
    let created = write(TLS_CERT, 0o644, certificate.pem().as_bytes())
        .and_then(|()| write(TLS_KEY, 0o600, key.serialize_pem().as_bytes()))
        .and_then(|()| write(MACAROON, 0o640, &macaroon.to_bytes()))
        .and_then(|()| File::open(&draft)?.sync_all())
        .and_then(|()| fs::rename(&draft, dir));
    if created.is_err() {
        let _ = fs::remove_dir_all(&draft);
        return created;
    }
    tracing::info!(dir = %dir.display(), "created the TLS certificate and the macaroon for the replicas");
    File::open(dir.join(".."))?.sync_all()
}

#[cfg(test)]
mod tests {
    use crate::ProxyConfig;

    fn load(dir: &tempfile::TempDir, text: &str) -> Result<ProxyConfig, muxd_common::config::ConfigError> {
        let file = dir.path().join("proxy.toml");
        std::fs::write(&file, format!("{text}\n[cluster]\nlisten = \"127.0.0.1:0\"\n")).unwrap();
        ProxyConfig::load(&file, &[]).map(|(config, _)| config)
    }

    #[test]
    fn credentials_are_created_once_and_not_by_a_check() {
        let (dir, text) =
            (tempfile::tempdir().unwrap(), "[cln]\nsocket = \"mux.sock\"\ncredentials_dir = \"own\"");
        let cln = load(&dir, text).unwrap().lnd.cln.unwrap();
        assert!(cln.lacks_credentials());
        assert_eq!(cln.macaroon().unwrap(), cln.macaroon().unwrap());
        let file = load(&dir, text).unwrap().lnd.tls_key;
        let key = rcgen::KeyPair::from_pem(&std::fs::read_to_string(&file).unwrap()).unwrap();
        assert_eq!(key.algorithm(), &rcgen::PKCS_ECDSA_P256_SHA256);
        std::fs::remove_file(file).unwrap();
        assert!(load(&dir, text).unwrap_err().to_string().contains("cln.credentials_dir"));
    }

    #[test]
    fn channel_settings_without_an_effect_cause_warnings() {
        let dir = tempfile::tempdir().unwrap();
        let (file, peer) = (dir.path().join("proxy.toml"), "02".repeat(33));
        for (more, expected) in [
            ("", &["firewall.channel_deny"][..]),
            ("channel_policy = true", &[]),
            ("channel_policy = true\nchannel_min_htlc = '1sat'", &["firewall.channel_min_htlc"]),
        ] {
            let text = format!("[cln]\nsocket = 'mux.sock'\n[firewall]\nchannel_deny = ['{peer}']\n{more}");
            std::fs::write(&file, text).unwrap();
            let (_, warnings) = ProxyConfig::load(&file, &[]).unwrap();
            let keys = warnings.iter().map(|warning| &*warning.key).filter(|key| key.starts_with("firewall"));
            assert_eq!(keys.collect::<Vec<_>>(), expected);
        }
    }

    #[test]
    fn lnd_only_settings_and_invalid_socket_paths_are_refused_for_cln() {
        let dir = tempfile::tempdir().unwrap();
        for (more, expected) in [
            ("[lnd]\naddress = \"a:1\"", "one node"),
            ("[sending]\nday_max_sat = 1", "only LND"),
            ("[[interceptors]]\nname = \"a\"\nlisten = \"127.0.0.1:0\"", "plugin"),
        ] {
            let error = load(&dir, &format!("[cln]\nsocket = \"mux.sock\"\n{more}")).unwrap_err();
            assert!(error.to_string().contains(expected), "{error}");
        }
        for (socket, expected) in
            [("a".repeat(120), "too long"), ("lightning-rpc".into(), "mux.sock"), ("~/a".into(), "full path")]
        {
            let error = load(&dir, &format!("[cln]\nsocket = \"{socket}\"")).unwrap_err();
            assert!(error.to_string().contains(expected), "{error}");
        }
    }
}
