// The page shows all times in the browser's zone. Agents write the times in their messages in UTC, or in the zone of a
// schedule, so the page converts those.

import { stamp } from "./format.js";

const minute = 60000; // ms

// A time with an offset, and the flag before it if it is part of a command.
const withOffset = /(--[\w-]+[ =])?\b(\d{4}-\d\d-\d\d)[T ](\d\d:\d\d(?::\d\d)?)(?:\.\d+)?(Z|[+-]\d\d:\d\d)/g;
// A time with the name of a zone. The dash marks the end of a range, which is a rule and not a moment.
const withZone = /(-)?\b(?:(\d{4}-\d\d-\d\d) )?(\d\d:\d\d)(:\d\d)? (UTC|[A-Z][A-Za-z]+(?:\/[A-Z][\w+-]+)+)/g;

// zoneName returns the browser's zone, such as "UTC+08:00".
export function zoneName() {
  const ahead = -new Date().getTimezoneOffset();
  if (ahead === 0) return "UTC";
  return "UTC" + (ahead > 0 ? "+" : "-") + new Date(Math.abs(ahead) * minute).toISOString().slice(11, 16);
}

/**
 * offsetOf returns by how many ms a zone is ahead of UTC at a moment, or NaN if the browser does not know the zone.
 * @param {string} zone
 * @param {number} at
 */
function offsetOf(zone, at) {
  if (zone === "UTC") return 0;
  try {
    const name = new Intl.DateTimeFormat("en", { timeZone: zone, timeZoneName: "longOffset" }).format(at);
    return -Date.parse("1970-01-01T00:00:00" + (name.split("GMT")[1] || "Z"));
  } catch {
    return NaN;
  }
}

/**
 * inLocalZone converts the times in a message. A time without a date gets none, since its day is not known.
 * @param {string} text
 */
export function inLocalZone(text) {
  return text.replace(withOffset, (all, flag, date, time, offset) => {
    const at = Date.parse(`${date}T${time}${offset}`);
    return flag || Number.isNaN(at) ? all : stamp(at);
  }).replace(withZone, (all, range, date, time, seconds, zone) => {
    const wall = Date.parse(`${date ?? new Date().toISOString().slice(0, 10)}T${time}${seconds ?? ":00"}Z`);
    const at = wall - offsetOf(zone, wall - offsetOf(zone, wall)); // the offset may change between the two moments
    if (range || Number.isNaN(at)) return all;
    return date ? stamp(at) : new Date(at).toTimeString().slice(0, seconds ? 8 : 5);
  });
}
