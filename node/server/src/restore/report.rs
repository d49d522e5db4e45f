//! Tells the operator what a restore recovered, and what it could not know.

use super::journals::UNREACHABLE;
use super::{Recovered, RestoreRequest};
use mux_raft::backup::RestoreSummary;
use mux_raft::machine::State;
use mux_raft::machine::cluster::credential_key::KeyPhase;
use mux_raft::machine::level::{FLOOR, version_of};
use mux_raft::types::PaymentHash;
use muxd_common::input::shown::line;
use muxd_common::time::format_ms;
use muxd_replica::definition::Effective;
use muxd_replica::joined::reference::needs_join;

pub(super) struct Report<'a> {
    pub(super) request: &'a RestoreRequest<'a>,
    pub(super) summary: &'a RestoreSummary,
    pub(super) recovered: &'a Recovered,
    /// The new cluster's state.
    pub(super) state: &'a State,
    pub(super) definition: &'a Effective,
    /// Why the replay had to stop early.
    pub(super) divergence: Option<&'a str>,
}

impl Report<'_> {
    /// The gaps come last, so that they stay on the screen.
    pub(super) fn text(&self, payments: &str) -> String {
        let is_dry_run = self.request.options.is_dry_run;
        [
            self.heading(),
            self.replay(),
            self.privileges(),
            payments.to_owned(),
            findings(self.recovered, self.state),
            self.recovered.clocks.clone(),
            self.fences(),
            self.credential_key(),
            if is_dry_run { String::new() } else { self.next_steps() },
            unconfirmed(&self.recovered.unconfirmed),
            unreachable(self.state),
            gaps(self.state),
        ]
        .concat()
    }

    fn heading(&self) -> String {
        let (header, config) = (&self.summary.backup.header, self.request.config());
        let source = format!("entry {} of cluster {:?}", header.at.index, header.label.cluster_name);
        let target = match self.request.replicas {
            _ if self.request.options.is_dry_run => {
                format!("Dry run: nothing was changed. The backup has {source}")
            }
            [_] => format!(
                "restored {source} into {} as replica {} of the new cluster {:?}",
                config.raft.data_dir.display(),
                config.cluster.replica_id,
                config.cluster.name
            ),
            all => format!(
                "restored {source} into {} replicas of the new cluster {:?}",
                all.len(),
                config.cluster.name
            ),
        };
        let open = match (self.state.restore.has_voided_earlier_invoices(), self.state.restore.restore_gaps())
        {
            (true, _) => format!(
                "Cancelled invoices that were open: {}, each with a cancel event. No earlier invoice accepts a new payment, \
                 including stateless and Lightning address invoices.",
                self.summary.voided
            ),
            (false, []) => {
                format!("Open invoices: {}. They stay payable, as do stateless invoices.", self.summary.open)
            }
            (false, _) => format!("Open invoices: {}.", self.summary.open),
        };
        format!("{target}\n{open}\n")
    }

    fn replay(&self) -> String {
        let Recovered { replayed: (end, _), last_copied, incomplete, has_later_generation, .. } =
            self.recovered;
        let entries = end.index.saturating_sub(self.summary.backup.header.at.index);
        let date = format_ms(self.state.cluster.calendar().date(end.time_ms));
        let mut text =
            format!("Replayed {entries} entries of the Raft log. Everything until {date} is restored.\n");
        let is_running = self.recovered.used_by_running_cluster.is_some();
        let cause = match self.divergence {
            _ if self.recovered.has_fork => {
                "the replicas' data was once rolled back, so the Raft log has two histories".into()
            }
            Some(divergence) => divergence.to_owned(),
            None if *has_later_generation => {
                "another restore has followed this backup, so prefer a backup of that cluster, or name none"
                    .into()
            }
            // A running cluster writes on while the copies are read.
            None if is_running && entries > 0 && *last_copied <= end.index => return text,
            None if *last_copied > end.index => {
                format!("the replay stopped at entry {}, but the copies go on to {last_copied}", end.index)
            }
            None if !incomplete.is_empty() => {
                format!("the Raft log at {} is missing or may be incomplete", incomplete.join(", "))
            }
            None => return text,
        };
        let revoked = self.state.applications.root_keys().iter().filter(|(_, key)| key.revoked);
        let revoked: Vec<String> = revoked.map(|(id, _)| id.to_string()).collect();
        text += &format!(
            "\nWARNING: later changes may be missing, except for received payments: {cause}. Invoices that were stored later \
             cannot be paid, and macaroons that were revoked later are valid again. Before clients can reach the new \
             cluster, repeat `muxcli macaroon revoke ID` for each of them. Root keys that stay revoked: {}.\n",
            if revoked.is_empty() { "none".to_owned() } else { revoked.join(", ") }
        );
        if self.state.restore.may_lack_keys {
            text +=
                "`Pay` refuses unknown idempotency keys until you run `muxcli restore accept --lost-keys`.\n";
        }
        text
    }

    /// Lists the signed records, because an older backup brings back older ones.
    fn privileges(&self) -> String {
        let Effective { fronts, webhook_networks, rejected, .. } = self.definition;
        let joins = &self.state.cluster.definition().joins;
        let payers = self.definition.sending_nodes().filter(|node| joins.contains_key(node));
        let payers = payers.filter_map(|node| fronts.get(&node)).map(|front| {
            let addresses: Vec<_> = front.endpoints.iter().map(|one| one.address.as_str()).collect();
            format!("{} may pay, at {}", front.alias, addresses.join(" "))
        });
        let networks = webhook_networks.iter().map(|network| format!("webhooks may reach {network}"));
        let forged = rejected.iter().map(|key| format!("WARNING: {key} has a wrong MAC, and is ignored"));
        let lines: Vec<_> =
            payers.chain(networks).chain(forged).map(|text| format!("  {}\n", line(&text))).collect();
        if lines.is_empty() {
            return String::new();
        }
        let source = if self.recovered.is_definition_confirmed {
            "The Raft log confirms them up to that time."
        } else {
            "They come from the backup alone, which may be outdated or edited."
        };
        format!(
            "\nRestored privileges: {}. {source} Correct a wrong one with `muxcli front-node` or `muxcli settings`.\n{}",
            lines.len(),
            lines.concat()
        )
    }

    fn fences(&self) -> String {
        match (&self.recovered.used_by_running_cluster, &self.recovered.unfenced[..]) {
            (Some(_), []) if self.request.options.is_dry_run => {
                "\nThe cluster is running, so a real restore would be refused.\n".into()
            }
            (Some(alias), _) if !self.request.options.is_dry_run => format!(
                "\nWARNING: the old cluster is still running: it shows a quorum to the proxy of {alias}. No proxy was fenced, \
                 and the new cluster gets no work while that lasts.\n"
            ),
            (_, []) if self.request.options.is_dry_run => String::new(),
            (_, []) => "\nEvery proxy is fenced: the old cluster can no longer use a front node.\n".into(),
            (_, unfenced) => format!(
                "\nWARNING: the old cluster is not fenced at {}. Make sure that no old replica runs again. The new \
                 cluster fences a proxy only once that proxy's node is active, which for a standby \
                 is after a failover, and only while the old cluster has no quorum.\n",
                Vec::from_iter(unfenced.iter().map(|(alias, address)| format!("{alias} ({address})")))
                    .join(", ")
            ),
        }
    }

    fn credential_key(&self) -> String {
        let KeyPhase { number, overlaps, .. } = self.state.cluster.credential_key();
        // This is no error, because stopping the replay is the only way to restore a cluster whose key is lost.
        if self.recovered.newest_key > number {
            return format!(
                "\nWARNING: the cluster had rotated to credential key {}, which this restore lacks, so earlier credentials are \
                 valid again. Use the recovery file from after that rotation. If it is lost, run `muxcli keys rotate` and \
                 `muxcli keys finish` before clients can reach the new cluster.\n",
                self.recovered.newest_key
            );
        }
        if number == 0 {
            return String::new();
        }
        let previous = if overlaps { "are valid until you run `muxcli keys finish`" } else { "stay invalid" };
        let remedy = if self.definition.rejected.is_empty() {
            ""
        } else {
            " A record from before the rotation has a wrong MAC: write it again with `muxcli front-node join` or `muxcli \
             settings --webhooks-allow`."
        };
        format!(
            "\nThe cluster has credential key {number}. The previous key's credentials {previous}.{remedy}\n"
        )
    }

    fn next_steps(&self) -> String {
        let (replicas, version) = (self.request.replicas, version_of(self.state.feature_level().max(FLOOR)));
        let first = replicas[0].0.display();
        let runs: Vec<_> =
            replicas.iter().map(|(path, _)| format!("     muxd run --config {}\n", path.display())).collect();
        let mut steps = vec![format!(
            "{}Start {} with muxd {version} or later:\n{}",
            if self.state.restore.restore_gaps().is_empty() { "" } else { "Read the gaps below. " },
            if replicas.len() == 1 { "the replica" } else { "each replica on its machine" },
            runs.concat()
        )];
        steps.extend(self.joins());
        let (sending, flags) = self.reconciliation();
        steps.push(format!(
            "Wait for the cluster, and take a backup, because earlier ones do not lead to it. Undetermined HTLCs: {}; their \
             payments wait until the front nodes have reported on them.{sending}\n     \
             muxcli --config {first} restore finish --backup FILE{flags}\n",
            self.summary.in_doubt
        ));
        if replicas.len() == 1 {
            steps.push(format!("On the machine that has ca.key, add more replicas:\n     muxd add-replica --dir DIR --id ID --like {first}\n"));
        }
        let numbered: Vec<_> =
            steps.iter().zip(1..).map(|(step, number)| format!("{number}. {step}")).collect();
        format!("\n{}", numbered.concat())
    }

    /// Returns the step for the macaroons that only the lost replicas had.
    fn joins(&self) -> Option<String> {
        let lost = self.definition.macaroons().into_iter().filter(|(_, path)| needs_join(path));
        let mut aliases: Vec<_> = lost.map(|(alias, _)| alias).collect();
        aliases.dedup();
        let config = self.request.replicas[0].0.display();
        (!aliases.is_empty()).then(|| {
            format!(
                "A backup has no macaroons, so join {} again, each with its current join file:\n     \
                 muxcli --config {config} front-node join FILE\n",
                aliases.join(", ")
            )
        })
    }

    /// Returns what the operator must know about outgoing payments, and the flags for `muxcli restore finish`.
    fn reconciliation(&self) -> (String, &'static str) {
        let definition = self.definition;
        if !self.state.sending.has_used_sending() && definition.possible_payers().is_empty() {
            return (String::new(), "");
        }
        if definition.reconciles_by_itself(self.state) {
            return (" Sending resumes by itself about two minutes after the start.".into(), "");
        }
        let (check, flags) = if definition.knows_all_payers(self.state) {
            (
                "Make sure that `muxcli payment status` lists every node that has paid",
                " --former-replicas-stopped",
            )
        } else {
            (
                "Name every node that has had the right to pay since the backup, each with its own --payer",
                " --former-replicas-stopped --payer NODE",
            )
        };
        let why =
            "Sending is off until you reconcile the outgoing payments, because the restore may lack some";
        (format!("\n   {why}. {check}:"), flags)
    }
}

/// Describes the invoices that need the operator's attention.
fn findings(Recovered { payments: report, unexplained, .. }: &Recovered, state: &State) -> String {
    let holds = state
        .receiving
        .accepted_sets()
        .filter(|invoice| invoice.needs_preimage())
        .map(|invoice| &invoice.hash);
    [
        section(
            "Payments that will be announced again",
            "No journal has their final numbers, so they get a new settle_index or webhook-id. Before you start the \
             replica, check that your applications will not credit them twice.",
            report.announced_again.iter(),
        ),
        section(
            "Accepted hold invoices",
            "Their applications must settle or cancel them before their deadlines, even if they have done so once.",
            holds,
        ),
        section(
            "Hold invoices that may be announced as ACCEPTED again",
            "No journal has their acceptance, but their applications may have seen it. Before you start the replica, \
             check that they will not pay out twice, and that they will settle or cancel again.",
            state.sets().holds_awaiting_replay(),
        ),
        section(
            "Payments that arrived while a proxy was down",
            "Only their pending HTLCs can pay these invoices. If one fails, its customer needs a new invoice.",
            unexplained.iter(),
        ),
        section(
            "WARNING: invoices with a payment that is not in the books",
            "The journals have a payment that contradicts the invoice's other outcome. Record it by hand.",
            report.conflicts.iter(),
        ),
    ]
    .concat()
}

fn section<'a>(title: &str, advice: &str, hashes: impl Iterator<Item = &'a PaymentHash>) -> String {
    let lines: Vec<_> = hashes.map(|hash| format!("  {hash}\n")).collect();
    if lines.is_empty() {
        String::new()
    } else {
        format!("\n{title}: {}. {advice}\n{}", lines.len(), lines.concat())
    }
}

/// Explains the gaps of nodes that are up. The running cluster could read their receipts later, but not their Raft log.
fn unconfirmed(aliases: &[String]) -> String {
    if aliases.is_empty() {
        return String::new();
    }
    format!(
        "\nWARNING: the restore did not contact {}: the backup has no valid MAC for the address (an old \
         backup has none), and the macaroon is too broad to risk. To avoid this gap, repeat the restore before you start a replica, and \
         describe each such node yourself: with --join and its join file, or with a [[front_nodes]] block in --config. \
         Otherwise the new cluster has no link to the node, whose pending HTLCs can expire, until you repeat its `muxcli \
         front-node add` with --config.\n",
        line(&aliases.join(", "))
    )
}

/// Separates a proxy that only this machine cannot reach from a real gap.
fn unreachable(state: &State) -> String {
    let gaps = state.restore.restore_gaps().iter().filter(|gap| gap.cause.starts_with(UNREACHABLE));
    let aliases: Vec<_> = gaps.map(|gap| gap.alias.as_str()).collect();
    if aliases.is_empty() {
        return String::new();
    }
    format!(
        "\nWARNING: unreachable from this machine: {}. If those proxies are running, nothing may be missing: discard the \
         result, and restore again on a machine that reaches them as the replicas do. A new cluster can read their receipts later, \
         but not their copies of the Raft log.\n",
        line(&aliases.join(", "))
    )
}

fn gaps(state: &State) -> String {
    if state.restore.restore_gaps().is_empty() {
        return "\nThe journals have no gaps: every payment since the backup is back, and cannot be paid again.\n".into();
    }
    let lines: Vec<_> = state
        .restore
        .restore_gaps()
        .iter()
        .map(|gap| {
            format!("  GAP {}\n", muxd_api::handlers::describe_gap(&state.cluster.calendar().dated_gap(gap)))
        })
        .collect();
    format!(
        "\nWARNING: payments in the following periods may be missing, and hold invoices may be announced as ACCEPTED again. \
         While a gap lasts, the new cluster refuses every earlier invoice, and a subscriber that resumes from before the \
         restore gets an error. It reads the journal of a proxy that was down as soon as it is back. For any other gap, \
         reconcile your applications, and run `muxcli restore accept --gaps`.\n{}",
        lines.concat()
    )
}
