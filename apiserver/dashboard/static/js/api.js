// The connection to the api-server. URLs are relative, so that a proxy may add a prefix.

/** @import { Fleet, Session, Summary, Tick } from "./types.js" */

const READ_API = "../api/v1/";
const REQUEST_TIMEOUT = 10_000;
/** The server sends its time every five seconds. */
const SILENCE_LIMIT = 12_000;
const RETRY_DELAY = 2000;
const SILENT = "the api-server is not responding";

export class HTTPError extends Error {
  /** @param {number} status @param {string} message */
  constructor(status, message) {
    super(message);
    this.status = status;
  }
}

/**
 * Returns the JSON of the response, if it has any. Browsers word their network errors differently,
 * and none helps an operator.
 * @param {string} url @param {RequestInit} [init]
 */
async function request(url, init) {
  try {
    const response = await fetch(url, { ...init, redirect: "manual", signal: AbortSignal.timeout(REQUEST_TIMEOUT) });
    if (response.ok) return response.status === 204 ? undefined : await response.json();
    // The api-server never redirects these requests, but a proxy does to its sign-in page.
    if (response.type === "opaqueredirect") throw new HTTPError(401, "the session has ended");
    const plain = response.headers.get("Content-Type")?.startsWith("text/plain");
    throw new HTTPError(response.status, plain ? (await response.text()).trim() : `${SILENT} (HTTP ${response.status})`);
  } catch (error) {
    throw error instanceof HTTPError ? error : new Error(SILENT);
  }
}

/** @param {unknown} error */
export const isSignedOut = (error) => error instanceof HTTPError && (error.status === 401 || error.status === 403);

/** Only a proxy refuses this request. @returns {Promise<Session>} */
export const getSession = () => request(`${READ_API}session`).catch((/** @type {Error} */ error) => {
  if (isSignedOut(error)) return { signedIn: false, method: "proxy" };
  throw error;
});

/** @param {string} token */
export const signIn = (token) => request(`${READ_API}session`, {
  method: "POST", headers: { "Content-Type": "application/json" }, body: JSON.stringify({ token }),
});

export const signOut = () => request(`${READ_API}session`, { method: "DELETE" });

/** @param {string} name @returns {Promise<import("./types.js").ClusterPage>} */
export const getCluster = (name) => request(`api/clusters/${encodeURIComponent(name)}`);

/** @param {string} name @param {number} minutes @returns {Promise<import("./types.js").History>} */
export const getHistory = (name, minutes) =>
  request(`${READ_API}clusters/${encodeURIComponent(name)}/history?range=${minutes}m`);

/**
 * @typedef {object} Listener
 * @property {(session: Session) => void} session
 * @property {(fleet: Fleet) => void} fleet
 * @property {(summary: Summary) => void} cluster
 * @property {(tick: Tick) => void} time
 * @property {() => void} interrupted is followed by a signed-out session, or by lost
 * @property {() => void} lost
 */

/** Stream follows the fleet, and reconnects when the connection fails or falls silent. */
export class Stream {
  /** @type {EventSource | undefined} */
  #source;
  #timer = 0;
  #attempt = 0;
  #listener;

  /** @param {Listener} listener */
  constructor(listener) {
    this.#listener = listener;
  }

  /**
   * Connects again. EventSource hides the status code, so the session is checked first.
   * @param {boolean} [interrupted] the stream has just ended, as it does at the end of a session
   */
  async open(interrupted) {
    this.close();
    const attempt = this.#attempt;
    if (interrupted) this.#listener.interrupted();
    const session = await getSession().catch(() => undefined);
    if (attempt !== this.#attempt) return;
    if (!session || (interrupted && session.signedIn)) return this.#fail();
    this.#listener.session(session);
    if (!session.signedIn) return;
    this.#source = new EventSource(`${READ_API}stream`);
    this.#source.onerror = () => this.open(true);
    for (const name of /** @type {const} */ (["fleet", "cluster", "time"])) {
      this.#source.addEventListener(name, (event) => {
        this.#expectMessage();
        this.#listener[name](JSON.parse(event.data));
      });
    }
    this.#expectMessage();
  }

  close() {
    this.#attempt++;
    clearTimeout(this.#timer);
    this.#source?.close();
  }

  #expectMessage() {
    clearTimeout(this.#timer);
    this.#timer = setTimeout(() => this.#fail(), SILENCE_LIMIT);
  }

  #fail() {
    this.close();
    this.#listener.lost();
    this.#timer = setTimeout(() => this.open(), RETRY_DELAY);
  }
}

/**
 * Returns a function that runs task, at most once at a time and with a pause after each run. A call
 * during a run causes one more run.
 * @param {() => Promise<void>} task @param {number} pause
 */
export function coalesce(task, pause) {
  let running = false;
  let wanted = false;
  return async () => {
    wanted = true;
    if (running) return;
    running = true;
    try {
      while (wanted) {
        wanted = false;
        await task();
        await new Promise((resolve) => setTimeout(resolve, pause));
      }
    } finally {
      running = false;
    }
  };
}
