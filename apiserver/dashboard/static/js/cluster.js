// The cluster view.

import { Component, h } from "../lib/preact.js";
import { backupsCard } from "./backups.js";
import { age, ago, bytes, capitalize, dateTime, timestamp } from "./format.js";
import { plotsCard } from "./plots.js";
import { majorCard, rolloutCard } from "./rollout.js";
import { Timelines } from "./timeline.js";
import { TopologyCard } from "./topology.js";
import { HEALTH, card, cell, engineName, healthPill, icon, isStale, prose, segments, writesCell } from "./ui.js";

/** @import { ComponentChildren } from "../lib/preact.js" */
/** @import { Cell, ClusterPage, EventRow, History, Overview, Problem, Summary, Table } from "./types.js" */

/**
 * @param {{summary: Summary, page: ClusterPage | undefined, pageError: string, now: number,
 *   history: History | undefined, historyFailed: boolean, minutes: number,
 *   setMinutes: (minutes: number) => void}} props
 */
export function clusterView(props) {
  const { summary: s, page, now } = props;
  const stale = isStale(s);
  const overview = page?.overview;
  const asOf = stale && s.reported && `as reported ${ago(s.reported, now)}`;
  return h("div", { key: s.name, class: "cluster", "data-cluster": s.name, "data-health": s.health },
    h("div", { class: "heading" },
      h("div", null, h("div", { class: "name" }, h("h1", null, s.name), healthPill(s.health)),
        h("p", null, overview?.desired ? `Desired: ${overview.desired}` : "\u00a0")),
      h("p", { class: "reported", title: s.reported && timestamp(s.reported) },
        s.reported ? `Reported ${ago(s.reported, now)}` : "Never reported")),
    problems(s, stale ? undefined : overview),
    h("div", { class: stale ? "summary outdated" : "summary" }, s.reported && facts(s, overview, now)),
    h("div", { class: stale ? "outdated" : "" },
      !page && h("p", { class: "empty" }, capitalize(props.pageError) || "Loading…"),
      page && overview && [
        h("div", { class: "columns" },
          h("div", null,
            h(TopologyCard, { topology: overview.topology, asOf }),
            overview.major && majorCard(overview.major),
            rolloutCard(overview, now),
            plotsCard({ ...props, stale }),
            page.backups && backupsCard(page.backups, page.backupTimes ?? [], now),
            page.secondBackups && backupsCard(page.secondBackups, page.secondBackupTimes ?? [], now)),
          h("div", null,
            page.timelines && h(Timelines, { timelines: page.timelines, now, stale }),
            h(Events, { events: page.events ?? [], now }))),
        overview.nodes && card("nodes", "Nodes", asOf, overview.nodes.map((t) => table(t, stale))),
      ]));
}

/** Lists the server's problems, and then the other lines that `ferryman status` prints under Attention.
 * @param {Summary} s @param {Overview | undefined} overview */
function problems(s, overview) {
  const known = (s.problems ?? []).filter((p) => p.health !== "busy"); // the cards show planned changes
  /** A current page already shows what `ferryman status` would. @param {Problem} p */
  const redundant = (p) => p.text.includes("`") || (!!overview && / status( --|$)/.test(p.command ?? ""));
  const items = known.map((p) => item(HEALTH[p.health].tone, p.text, redundant(p) ? "" : p.command));
  for (const [subject, detail] of overview?.attention ?? []) {
    if (subject && detail && !known.some((p) => p.text.includes(detail.text.slice(0, 100)))) {
      items.push(item("muted", `${subject.text}: ${detail.text}`, ""));
    }
  }
  const tone = known.length > 0 ? HEALTH[s.health].tone : "muted"; // the other lines need no action
  return items.length > 0 && h("ul", { id: "problems", class: `card ${tone}`, "aria-label": "Problems" }, items);
}

/** @param {string} tone @param {string} text @param {string | undefined} command */
const item = (tone, text, command) =>
  h("li", { class: tone }, icon(tone === "muted" ? "info" : tone), h("span", null, prose(text)), command && h("code", null, command));

/** @param {Summary} s @param {Overview | undefined} overview @param {number} now */
function facts(s, overview, now) {
  const stale = isStale(s);
  const { writes, backup } = s;
  const since = writes.since && `for ${writes.orEarlier ? "at least " : ""}${age(now - Date.parse(writes.since))}`;
  /** @param {string} id @param {string} label @param {ComponentChildren} value @param {ComponentChildren} note */
  const fact = (id, label, value, note) =>
    h("div", { id, key: id }, h("dt", null, label), h("dd", null, value), h("dd", { class: "note" }, note));
  return h("dl", { class: "card facts" },
    fact("writes", "Writes", cell(writesCell(s)), writes.on ? `on ${writes.on}` : since),
    s.primary && fact("primary", stale ? "Last known primary" : "Primary", s.primary,
      overview?.protection && cell(overview.protection)),
    fact("version", engineName(s) || "Database", s.versions?.join(", ") ?? "–",
      s.agentVersions && `agent ${s.agentVersions.join(", ")}`),
    fact("healthy", stale ? "Nodes" : "Healthy nodes", stale ? `? of ${s.nodes}` : `${s.healthyNodes} of ${s.nodes}`,
      stale ? "state unknown" : s.lagBytes !== undefined && `lag up to ${bytes(s.lagBytes)}`),
    fact("backup", "Last backup", backup?.last ? ago(backup.last, now) : h("span", { class: "text muted" }, "None"),
      backup ? backup.restorableFrom && `restorable from ${ago(backup.restorableFrom, now)}` : "not configured"));
}

/**
 * Shows a table of `ferryman status` without its empty columns, and without a state that may no
 * longer be true.
 * @param {Table} t @param {boolean} stale
 */
function table(t, stale) {
  /** @param {unknown} _ @param {number} column */
  const used = (_, column) =>
    !(stale && t.columns?.[column] === "STATE") && t.rows?.some((row) => row[column]?.text !== "-");
  /** @param {Cell} c */
  const td = (c) => h("td", null, cell(c.text === "-" ? { text: "–", tone: "muted" } : c));
  if (t.columns?.filter(used).length === 1) return undefined;
  return h("div", { class: "scroll", tabIndex: 0, role: "group", "aria-label": t.title ?? t.columns?.join(", ") },
    h("table", null,
      t.title && h("caption", null, t.title),
      t.columns && h("thead", null, h("tr", null, t.columns.filter(used).map((name) => h("th", { scope: "col" }, name)))),
      h("tbody", null, t.rows?.map((row) => h("tr", null, row.filter(used).map(td))))));
}

/** @typedef {{events: EventRow[], now: number}} EventsProps */
/** @typedef {{onlyBad?: boolean}} EventsState */

/** @extends {Component<EventsProps, EventsState>} */
class Events extends Component {
  /** @override */
  render() {
    const { onlyBad = false } = this.state;
    const today = dateTime(this.props.now).slice(0, 11);
    const shown = this.props.events.filter((e) => e.bad || !onlyBad);
    return card("events", "Events",
      segments("Events to show", [["All", false], ["Problems", true]], onlyBad, (v) => this.setState({ onlyBad: v })),
      shown.length === 0 ? h("p", { class: "empty" }, onlyBad ? "No recent problems." : "No events yet.") :
        h("ol", { tabIndex: 0, "aria-label": "Events, newest first" }, shown.map((e) =>
          h("li", { key: `${e.seq} ${e.time}`, class: e.bad ? "bad" : "", "data-seq": e.seq },
            h("div", null, h("span", { class: "kind" }, e.bad && icon("warn"), e.kind),
              h("time", { dateTime: e.time }, timestamp(e.time).replace(today, ""))),
            h("p", null, prose(e.text))))));
  }
}
