// The times to which the cluster can be restored.

import { h } from "../lib/preact.js";
import { age, ago, count, dateTime, timestamp } from "./format.js";
import { card } from "./ui.js";

/** @import { BackupStatus } from "./types.js" */

/** @param {BackupStatus} b @param {string[]} times when the backups ended @param {number} now */
export function backupsCard(b, times, now) {
  const ranges = b.ranges ?? [];
  const start = Math.min(now - 60_000, ...[...times, ...ranges.map((r) => r.from)].map(Date.parse));
  /** @param {string} time */
  const percent = (time) => Math.min(100, (100 * (Date.parse(time) - start)) / (now - start));
  const due = Date.parse(b.next) - now;
  /** @param {string} label @param {string} text @param {boolean} [late] */
  const fact = (label, text, late) =>
    h("div", null, h("dt", null, label), h("dd", { class: late ? "text warn" : "" }, text));
  const title = b.second ? "Second repository" : "Backups";
  return card(b.second ? "second-backups" : "backups", title, h("span", { class: "version", title: b.repository }, b.repository),
    h("div", { class: "body" },
      ranges.length === 0 ? h("p", { class: "text warn" }, "Nothing can be restored yet.") : [
        h("ul", { class: "ranges" }, ranges.toReversed().map((r) => h("li", null,
          b.pointInTime ? "Restorable to any time from " : `Restorable to ${count(times.length, "backup")} from `,
          // The start is rounded up, so that the time shown can be restored.
          h("strong", null, dateTime(Date.parse(r.from) + (b.pointInTime ? 999 : 0))), " to ",
          h("strong", null, timestamp(r.to))))),
        h("div", { class: "span", "aria-hidden": "true" },
          b.pointInTime && ranges.map((r) => h("span", {
            class: "range", style: { left: `${percent(r.from)}%`, width: `${percent(r.to) - percent(r.from)}%` },
          })),
          times.map((t) => h("i", {
            style: { left: `clamp(5px, ${percent(t)}% - 4px, 100% - 13px)` }, title: `Backup of ${timestamp(t)}`,
          }))),
        h("div", { class: "scale", "aria-hidden": "true" },
          h("span", null, `${age(now - start)} ago`), h("span", { class: "dot" }, "backup"), h("span", null, "now")),
      ],
      h("dl", null,
        fact("Last backup", b.last ? `${ago(b.last.ended, now)}, ${b.last.incremental ? "incremental" : "full"}` : "none",
          b.failing),
        fact("Next backup", due > 0 ? `in ${age(due)}` : `due for ${age(-due)}`, b.overdue),
        fact("Last test restore", b.verified ? `${ago(b.verified.at, now)} on ${b.verified.node}` : "none"),
        b.checked ? fact("Checked, not restored", `${ago(b.checked.at, now)} on ${b.checked.node}`) : null)));
}
