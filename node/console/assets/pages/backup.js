// The Backup page. The browser gets the file only once all of it has arrived.
//
// The page never confirms a backup to the cluster, because it cannot see whether the browser stored the file.

import { messageOf, now, stream } from "../api.js";
import { BackupCheck } from "../backup-check.js";
import { h, redraw } from "../dom.js";
import { saveFile } from "../export.js";
import { bytesOf, plural, size } from "../format.js";
import { Form } from "../parts.js";

/** @import { Location, Page } from "../live.js" */
/** @typedef {{ bytes: number, fileName: string }} Progress `fileName` is empty until the backup is whole. */

/** Keeps the replica from counting the download in its backup metrics. */
const UNCONFIRMED = { "Grpc-Metadata-Mux-Backup-Unconfirmed": "true" };

/**
 * @param {Location} location
 * @returns {Page}
 */
export function backupPage({ signal }) {
  let progress = { bytes: 0, fileName: "" };
  const form = new Form(() =>
    download((progress = { bytes: 0, fileName: "" }), signal).catch((error) => {
      throw new Error(`No backup was saved. ${signal.aborted ? "You left its page." : messageOf(error)}`);
    }),
  );
  const status = () => {
    const { bytes, fileName } = progress;
    if (form.isBusy) return `Received ${size(bytes)}. Stay on this page until the download ends.`;
    return (
      fileName && [
        `All ${plural(bytes, "byte")} arrived with correct checksums. To verify the file that your browser saves, run `,
        h("code", {}, `muxcli backup inspect ${fileName}`),
        ".",
      ]
    );
  };
  const view = () => [
    h("h1", { tabindex: -1 }, "Backup"),
    form.view(
      { class: "card stack" },
      h("p", {}, "A backup has the cluster's records up to now. To restore it, you also need the recovery file."),
      h(
        "p",
        {},
        "From feature level 15 on, only the seed opens the file.",
        " Below that level, it shows every invoice with its payment secret, the outgoing payments and the webhooks' URLs.",
      ),
      h(
        "p",
        {},
        "A download does not count as the last backup, and ends no backup alarm, because the cluster cannot tell whether",
        " you stored it. Schedule ",
        h("code", {}, "muxcli backup save"),
        " for that.",
      ),
      h("div.actions", {}, h("button.primary", { type: "submit" }, form.isBusy ? "Working…" : "Download")),
      h("p.muted", { role: "status" }, status()),
    ),
  ];
  return { title: "Backup", view };
}

/**
 * @param {Progress} progress
 * @param {AbortSignal} signal
 */
async function download(progress, signal) {
  const started = new Date(now()).toISOString().slice(0, 16).replace("T", "-").replace(":", "");
  const check = new BackupCheck();
  // A browser can keep blobs on disk, so the backup need not fit into memory.
  const parts = [];
  for await (const { data } of stream("backup", {}, UNCONFIRMED, signal)) {
    const chunk = bytesOf(data);
    check.add(chunk);
    parts.push(new Blob([chunk]));
    progress.bytes += chunk.length;
    redraw();
  }
  check.finish();
  const file = new Blob(parts);
  // A browser that had no space for a part says so only when the blob is read.
  const lastByte = file.slice(-1);
  await lastByte.arrayBuffer().catch(() => {
    throw new Error("The browser has no space for it. Use muxcli instead.");
  });
  progress.fileName = `mux-${started}.backup`;
  saveFile(progress.fileName, [file]);
}
