//! Saves an application's new macaroon, and prints how to connect with it.

use super::args::{CredentialArgs, parse_host};
use super::lndconnect::ApiCertificates;
use super::view;
use crate::macaroon_file;
use crate::muxcli::connect::{Client, certificate};
use crate::muxcli::failure::Failure;
use crate::muxcli::output::{self, json, pairs};
use crate::muxcli::qr;
use mux_proto::mux::v1::ApplicationCredential;
use muxd_common::input::address::host;
use std::io::IsTerminal as _;
use std::path::{Path, PathBuf};

/// Where a new macaroon goes, and the other connection settings of its application.
pub(super) struct CredentialOutput {
    file: Option<PathBuf>,
    certificate_file: String,
    certificates: ApiCertificates,
    addresses: Vec<String>,
    /// Whether the addresses are a default that works only on this machine.
    is_local_default: bool,
    with_qr: bool,
    /// Whether the user has asked for the macaroon in the output.
    is_requested: bool,
    /// The flags with which a repeated command returns a macaroon of the same root key.
    repeat_flags: String,
}

impl CredentialOutput {
    /// Checks the local files. Call this before the cluster changes anything.
    pub(super) fn prepare(
        client: &Client,
        args: CredentialArgs,
        file_stem: &str,
        repeat_flags: String,
    ) -> Result<Self, Failure> {
        let file = (!args.no_file).then(|| args.file(file_stem));
        if let Some(file) = &file {
            let refuse = |why| Failure::Refused(format!("{why:#} (see --save-to and --no-file)"));
            macaroon_file::check_writable(file).map_err(refuse)?;
        }
        let is_default = args.host.is_empty();
        Ok(Self {
            file,
            certificate_file: absolute(client.certificate_file()),
            certificates: ApiCertificates::parse(&certificate(client.certificate_file())?),
            addresses: if is_default {
                client.replica_addresses()
            } else {
                args.host.iter().map(ToString::to_string).collect()
            },
            is_local_default: is_default && parse_host(client.address()).is_ok_and(|at| at.is_loopback()),
            with_qr: !args.no_qr,
            is_requested: args.print_macaroon || args.no_file,
            repeat_flags,
        })
    }

    /// Saves and prints the result of the call that bakes the macaroon.
    pub(super) fn deliver(
        &self,
        result: Result<ApplicationCredential, Failure>,
        as_json: bool,
    ) -> Result<(), Failure> {
        let remedy = format!("repeat the command with {}", self.repeat_flags);
        let credential = result.map_err(|failure| match failure {
            Failure::Unknown(why) => Failure::Unknown(format!("{why}; {remedy}")),
            other => other,
        })?;
        if let Some(file) = &self.file {
            macaroon_file::save(file, &credential.macaroon).map_err(|why| {
                Failure::Refused(format!("the cluster made the change, but the macaroon is not saved ({why:#}): {remedy} and another path"))
            })?;
        }
        let uri =
            self.certificates.uri(self.addresses.first().map_or("", String::as_str), &credential.macaroon);
        // A pipe or a file can end up in a log.
        let uri =
            (self.is_requested || (!as_json && std::io::stdout().is_terminal())).then_some(uri.as_str());
        let text =
            if as_json { self.format_json(credential, uri) } else { self.format_text(credential, uri) };
        if self.file.is_some() {
            output::print(&text)?;
        } else {
            output::print_secret(&text, &format!("the new macaroon was not delivered: {remedy}"))?;
        }
        if !as_json {
            if let Some(uri) = uri.filter(|_| self.with_qr) {
                qr::show_exactly(uri, false)?;
            }
            if self.is_local_default {
                output::note("muxcli: the address works only on this machine; --host sets another one");
            }
        }
        let hosts = self.addresses.iter().filter_map(|at| host(at).ok());
        for name in hosts.filter(|name| !self.certificates.may_cover(name)) {
            output::warn(&[format!(
                "the certificate does not cover {name}, so clients that check the name cannot connect: use a name \
                 that it covers, or replace api.tls_cert"
            )]);
        }
        Ok(())
    }

    fn format_json(&self, credential: ApplicationCredential, uri: Option<&str>) -> String {
        let mut result = view::to_json(&credential.application.unwrap_or_default());
        result["root_key_id"] = credential.root_key_id.into();
        result["file"] = self.file.as_deref().map(absolute).unwrap_or_default().into();
        result["certificate"] = self.certificates.to_pem().into();
        result["certificate_file"] = self.certificate_file.as_str().into();
        result["addresses"] = self.addresses.clone().into();
        if let Some(uri) = uri {
            (result["macaroon"], result["lndconnect"]) =
                (hex::encode(&credential.macaroon).into(), uri.into());
        }
        json(&result)
    }

    fn format_text(&self, credential: ApplicationCredential, uri: Option<&str>) -> String {
        let ApplicationCredential { application, root_key_id, macaroon } = credential;
        let application = application.unwrap_or_default();
        let urls: Vec<_> = self.addresses.iter().map(|address| format!("https://{address}")).collect();
        let mut text = pairs([
            ("Application", format!("{} (id {})", application.name, application.id)),
            ("Root key", root_key_id.to_string()),
            ("Macaroon", self.file.as_deref().map_or_else(|| hex::encode(&macaroon), absolute)),
            ("Certificate", self.certificate_file.clone()),
            ("gRPC", self.addresses.join(", ")),
            ("REST", urls.join(", ")),
        ]);
        if self.file.is_none() {
            text += &format!("\n{}", self.certificates.to_pem());
        }
        text += "\nKeep the id and the root key: you need them after a restore from an earlier backup.\n";
        for old in application.root_key_ids.iter().filter(|id| **id != root_key_id) {
            text += &format!("An earlier macaroon stays valid until you run: muxcli macaroon revoke {old}\n");
        }
        if let Some(uri) = uri {
            text += &format!("This URI contains the macaroon, so keep it secret:\n\n{uri}\n");
        }
        text
    }
}

fn absolute(path: &Path) -> String {
    std::path::absolute(path).unwrap_or_else(|_| path.to_owned()).display().to_string()
}
