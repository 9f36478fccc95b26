// Formats that match those of the command line. All times are in UTC.

/** Returns a duration coarsely: 4s, 12m, 3h20m, 5d. @param {number} ms */
export function age(ms) {
  const seconds = Math.max(0, Math.floor(ms / 1000));
  const minutes = Math.floor(seconds / 60);
  const hours = Math.floor(minutes / 60);
  if (minutes === 0) return `${seconds}s`;
  if (hours === 0) return `${minutes}m`;
  if (hours < 48) return `${hours}h${String(minutes % 60).padStart(2, "0")}m`;
  return `${Math.floor(hours / 24)}d`;
}

/** @param {string} time @param {number} now */
export const ago = (time, now) => `${age(now - Date.parse(time))} ago`;

/** Returns a duration precisely if it is short. @param {number} ms */
export function duration(ms) {
  if (ms < 999.5) return `${Math.max(0, Math.round(ms))}ms`;
  if (ms < 60_000) return `${(ms / 1000).toFixed(1)}s`;
  const seconds = Math.floor(ms / 1000) % 60;
  return ms < 3_600_000 && seconds > 0 ? `${age(ms)}${String(seconds).padStart(2, "0")}s` : age(ms);
}

/** @param {number} n */
export function bytes(n) {
  let unit = "B";
  for (const larger of ["KiB", "MiB", "GiB", "TiB", "PiB"]) {
    if (n < 1023.95) break;
    n /= 1024;
    unit = larger;
  }
  return `${Number(n.toFixed(1))} ${unit}`;
}

/** Returns "2026-05-04 03:02:01". @param {string | number} time */
export const dateTime = (time) => new Date(time).toISOString().slice(0, 19).replace("T", " ");

/** @param {string | number} time */
export const timestamp = (time) => `${dateTime(time)} UTC`;

/** @param {number} n @param {string} noun */
export const count = (n, noun) => `${n} ${noun}${n === 1 ? "" : "s"}`;

/** @param {string} text */
export const capitalize = (text) => text.charAt(0).toUpperCase() + text.slice(1);
