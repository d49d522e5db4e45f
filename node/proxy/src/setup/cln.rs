//! Finds a running Core Lightning, and adds the plugin to its configuration.
//!
//! CLN's directory `plugins` would survive a generated configuration, but a plugin there is not important: CLN would
//! start without it, and `plugin rescan` would kill it after an upgrade. Both fail the HTLCs that it holds.

use super::document::Document;
use super::files::{Files, at, list, read_or_empty};
use anyhow::{Context as _, bail};
use muxd_cln::inspect::{ClnSettings, PluginOptions};
use muxd_lightning::keys::Network;
use std::fs::{self, File};
use std::io::Write as _;
use std::os::unix::net::UnixStream;
use std::path::{Path, PathBuf};
use std::process::Command;

const RPC: &str = "lightning-rpc";
const PLUGIN: &str = "mux-cln-plugin";

/// CLN's default for `cltv-delta` on mainnet. It force-closes half as many blocks before a settled HTLC expires.
const CLTV_DELTA_MIN: u64 = 34;

/// How many levels of `include` are followed.
const INCLUDE_DEPTH: u8 = 8;

pub(super) struct Cln {
    /// The directory of the node's network.
    pub(super) dir: PathBuf,
    pub(super) settings: ClnSettings,
    plugins: PluginOptions,
}

impl Cln {
    pub(super) async fn connect(base: &Path) -> anyhow::Result<Self> {
        let dirs = list(base).chain([base.to_owned()]);
        let running: Vec<PathBuf> = dirs.filter(|dir| UnixStream::connect(dir.join(RPC)).is_ok()).collect();
        match running.as_slice() {
            [dir] => Ok(Self {
                settings: ClnSettings::read(&dir.join(RPC)).await?,
                plugins: PluginOptions::read(&dir.join(RPC)).await?,
                dir: dir.clone(),
            }),
            [] => Err(at(
                base,
                "no lightning-rpc answers here: start Core Lightning, and run this command as its user",
            )),
            _ => Err(at(base, "several nodes run here: pass the directory of one network as --cln-dir")),
        }
    }

    pub(super) fn socket(&self) -> PathBuf {
        self.dir.join(self.settings.plugin_socket.as_deref().unwrap_or_else(|| Path::new("mux.sock")))
    }

    /// Returns the problems with CLN's options that do not prevent its use.
    pub(super) fn warnings(&self) -> Vec<String> {
        let ClnSettings { network, cltv_delta, plugin_socket, .. } = &self.settings;
        let mut warnings = Vec::new();
        if *network == Network::Mainnet && cltv_delta.is_some_and(|delta| delta < CLTV_DELTA_MIN) {
            warnings.push(format!(
                "Core Lightning may force-close too late: raise cltv-delta to {CLTV_DELTA_MIN}"
            ));
        }
        if plugin_socket.is_some() && !has_plugin(&self.plugins.important) {
            warnings.push(format!(
                "Core Lightning would run without {PLUGIN} if that fails to start or dies, and fail the cluster's HTLCs: load it \
                 with important-plugin instead"
            ));
        }
        warnings
    }

    /// Makes CLN load the plugin at its next start, or says why it has not. `record` remembers the line that was added.
    /// Returns a warning if that line may be lost.
    pub(super) fn add_plugin(
        &self,
        find: fn() -> anyhow::Result<PathBuf>,
        record: &mut Document,
        files: &mut Files,
    ) -> anyhow::Result<Option<String>> {
        self.check_plugin_options()?;
        let conf = &self.settings.conf;
        let config = conf.clone().unwrap_or_else(|| self.dir.join("config"));
        // CLN does not start if two lines name the same plugin.
        if names_plugin(&config, INCLUDE_DEPTH)?
            || (conf.is_none() && names_plugin(&self.dir.with_file_name("config"), INCLUDE_DEPTH)?)
        {
            return Ok(None);
        }
        let remedy = |line: &str| {
            format!(
                "add `{line}` to this file, or to its source if a program generates it (services.clightning.extraConfig \
                 on NixOS). Then restart lightningd, and run this command again"
            )
        };
        if let Some(line) = record.string("cln", "added_line") {
            let why = "the plugin is not loaded, because the line that this command added is gone";
            return Err(at(&config, format!("{why}: {}", remedy(line))));
        }
        let (line, existed) = (format!("important-plugin={}", find()?.display()), config.exists());
        // CLN reports a relative `--conf` as a path below the wrong directory.
        if conf.is_some() && !existed {
            bail!("cannot locate the file in lightningd's --conf: {}", remedy(&line));
        }
        // Append, because CLN remembers the line of each option for `setconfig`.
        let file = File::options().append(true).create(true).open(&config);
        file.and_then(|mut file| file.write_all(format!("\n# Added by `muxd setup`.\n{line}\n").as_bytes()))
            .map_err(|error| at(&config, format!("{error}: {}", remedy(&line))))?;
        record.set("cln", "added_line", line.as_str())?;
        files.write(&record.path, record.text().as_bytes())?;
        let warning = format!(
            "if a program generates {} when lightningd starts, add `{line}` to its source before the restart",
            config.display()
        );
        files.written.push(config);
        Ok(existed.then_some(warning))
    }

    /// Fails if the options of the running CLN explain why the plugin is not loaded, so that a restart would not help.
    fn check_plugin_options(&self) -> anyhow::Result<()> {
        let PluginOptions { important, ordinary, disabled, is_cleared } = &self.plugins;
        let (cause, remedy) = match (has_plugin(disabled), has_plugin(important) || has_plugin(ordinary)) {
            (true, _) => ("disable-plugin names it", "remove that option"),
            (false, true) if *is_cleared => {
                ("clear-plugins is set", "put the plugin's line after that option")
            }
            (false, true) => ("it has exited", "correct the error in lightningd's log"),
            (false, false) => return Ok(()),
        };
        bail!(
            "{PLUGIN} is not loaded, because {cause}: {remedy}, restart lightningd, and run this command again"
        )
    }
}

fn has_plugin(paths: &[String]) -> bool {
    paths.iter().any(|path| path.ends_with(PLUGIN))
}

fn names_plugin(config: &Path, depth: u8) -> anyhow::Result<bool> {
    let file = read_or_empty(config)?;
    for line in String::from_utf8_lossy(&file).lines().map(str::trim) {
        let is_named = match (line.strip_prefix("include "), line.split_once('=')) {
            (Some(other), _) => depth > 0 && names_plugin(&config.with_file_name(other), depth - 1)?,
            (None, Some((key, value))) => {
                matches!(key, "plugin" | "important-plugin") && value.ends_with(PLUGIN)
            }
            (None, None) => false,
        };
        if is_named {
            return Ok(true);
        }
    }
    Ok(false)
}

/// Looks next to this program and on the PATH. CLN does not start with a broken plugin, so each candidate is tried as
/// CLN would run it: with symbolic links resolved, which turns a link to `muxd` into `muxd`.
pub(super) fn find_plugin() -> anyhow::Result<PathBuf> {
    let search = std::env::var_os("PATH").unwrap_or_default();
    let beside = std::env::current_exe().ok().map(|program| program.with_file_name(PLUGIN));
    let works = |path: &PathBuf| {
        let version =
            fs::canonicalize(path).and_then(|program| Command::new(program).arg("--version").output());
        version.is_ok_and(|version| version.stdout.starts_with(PLUGIN.as_bytes()))
    };
    let on_path = std::env::split_paths(&search).filter(|dir| dir.is_absolute()).map(|dir| dir.join(PLUGIN));
    let found = beside.into_iter().chain(on_path).find(works);
    found.with_context(|| format!("cannot find {PLUGIN}: install it next to muxd, or copy muxd to that name"))
}
