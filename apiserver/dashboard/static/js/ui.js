// Small components that both views use. Preact inserts every string as a text node.

import { h } from "../lib/preact.js";

/** @import { ComponentChildren } from "../lib/preact.js" */
/** @import { Cell, Summary } from "./types.js" */

const CIRCLE = "M8 1.75a6.25 6.25 0 1 0 0 12.5a6.25 6.25 0 0 0 0-12.5";

/** Each tone has its own shape, so that nothing depends on colour alone. @type {Record<string, string>} */
const ICONS = {
  good: `${CIRCLE}M5.3 8.2l1.9 1.9l3.5-3.9`,
  busy: "M13.5 7A5.6 5.6 0 0 0 3.3 5M2.75 2v3.25H6M2.5 9a5.6 5.6 0 0 0 10.2 2M13.25 14v-3.25H10",
  warn: "M8 2l6.5 11.5h-13zM8 6.5v3M8 11.5v.01",
  bad: "M5.4 1.75h5.2l3.65 3.65v5.2l-3.65 3.65H5.4L1.75 10.6V5.4zM6 6l4 4M10 6l-4 4",
  stale: `${CIRCLE}M6.25 6.4a1.75 1.75 0 1 1 2.6 1.5c-.55.3-.85.6-.85 1.2M8 11.2v.01`,
  muted: CIRCLE,
  info: `${CIRCLE}M8 7.5v3.5M8 5v.01`,
  clock: `${CIRCLE}M8 4.75V8l2.25 1.5`,
  undo: "M5.5 3L2.5 6l3 3M2.5 6h7.25a3.5 3.5 0 0 1 0 7H7",
  search: "M7 2.25a4.75 4.75 0 1 0 0 9.5a4.75 4.75 0 0 0 0-9.5M10.5 10.5l3.25 3.25",
  theme: `${CIRCLE}v12.5M8 5h5.3M8 8h6.25M8 11h5.3`,
};

/** @param {string} name */
export const icon = (name) =>
  h("svg", { class: "icon", viewBox: "0 0 16 16", "aria-hidden": "true" }, h("path", { d: ICONS[name] ?? CIRCLE }));

/** @type {Record<Summary["health"], {label: string, tone: string}>} */
export const HEALTH = {
  critical: { label: "Critical", tone: "bad" },
  stale: { label: "Stale", tone: "stale" },
  warning: { label: "Warning", tone: "warn" },
  busy: { label: "In progress", tone: "busy" },
  ok: { label: "Healthy", tone: "good" },
};

/** @param {string} tone @param {string} label */
export const pill = (tone, label) => h("span", { class: `pill ${tone}` }, icon(tone), label);

/** @param {Summary["health"]} health */
export const healthPill = (health) => pill(HEALTH[health].tone, HEALTH[health].label);

/** Shows the commands that a message encloses in backquotes as code. @param {string} text */
export function prose(text) {
  const pieces = text.split("`");
  return pieces.length % 2 === 0 ? text : pieces.map((piece, i) => (i % 2 ? h("code", null, piece) : piece));
}

/** @param {Cell} c */
export const cell = (c) => h("span", { class: `text ${c.tone ?? ""}` }, prose(c.text));

export const dash = () => h("span", { class: "text muted" }, "–");

/**
 * @param {string} id @param {string} title @param {ComponentChildren} aside
 * @param {ComponentChildren[]} body
 */
export const card = (id, title, aside, ...body) =>
  h("section", { class: "card", id, key: id, "aria-labelledby": `${id}-title` },
    h("header", null, h("h2", { id: `${id}-title` }, title), h("div", { class: "aside" }, aside)),
    ...body);

/** @param {string} tone @param {ComponentChildren[]} body */
export const banner = (tone, ...body) => h("div", { class: `banner ${tone}` }, icon(tone), h("div", null, ...body));

/**
 * Returns a group of buttons of which one is chosen.
 * @template T
 * @param {string} label @param {[string, T][]} choices @param {T} chosen @param {(value: T) => void} choose
 */
export const segments = (label, choices, chosen, choose) =>
  h("div", { class: "segments", role: "group", "aria-label": label },
    choices.map(([text, value]) =>
      h("button", { key: text, "aria-pressed": value === chosen, onClick: () => choose(value) }, text)));

/** @param {string} name */
export const clusterLink = (name) => `#/clusters/${encodeURIComponent(name)}`;

/**
 * Returns what may still be said of a cluster whose summary is out of date.
 * @param {Summary} s @returns {Summary}
 */
export const asStale = (s) => ({
  ...s, health: "stale", writes: { status: "unknown", code: "stale" },
  problems: (s.problems ?? []).filter((p) => p.health !== "busy").map((p) =>
    ({ ...p, health: "stale", text: p.health === "stale" ? p.text : `last reported: ${p.text}` })),
});

/** A cluster without a current report can be critical too. @param {Summary} s */
export const isStale = (s) => s.health === "stale" || s.writes.code === "stale";

/** @type {Record<string, Cell>} */
const WRITES = {
  available: { text: "Available", tone: "good" },
  unavailable: { text: "Unavailable", tone: "bad" },
};

/** @param {Summary} s @returns {Cell} */
export function writesCell(s) {
  if (s.writes.code === "standby") return { text: "Standby", tone: "muted" }; // read-only by design
  return WRITES[s.writes.status] ?? { text: "Unknown", tone: s.health === "stale" ? "muted" : "warn" };
}

/** @type {Record<string, string>} */
const ENGINES = { postgresql: "PostgreSQL", redis: "Redis", valkey: "Valkey", ndb: "NDB Cluster" };

/** @param {Summary} s */
export const engineName = ({ engine = "" }) => (Object.hasOwn(ENGINES, engine) ? ENGINES[engine] : engine);
