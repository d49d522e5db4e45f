//! Loads a configuration and collects all its errors and warnings.

use super::EXAMPLE;
use super::join_files::{self, JoinOrigins};
use super::print::{self, ValueSources};
use super::read::{ParsedConfig, read};
use super::sections::Config;
use figment::value::{Dict, Value};
use muxd_common::config::{ConfigError, Problem, example_of, is_below, placed};
use muxd_common::config::{ConfigSources, misnamed};
use muxd_common::input::address::{Address, GRPC_PORT};
use muxd_common::logs::filter_of_environment;
use muxd_replica::config::{DefinitionSources, Monitoring, Security};
use std::collections::BTreeSet;
use std::path::{Path, PathBuf};

/// Keys that [`keys_of`] does not find in the example, and whose misspelled variable would leave a protection off.
const UNLISTED_KEYS: [&str; 4] =
    ["security.revoked_root_keys", "security.client_ca", "security.seed_command", "webhooks.proxy"];

/// A loaded configuration with its errors and warnings.
pub struct CheckedConfig {
    /// The configuration. Do not use it unless `problems` is empty.
    pub config: Config,
    /// The `[security]` section. Do not use it unless `problems` is empty.
    pub security: Security,
    /// Errors that make the configuration unusable.
    pub problems: Vec<Problem>,
    /// Settings that work but are probably unintended.
    pub warnings: Vec<Problem>,
    file: PathBuf,
    layers: ConfigSources,
    origins: JoinOrigins,
    replaced: BTreeSet<String>,
}

impl CheckedConfig {
    /// Renders the effective configuration as TOML, with the source of each value. Secrets are masked, and invalid
    /// values are marked in comments.
    #[must_use]
    pub fn print(&self) -> String {
        let filter = filter_of_environment();
        let sources = ValueSources {
            layers: &self.layers,
            origins: &self.origins,
            replaced: &self.replaced,
            filter: filter.as_deref(),
        };
        print::print(&self.config, &self.security, &sources)
    }

    /// Adds the results of the host checks (ports and data directory). If `starting` is true, the replica is about to
    /// start, so it is an error if another process uses the data directory.
    pub fn examine_machine(&mut self, starting: bool) {
        let (mut problems, warnings) = self.config.check_machine(starting);
        // Parsing has already reported each invalid value and substituted the example configuration's value. Drop the
        // problems that concern those substitutes.
        problems.retain(|problem| !self.replaced.iter().any(|key| is_below(&problem.key, key)));
        self.problems.extend(placed(problems, &self.layers));
        self.warnings.extend(placed(warnings, &self.layers));
    }

    /// Runs `security.seed_command`, if it is set, and adds a problem unless it prints a seed. Loading does not run it.
    pub fn examine_seed_command(&mut self) {
        if let Some(Err(problem)) = self.config.seed_from_command(&self.security) {
            self.problems.extend(placed(vec![problem], &self.layers));
        }
    }

    /// Returns the configuration if it has no errors and does not use `[security]`.
    ///
    /// # Errors
    /// [`ConfigError`] with every problem. Settings in `[security]` count as one, because the caller would run without
    /// them: use [`CheckedConfig::into_parts`].
    pub(crate) fn into_config(mut self) -> Result<Config, ConfigError> {
        // Such a program treats the nodes of initial join files as configured.
        let webhook_proxy = self.security.definition.webhook_proxy.take();
        self.security.definition = DefinitionSources { webhook_proxy, ..DefinitionSources::default() };
        self.security.monitoring = Monitoring::default();
        if self.security != Security::default() {
            let wrong = "this program does not apply the section";
            let section =
                match (&self.security.definition.webhook_proxy, self.security.paying_nodes.is_empty()) {
                    (Some(_), _) => "webhooks.proxy",
                    (None, true) => "security",
                    (None, false) => "paying_nodes",
                };
            let problem = Problem::new(section, wrong, "use muxd, or remove the section");
            self.problems.extend(placed(vec![problem], &self.layers));
        }
        self.into_parts().map(|(config, _)| config)
    }

    /// Returns the configuration and its `[security]` section if they have no errors.
    ///
    /// # Errors
    /// [`ConfigError`] with every problem.
    pub fn into_parts(self) -> Result<(Config, Security), ConfigError> {
        if self.problems.is_empty() {
            return Ok((self.config, self.security));
        }
        Err(ConfigError { file: self.file, problems: self.problems })
    }
}

impl Config {
    /// Reads `file`, the environment and `overrides` (`section.key=value`, as TOML values or bare text), resolves
    /// relative paths, and validates the result without starting the replica.
    ///
    /// # Errors
    /// As for [`CheckedConfig::into_config`].
    pub fn load(file: &Path, overrides: &[String]) -> Result<Self, ConfigError> {
        Self::examine(file, overrides)?.into_config()
    }

    /// Loads a configuration like [`Config::load`], but returns it together with its errors and warnings.
    ///
    /// # Errors
    /// [`ConfigError`] if the file is missing or is not valid TOML.
    pub fn examine(file: &Path, overrides: &[String]) -> Result<CheckedConfig, ConfigError> {
        let (layers, ParsedConfig { mut config, mut security, joins, mut problems, replaced }) =
            Self::layered(file, overrides)?;
        let sound = |problem: &Problem| !replaced.iter().any(|key| is_below(&problem.key, key));
        let (origins, unusable) = join_files::expand(joins, &mut config, &mut security);
        let (wrong, warnings) = config.check(&security);
        let attribute = |problem| origins.attribute(problem);
        problems.extend(unusable.into_iter().chain(wrong).map(attribute).filter(sound));
        let problems = placed(problems, &layers);
        let mut warnings = placed(warnings.into_iter().map(attribute).filter(sound).collect(), &layers);
        let variables = std::env::vars_os().filter_map(|(name, _)| name.into_string().ok());
        let mut keys = keys_of("", &example());
        keys.extend(UNLISTED_KEYS.map(str::to_owned));
        warnings.extend(misnamed(variables, &keys));
        Ok(CheckedConfig {
            config,
            security,
            problems,
            warnings,
            file: file.to_owned(),
            layers,
            origins,
            replaced,
        })
    }

    /// Loads a configuration like [`Config::load`], but does not validate the values or the files that it refers to.
    ///
    /// # Errors
    /// [`ConfigError`] if the configuration cannot be read or parsed.
    pub fn parse(file: &Path, overrides: &[String]) -> Result<Self, ConfigError> {
        Self::parse_parts(file, overrides).map(|(config, _)| config)
    }

    /// Parses a configuration like [`Config::parse`], and also returns its `[security]` section.
    ///
    /// # Errors
    /// As for [`Config::parse`].
    pub fn parse_parts(file: &Path, overrides: &[String]) -> Result<(Self, Security), ConfigError> {
        let (layers, mut read) = Self::layered(file, overrides)?;
        if read.problems.is_empty() {
            // An unusable join file is left out, because this function does not validate files.
            join_files::expand(read.joins, &mut read.config, &mut read.security);
            return Ok((read.config, read.security));
        }
        Err(ConfigError { file: file.to_owned(), problems: placed(read.problems, &layers) })
    }

    fn layered(file: &Path, overrides: &[String]) -> Result<(ConfigSources, ParsedConfig), ConfigError> {
        let (layers, mut problems) = ConfigSources::read(file, overrides)?;
        let mut read = read(layers.merged()?, &example());
        problems.append(&mut read.problems);
        read.config.normalize_addresses();
        read.config.cluster.resolve_replica_id(&mut problems);
        read.config.resolve(file.parent().unwrap_or_else(|| Path::new(".")));
        super::security::resolve(&mut read.security, &read.config.dir);
        Ok((layers, ParsedConfig { problems, ..read }))
    }

    fn resolve(&mut self, base: &Path) {
        let own = [
            &mut self.cluster.seed_file,
            &mut self.raft.tls_ca,
            &mut self.raft.tls_cert,
            &mut self.raft.tls_key,
            &mut self.raft.data_dir,
            &mut self.api.tls_cert,
            &mut self.api.tls_key,
        ];
        for path in own.into_iter().chain(&mut self.cluster.founding_order).chain(&mut self.webhooks.tls_ca) {
            *path = base.join(&*path);
        }
        for node in &mut self.front_nodes {
            node.macaroon = base.join(&node.macaroon);
            for endpoint in &mut node.endpoints {
                endpoint.tls_cert = base.join(&endpoint.tls_cert);
            }
        }
        base.clone_into(&mut self.dir);
    }

    /// Normalizes member and endpoint addresses, such as pasted URLs. Leaves invalid addresses unchanged for validation
    /// to report.
    fn normalize_addresses(&mut self) {
        let members = self.cluster.initial_members.values_mut().map(|address| (address, None));
        let endpoints = self.front_nodes.iter_mut().flat_map(|node| &mut node.endpoints);
        let endpoints = endpoints.map(|endpoint| (&mut endpoint.address, Some(GRPC_PORT)));
        for (address, port) in members.chain(endpoints) {
            if let Ok(settled) = Address::parse(address, port) {
                *address = settled.to_string();
            }
        }
    }
}

fn example() -> Dict {
    example_of(&[EXAMPLE, join_files::MODEL].concat())
}

/// Lists every `section.key` in a table. Skips arrays, because environment variables do not set them.
fn keys_of(path: &str, table: &Dict) -> Vec<String> {
    let keys = table.iter().map(|(name, value)| {
        let key = if path.is_empty() { name.clone() } else { format!("{path}.{name}") };
        match value {
            Value::Dict(_, table) => keys_of(&key, table),
            Value::Array(..) => Vec::new(),
            _ => vec![key],
        }
    });
    keys.flatten().collect()
}
