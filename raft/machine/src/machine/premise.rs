//! Rejects a command whose proposer has read something that another command has changed since, from feature level 15 on. A command
//! that replaces a whole record would otherwise undo that change.

use super::applications::ApplicationCommand;
use super::command::Command;
use super::extension::encode;
use super::level;
use super::recovery::RecoveryCommand;
use super::state::State;
use sha2::{Digest as _, Sha256};

impl State {
    /// Makes a command that was derived from this state conditional on what it was derived from.
    #[must_use]
    pub fn unless_changed(&self, command: Command) -> Command {
        let mut extension = command.extension().cloned().unwrap_or_default();
        extension.premise =
            self.premise_of(command.base()).filter(|_| self.feature_level() >= level::PREMISES);
        command.with_extension(extension)
    }

    /// Returns a hash of the values on which a command depends. The Raft log has these hashes, so they must never change.
    pub(super) fn premise_of(&self, command: &Command) -> Option<[u8; 32]> {
        let values = match command {
            Command::Configure(_) => encode(self.settings()),
            Command::PutWebhook { id: Some(id), .. } => {
                encode(&self.webhook(*id).map(|one| (&one.url, &one.description, one.active)))
            }
            // Another node may have been the last one of the same offers.
            Command::RemoveFrontNode { force: false, .. } => {
                encode(&Vec::from_iter(self.front_nodes().map(|front| front.node)))
            }
            Command::Recovery(RecoveryCommand::NoteRecoveryFile(_)) => encode(&self.credential_key().number),
            Command::Application(command) if let ApplicationCommand::Configure { id, .. } = **command => {
                encode(&self.application(id).map(|one| &one.settings))
            }
            _ => return None,
        };
        Some(Sha256::digest(values).into())
    }
}
