// The page displays all times in the browser's time zone. Agents write the times in their messages in UTC, or in the
// zone of a schedule, so the page converts them.

import { stamp } from "./format.js";

const minuteMs = 60000;

// This matches a time with an offset. If the time is an argument of a command, it also matches the flag before it.
const timeWithOffset = /(--[\w-]+[ =])?\b(\d{4}-\d\d-\d\d)[T ](\d\d:\d\d(?::\d\d)?)(?:\.\d+)?(Z|[+-]\d\d:\d\d)/g;

// This matches a time with the name of a zone. A dash before the time marks the end of a range, which is a rule of a
// schedule and not a point in time.
const timeWithZone = /(-)?\b(?:(\d{4}-\d\d-\d\d) )?(\d\d:\d\d)(:\d\d)? (UTC|[A-Z][A-Za-z]+(?:\/[A-Z][\w+-]+)+)/g;

/** zoneName returns the browser's zone, such as "UTC+08:00". */
export function zoneName() {
  const minutesAhead = -new Date().getTimezoneOffset();
  if (minutesAhead === 0) {
    return "UTC";
  }

  const sign = minutesAhead > 0 ? "+" : "-";
  const hoursAndMinutes = new Date(Math.abs(minutesAhead) * minuteMs).toISOString().slice(11, 16);
  return "UTC" + sign + hoursAndMinutes;
}

/**
 * offsetOf returns by how many ms a zone is ahead of UTC at an instant, or NaN if the browser does not support the zone.
 * @param {string} zone
 * @param {number} instant
 */
function offsetOf(zone, instant) {
  if (zone === "UTC") {
    return 0;
  }

  try {
    // The formatted text ends in an offset such as "GMT+08:00". The first midnight of 1970 at that offset is earlier
    // than the Unix epoch by exactly the offset.
    const formatted = new Intl.DateTimeFormat("en", { timeZone: zone, timeZoneName: "longOffset" }).format(instant);
    const offset = formatted.split("GMT")[1] || "Z";
    return -Date.parse("1970-01-01T00:00:00" + offset);
  } catch {
    return NaN;
  }
}

/**
 * convertTimesWithOffset converts the times that have an offset, except for the arguments of commands.
 * @param {string} text
 */
function convertTimesWithOffset(text) {
  return text.replace(timeWithOffset, (match, flag, date, time, offset) => {
    const instant = Date.parse(`${date}T${time}${offset}`);
    return flag || Number.isNaN(instant) ? match : stamp(instant);
  });
}

/**
 * convertTimesWithZone converts the times that have the name of a zone, except for ranges.
 * @param {string} text
 */
function convertTimesWithZone(text) {
  return text.replace(timeWithZone, (match, rangeDash, date, time, seconds, zone) => {
    const day = date ?? new Date().toISOString().slice(0, 10);
    const wallClock = Date.parse(`${day}T${time}${seconds ?? ":00"}Z`);

    // The offset is looked up twice, because it may change between the wall clock read as UTC and the real instant.
    const estimate = wallClock - offsetOf(zone, wallClock);
    const instant = wallClock - offsetOf(zone, estimate);
    if (rangeDash || Number.isNaN(instant)) {
      return match;
    }

    if (date) {
      return stamp(instant);
    }
    return new Date(instant).toTimeString().slice(0, seconds ? 8 : 5);
  });
}

/**
 * inLocalZone converts the times in a message to the browser's zone. A time without a date stays without a date, since
 * its day is not known.
 * @param {string} text
 */
export function inLocalZone(text) {
  return convertTimesWithZone(convertTimesWithOffset(text));
}
