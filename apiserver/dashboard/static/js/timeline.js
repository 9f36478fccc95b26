// Failovers and switchovers as timelines.

import { Component, h } from "../lib/preact.js";
import { ago, capitalize, duration, timestamp } from "./format.js";
import { card, pill, prose } from "./ui.js";

/** @import { Timeline } from "./types.js" */

/** @typedef {{timelines: Timeline[], now: number, stale: boolean}} Props */
/** @typedef {{chosen?: number}} State */

/** @extends {Component<Props, State>} */
export class Timelines extends Component {
  /** @override */
  render() {
    const { timelines, now, stale } = this.props;
    const [newest] = timelines;
    const shown = timelines.find((t) => t.seq === this.state.chosen) ?? newest;
    /** Choosing the newest follows later ones too. @param {Event} event */
    const choose = (event) => {
      const seq = Number(/** @type {HTMLSelectElement} */ (event.currentTarget).value);
      this.setState({ chosen: seq === newest?.seq ? undefined : seq });
    };
    return shown && card("timeline", "Primary changes",
      timelines.length > 1 && h("select", { "aria-label": "Primary change to show", value: shown.seq, onChange: choose },
        timelines.map((t) => h("option", { key: t.seq, value: t.seq },
          `${capitalize(t.kind)}, ${timestamp(t.steps[0]?.time ?? 0).slice(5, 16)}`))),
      timeline(shown, now, stale));
  }
}

/** @param {Timeline} t @param {number} now @param {boolean} stale */
function timeline(t, now, stale) {
  const times = t.steps.map((step) => Date.parse(step.time));
  const start = times[0] ?? now;
  const end = t.ended ? Date.parse(t.ended) : Math.max(stale ? 0 : now, ...times);
  const phases = t.steps.map((step, i) => ({ step, ms: Math.min(end, times[i + 1] ?? end) - (times[i] ?? end) }));
  return h("div", { class: "body", "data-kind": t.kind },
    h("div", { class: "title" },
      h("h3", null, capitalize(t.kind), t.from && ` from ${t.from}`, t.to && ` to ${t.to}`),
      pill(t.outcome.tone ?? "muted", capitalize(t.outcome.text))),
    h("p", { class: "text muted", title: timestamp(start) },
      `Began ${ago(new Date(start).toISOString(), now)}`, t.ended && `, took ${duration(end - start)}`,
      t.downtimeSeconds && `, write downtime ${duration(1000 * t.downtimeSeconds)}`),
    h("div", { class: "phases", "aria-hidden": "true" }, phases.map(({ step, ms }) => ms > 0 &&
      h("i", { class: step.label.tone, style: { flexGrow: `${ms}` }, title: `${step.label.text}: ${duration(ms)}` }))),
    h("ol", null, t.steps.map((step, i) =>
      h("li", { class: step.label.tone },
        h("div", null, h("strong", null, step.label.text),
          h("time", { dateTime: step.time }, i ? `+${duration((times[i] ?? 0) - start)}` : timestamp(start).slice(11))),
        h("p", null, prose(step.text))))));
}
