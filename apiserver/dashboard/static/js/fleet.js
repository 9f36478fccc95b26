// The fleet view: one row for each cluster, the most urgent first.

import { Component, h } from "../lib/preact.js";
import { ago, bytes, capitalize, count, timestamp } from "./format.js";
import { HEALTH, banner, cell, clusterLink, dash, engineName, icon, isStale, prose, writesCell } from "./ui.js";

/** @import { ComponentChildren } from "../lib/preact.js" */
/** @import { Problem, Rollout, Summary } from "./types.js" */
/** @typedef {{health: Summary["health"] | undefined, text: string}} Filter */

const HEALTHS = /** @type {Summary["health"][]} */ (Object.keys(HEALTH));
const COLUMNS = ["Cluster", "Writes", "Nodes", "Database", "Agent", "Rollout", "Lag", "Backup", "Reported"];

/** @type {Record<Summary["health"], string>} */
const GROUPS = {
  critical: "Needs attention", stale: "Needs attention", warning: "Needs attention",
  busy: "In progress", ok: "Healthy",
};

/** @type {Record<string, string>} */
const ROLLOUT_TONES = { running: "busy", superseded: "busy", paused: "warn", complete: "muted" };

/**
 * @typedef {{clusters: Summary[], problems: Problem[], now: number, filter: Filter,
 *   setFilter: (filter: Filter) => void}} Props
 */

/** @extends {Component<Props>} */
export class FleetView extends Component {
  /** @override */
  componentDidMount() {
    addEventListener("keydown", handleKey);
  }

  /** @override */
  componentWillUnmount() {
    removeEventListener("keydown", handleKey);
  }

  /** @override */
  render() {
    const { clusters, problems, now, filter, setFilter } = this.props;
    const shown = clusters.filter((s) => matches(s, filter));
    const nodes = clusters.reduce((sum, s) => sum + s.nodes, 0);
    return [
      h("div", { class: "heading" },
        h("div", null, h("h1", null, "Clusters"),
          h("p", null, `${count(clusters.length, "cluster")}, ${count(nodes, "node")}`)),
        h("label", { class: "search" }, icon("search"),
          h("input", {
            id: "search", type: "search", value: filter.text, placeholder: "Filter by name, engine or version",
            "aria-label": "Filter clusters", "aria-keyshortcuts": "/",
            onInput: (/** @type {Event} */ event) =>
              setFilter({ ...filter, text: /** @type {HTMLInputElement} */ (event.currentTarget).value }),
          }),
          h("kbd", { "aria-hidden": "true" }, "/"))),
      problems.map((p) => banner(HEALTH[p.health].tone, prose(capitalize(p.text)))),
      h("div", { class: "tiles", role: "group", "aria-label": "Filter by health" }, HEALTHS.map((health) => {
        const n = clusters.filter((s) => s.health === health).length;
        const { tone, label } = HEALTH[health];
        const pressed = filter.health === health;
        return h("button", {
          class: `tile ${n ? tone : "zero"}`, "data-health": health, "aria-pressed": pressed,
          onClick: () => setFilter({ ...filter, health: pressed ? undefined : health }),
        }, h("span", null, icon(tone), label), h("strong", null, n));
      })),
      h("div", { class: "card fleet" }, shown.length ? table(shown, now) : h("p", { class: "empty" },
        clusters.length ? "No cluster matches the filter." : "The api-server has no desired state files yet.")),
    ];
  }
}

/** Moves to the filter with "/", and between rows with the arrow keys. @param {KeyboardEvent} event */
function handleKey(event) {
  if (event.ctrlKey || event.metaKey || event.altKey) return;
  const stops = /** @type {HTMLElement[]} */ ([...document.querySelectorAll("#search, .fleet th a")]);
  const at = stops.findIndex((stop) => stop === document.activeElement);
  const step = { ArrowDown: 1, ArrowUp: -1 }[event.key];
  const next = event.key === "/" && at !== 0 ? stops[0] : step && at >= 0 && stops[at + step];
  if (next) {
    event.preventDefault();
    next.focus();
  }
}

/** @param {Summary} s @param {Filter} filter */
function matches(s, filter) {
  const text = [s.name, s.engine, ...(s.versions ?? []), ...(s.agentVersions ?? [])].join(" ").toLowerCase();
  return (!filter.health || s.health === filter.health) &&
    filter.text.toLowerCase().split(/\s+/).every((word) => text.includes(word));
}

/** All rows share one tbody, so that a row keeps its element when it changes groups.
 * @param {Summary[]} clusters @param {number} now */
function table(clusters, now) {
  const rows = clusters.flatMap((s, i) => {
    const group = GROUPS[s.health];
    const previous = clusters[i - 1];
    const heading = (!previous || GROUPS[previous.health] !== group) &&
      h("tr", { key: `group ${group}`, class: "group" }, h("td", { colSpan: COLUMNS.length }, group,
        h("span", null, clusters.filter((other) => GROUPS[other.health] === group).length)));
    return heading ? [heading, row(s, now)] : [row(s, now)];
  });
  return h("table", null,
    h("thead", null, h("tr", null, COLUMNS.map((name) => h("th", { scope: "col" }, name)))),
    h("tbody", { ref: withoutMoveBefore }, rows));
}

/**
 * Makes Preact move rows with insertBefore. With moveBefore, Chromium scrolls after a row that has
 * the focus.
 * @param {Element | null} element
 */
function withoutMoveBefore(element) {
  if (element) Object.assign(element, { moveBefore: undefined });
}

/** @param {Summary} s @param {number} now */
function row(s, now) {
  const { tone, label } = HEALTH[s.health];
  const problem = s.problems?.[0];
  const issues = s.problems?.filter((p) => p.health !== "busy").length ?? 0;
  const stale = isStale(s);
  /** @param {string} column @param {ComponentChildren} content */
  const td = (column, content) =>
    h("td", { "data-column": column, class: content ? "" : "none" }, content || dash());
  /** Text with a tooltip lies above the link, which covers the row. @param {MouseEvent} event */
  const onClick = ({ target }) => {
    if (!(target instanceof HTMLAnchorElement) && !getSelection()?.toString()) location.hash = clusterLink(s.name);
  };
  return h("tr", { key: `cluster ${s.name}`, class: stale ? "outdated" : "", "data-cluster": s.name, "data-health": s.health, onClick },
    h("th", { scope: "row" },
      h("span", { class: `mark ${tone}`, role: "img", "aria-label": label, title: label }, icon(tone)),
      h("a", { href: clusterLink(s.name) }, s.name),
      issues > 1 && h("span", { class: "more" }, count(issues, "issue")),
      problem && h("p", { title: problem.text }, prose(problem.text))),
    td("Writes", h("span", { class: "writes" }, cell(writesCell(s)))),
    td("Nodes", s.nodes > 0 && nodeDots(s, stale)),
    td("Database", s.engine && [engineName(s), " ", versions(s.versions)]),
    td("Agent", versions(s.agentVersions)),
    td("Rollout", s.rollout && rolloutCell(s.rollout, now)),
    td("Lag", !stale && s.lagBytes !== undefined && bytes(s.lagBytes)),
    td("Backup", backupCell(s, now)),
    td("Reported", s.reported ? time(s.reported, now) : "never"));
}

/** @param {string} at @param {number} now */
const time = (at, now) => h("time", { dateTime: at, title: timestamp(at) }, ago(at, now));

/** @param {string[] | undefined} all */
const versions = (all) => all && h("span", { class: "version", title: all.join(", ") }, all.join(", "));

const MAX_DOTS = 7;

/** @param {Summary} s @param {boolean} stale */
function nodeDots(s, stale) {
  const missing = s.health === "busy" ? "busy" : "bad";
  const dots = s.nodes <= MAX_DOTS &&
    Array.from({ length: s.nodes }, (_, i) => h("i", { class: i < s.healthyNodes ? "good" : missing }));
  return h("span", { class: "nodes" }, h("span", null, stale ? `?/${s.nodes}` : `${s.healthyNodes}/${s.nodes}`), dots);
}

/** @param {Rollout} r @param {number} now */
function rolloutCell(r, now) {
  const tone = ROLLOUT_TONES[r.status] ?? "bad";
  const label = h("span", { class: `text ${tone}` }, capitalize(r.status.replace("-", " ")));
  if (r.ended) return h("span", { title: `Generation ${r.generation}, finished ${ago(r.ended, now)}` }, label);
  return h("span", { class: "progress" }, label, ` ${r.updated}/${r.total}`,
    h("span", { class: `meter ${tone}` }, h("i", { style: { width: `${(100 * r.updated) / (r.total || 1)}%` } })));
}

/** @param {Summary} s @param {number} now */
function backupCell(s, now) {
  if (!s.backup) return undefined;
  const late = s.problems?.some((p) => p.code.startsWith("backup"));
  return h("span", { class: late ? "text warn" : "" }, s.backup.last ? time(s.backup.last, now) : "none yet");
}
