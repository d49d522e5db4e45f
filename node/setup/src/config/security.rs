//! Checks the `[security]` section, and loads the seed from the source that it names.

use super::sections::{ApiAuth, Config};
use super::{paying, seed_command};
use muxd_common::config::{FileChecker, Problem};
use muxd_lightning::keys::ClusterSeed;
use muxd_replica::config::Security;
use std::path::Path;

impl Config {
    /// Loads the seed from `security.seed_command`, or else from `cluster.seed_file`. Blocks until the command exits or
    /// times out.
    ///
    /// # Errors
    /// A message with the cause, which never contains the seed.
    pub fn seed(&self, security: &Security) -> Result<ClusterSeed, String> {
        match self.seed_from_command(security) {
            Some(seed) => {
                seed.map_err(|Problem { key, wrong, remedy, .. }| format!("{key}: {wrong}; {remedy}"))
            }
            None => ClusterSeed::load(&self.cluster.seed_file).map_err(|error| error.to_string()),
        }
    }

    pub(super) fn seed_from_command(&self, security: &Security) -> Option<Result<ClusterSeed, Problem>> {
        let (program, arguments) = security.seed_command.split_first()?;
        Some(seed_command::run(program, arguments, &self.dir, seed_command::TIMEOUT))
    }

    /// Describes where the seed comes from, for messages.
    pub fn seed_source(&self, security: &Security) -> String {
        match security.seed_command.is_empty() {
            true => self.cluster.seed_file.display().to_string(),
            false => "from security.seed_command".to_owned(),
        }
    }

    pub(super) fn check_security(&self, security: &Security, files: &mut FileChecker) {
        if let Some(path) = &security.client_ca
            && let Some(certificates) = files.certificates("security.client_ca", path)
        {
            files.warn_of_end("security.client_ca", &certificates);
        }
        paying::check(&security.paying_nodes, self, files);
        let revokes = !security.admin_token || !security.revoked_root_keys.is_empty();
        if revokes && self.api.auth == ApiAuth::None {
            let wrong = "authentication is disabled, so the revocations in [security] have no effect";
            files.warnings.push(Problem::new("api.auth", wrong, "use \"macaroon\""));
        }
    }
}

pub(super) fn resolve(security: &mut Security, base: &Path) {
    security.client_ca = security.client_ca.take().map(|path| base.join(path));
    security.paying_nodes.iter_mut().for_each(|node| node.macaroon = base.join(&node.macaroon));
}
