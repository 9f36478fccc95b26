// The entry point: state, routing and the frame around the views.

import { h, render } from "../lib/preact.js";
import * as api from "./api.js";
import { clusterView } from "./cluster.js";
import { FleetView } from "./fleet.js";
import { age } from "./format.js";
import { SignIn } from "./signin.js";
import { HEALTH, asStale, banner, clusterLink, icon } from "./ui.js";

/** @import { ClusterPage, Fleet, History, Session } from "./types.js" */

const state = {
  /** @type {Session | undefined} */
  session: undefined,
  /** @type {Fleet | undefined} */
  fleet: undefined,
  /** @type {"connecting" | "live" | "lost"} */
  connection: "connecting",
  /** The server's time in its last message, and this browser's at that moment. */
  heard: { server: 0, local: 0 },
  /** The name of the open cluster; empty in the fleet view. */
  name: "",
  /** @type {ClusterPage | undefined} */
  page: undefined,
  /** Why the page could not be loaded or refreshed. */
  pageError: "",
  signOutError: "",
  /** @type {History | undefined} */
  history: undefined,
  historyFailed: false,
  minutes: 60,
  /** @type {import("./fleet.js").Filter} */
  filter: { health: undefined, text: "" },
};

/** Returns the server's time, so that a wrong clock in the browser does not distort ages. */
const now = () => state.heard.server + Date.now() - state.heard.local;

/** @param {string} time */
const hear = (time) => (state.heard = { server: Date.parse(time), local: Date.now() });

const stream = new api.Stream({
  session(session) {
    state.session = session;
    if (!session.signedIn) {
      state.fleet = state.page = state.history = undefined;
      state.connection = "connecting";
      state.pageError = state.signOutError = "";
    }
    redraw();
  },
  fleet(fleet) {
    hear(fleet.time);
    state.fleet = fleet;
    state.connection = "live";
    const only = fleet.single && fleet.clusters[0];
    if (only && !location.hash) location.replace(clusterLink(only.name));
    refresh();
  },
  cluster(summary) {
    if (!state.fleet) return;
    const old = state.fleet.clusters.find((s) => s.name === summary.name);
    const others = state.fleet.clusters.filter((s) => s !== old);
    state.fleet.clusters = [...others, summary].sort((a, b) => a.rank - b.rank || (a.name < b.name ? -1 : 1));
    if (summary.name === state.name) {
      loadPage();
      if (summary.writes.status !== old?.writes.status) loadHistory();
    }
    if (summary.name === state.name || !state.name) redraw();
  },
  time(tick) {
    hear(tick.time);
    if (state.pageError) loadPage();
    // A long range costs the server more, and changes less.
    const interval = state.minutes > 60 ? 60_000 : 0;
    if (!state.history || now() - Date.parse(state.history.to) >= interval) loadHistory();
  },
  interrupted() {
    if (state.connection === "live") state.connection = "connecting";
    redraw();
  },
  lost() {
    state.connection = "lost";
    redraw();
  },
});

const loadPage = api.coalesce(async () => {
  const { name } = state;
  if (!name || !state.session?.signedIn) return;
  const result = await api.getCluster(name).catch((/** @type {Error} */ error) => error);
  if (name !== state.name || !state.session.signedIn) return;
  if (api.isSignedOut(result)) return stream.open(true);
  state.pageError = result instanceof Error ? result.message : "";
  if (!(result instanceof Error)) state.page = result;
  else if (result instanceof api.HTTPError && result.status === 404) state.page = undefined;
  redraw();
}, 100);

const loadHistory = api.coalesce(async () => {
  const { name, minutes } = state;
  if (!name || !state.session?.signedIn) return;
  const history = await api.getHistory(name, minutes).catch(() => undefined);
  if (name !== state.name || minutes !== state.minutes || !state.session.signedIn) return;
  state.history = history ?? state.history;
  state.historyFailed = !history;
  redraw();
}, 500);

function refresh() {
  loadPage();
  loadHistory();
  redraw();
}

/** Follows the address: #/clusters/NAME opens a cluster, and anything else the fleet. */
function route() {
  const [, encoded = ""] = /^#\/clusters\/(.+)$/.exec(location.hash) ?? [];
  try {
    state.name = decodeURIComponent(encoded);
  } catch {
    state.name = encoded;
  }
  state.page = state.history = undefined;
  state.pageError = "";
  refresh();
}

const THEMES = ["system", "light", "dark"];

/** Browsers may deny access to storage; the theme then lasts until the page is closed. */
function storedTheme(/** @type {string | undefined} */ next) {
  try {
    if (next) localStorage.setItem("ferryman-theme", next);
    return localStorage.getItem("ferryman-theme") ?? "system";
  } catch {
    return next ?? "system";
  }
}

function topBar() {
  const { dataset } = document.documentElement;
  const theme = dataset.theme ?? "system";
  const nextTheme = () => {
    dataset.theme = storedTheme(THEMES[(THEMES.indexOf(theme) + 1) % THEMES.length]);
    redraw();
  };
  const signOut = () => api.signOut().catch((/** @type {Error} */ error) => {
    state.signOutError = error.message;
    redraw();
  }).then(() => stream.open());
  const { session, connection } = state;
  const label = { connecting: "Connecting", live: "Live", lost: "Disconnected" }[connection];
  return h("header", { class: "top" },
    h("a", { class: "brand", href: "#/", "aria-label": "Ferryman" }, h("img", { src: "logo.svg", alt: "" }), h("span", null, "Ferryman")),
    h("nav", { "aria-label": "Breadcrumb" },
      state.name && [h("a", { href: "#/" }, "Clusters"), h("span", { "aria-current": "page" }, state.name)]),
    session?.signedIn !== false && h("span", { id: "connection", class: connection, role: "status" }, label),
    session?.user && h("span", { class: "user" }, session.user),
    h("button", { id: "theme", onClick: nextTheme, title: `Theme: ${theme}`, "aria-label": `Theme: ${theme}` },
      icon("theme")),
    session?.signedIn && session.method === "token" && h("button", { id: "sign-out", onClick: signOut }, "Sign out"));
}

/** Returns the open cluster's summary, which the stream delivers sooner than the page. */
function openSummary() {
  const summary = state.fleet?.clusters.find((s) => s.name === state.name);
  return summary && (state.connection !== "live" || state.pageError) ? asStale(summary) : summary;
}

function view() {
  const { session, fleet, name } = state;
  if (session && !session.signedIn) return h(SignIn, { method: session.method, done: () => stream.open() });
  if (!fleet) return h("p", { class: "empty" }, "Waiting for the api-server…");
  if (!name) {
    /** @param {import("./fleet.js").Filter} filter */
    const setFilter = (filter) => {
      state.filter = filter;
      redraw();
    };
    const clusters = state.connection === "live" ? fleet.clusters : fleet.clusters.map(asStale);
    return h(FleetView, { clusters, problems: fleet.problems ?? [], now: now(), filter: state.filter, setFilter });
  }
  const summary = openSummary();
  if (!summary) {
    return h("div", { class: "empty" }, h("h1", null, "No such cluster"),
      h("p", null, `The api-server has no cluster named “${name}”. `, h("a", { href: "#/" }, "Show all clusters")));
  }
  /** @param {number} minutes */
  const setMinutes = (minutes) => {
    state.minutes = minutes;
    refresh();
  };
  return clusterView({ ...state, summary, now: now(), setMinutes });
}

function connectionBanner() {
  if (state.connection === "lost") {
    const since = state.fleet ? ` What you see is ${age(Date.now() - state.heard.local)} old.` : "";
    return banner("bad", h("strong", null, "The api-server is not responding."), since, " Reconnecting…");
  }
  return state.pageError && state.page &&
    banner("bad", h("strong", null, "This page cannot be refreshed: "), state.pageError);
}

const signOutBanner = () => state.signOutError &&
  banner("bad", h("strong", null, "You are still signed in: "), `${state.signOutError}. Try again.`);

function title() {
  const summary = openSummary();
  if (state.connection === "lost") return "Disconnected · Ferryman";
  // A hidden tab gets no updates, so its title must not state a health.
  if (!summary || state.connection !== "live") return `${state.name || "Clusters"} · Ferryman`;
  return `${summary.name}: ${HEALTH[summary.health].label} · Ferryman`;
}

const root = /** @type {HTMLElement} */ (document.getElementById("app"));
let drawing = 0;

function redraw() {
  drawing ||= requestAnimationFrame(draw);
}

function draw() {
  drawing = 0;
  const focused = document.activeElement;
  render([topBar(), h("main", { id: "main", tabIndex: -1 }, connectionBanner(), signOutBanner(), view())], root);
  document.title = title();
  // An element loses the focus when its row moves to another place in the table.
  if (focused instanceof HTMLElement && focused.isConnected && focused !== document.activeElement) {
    focused.focus({ preventScroll: true });
  }
}

/** Browsers allow only six connections to a server, so hidden tabs give up their stream. */
function followVisibility() {
  state.connection = "connecting";
  if (document.hidden) stream.close();
  else stream.open();
  draw();
}

let fleetScroll = 0;
addEventListener("hashchange", () => {
  const previous = state.name;
  if (!previous) fleetScroll = scrollY;
  route();
  draw();
  scrollTo(0, state.name ? 0 : fleetScroll);
  const row = !state.name && document.querySelector(`tr[data-cluster="${CSS.escape(previous)}"] a`);
  (row instanceof HTMLElement ? row : document.getElementById("main"))?.focus({ preventScroll: true });
});
document.addEventListener("visibilitychange", followVisibility);
document.documentElement.dataset.theme = storedTheme(undefined);
history.scrollRestoration = "manual";
setInterval(redraw, 1000); // for the ages
route();
followVisibility();
