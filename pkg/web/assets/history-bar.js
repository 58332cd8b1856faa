// Draws the episodes of one group as a bar. The worse a problem is, the higher is its part of the bar.

import { h, s } from "./dom.js";
import { language, t } from "./words.js";

/**
 * @typedef {object} Episode
 * @property {string} cause
 * @property {Record<string, string>} args
 * @property {string} severity
 * @property {{group: string, site?: string, ref?: string, rollout?: string}} subject
 * @property {string} [state]
 * @property {string} summary
 * @property {string[]} [affected]
 * @property {string} start
 * @property {string} [end]
 * @property {number} count
 * @property {number} seconds
 */
/** @typedef {{from: number, to: number}} Period in ms */
/** @typedef {Period & {kind: string, title?: string}} Stretch */

const width = 1000, height = 18;
const leastWidth = 4; // so that a short problem can be seen
const hour = 3600000;

/** @type {Record<string, {word: string, size: number}>} in the order in which they are drawn */
const kinds = {
  well: { word: "history.well", size: 4 },
  unknown: { word: "history.unknown", size: height },
  decision: { word: "needs.decision", size: 7 },
  warning: { word: "needs.warning", size: 12 },
  affected: { word: "history.affected", size: 12 },
  flapping: { word: "history.flapping", size: height },
  error: { word: "needs.error", size: height },
};

/**
 * kindOf returns how an episode looks in the bar of a group.
 * @param {Episode} e
 * @param {string} group
 */
export function kindOf(e, group) {
  if (e.cause === "not-recorded") return "unknown";
  if (e.severity !== "error" && e.severity !== "advice") return e.severity; // advice is an outage that was allowed
  if (e.subject.group !== group) return "affected";
  return e.count > 2 ? "flapping" : "error";
}

/**
 * @param {Period} period
 * @param {Stretch[]} stretches
 */
export function bar(period, stretches) {
  const x = (/** @type {number} */ at) => Math.round(Math.min(1, Math.max(0, (at - period.from) / (period.to - period.from))) * width);
  const rect = (/** @type {Stretch} */ { from, to, kind, title }) => {
    const size = kinds[kind].size, length = Math.max(leastWidth, x(to) - x(from));
    return s("rect", { class: "was-" + kind, x: Math.min(x(from), width - length), width: length, y: (height - size) / 2, height: size },
      title ? s("title", {}, title) : null);
  };
  const all = [{ ...period, kind: "well" }, ...stretches];
  return s("svg", { class: "history-bar", viewBox: `0 0 ${width} ${height}`, preserveAspectRatio: "none", "aria-hidden": "true" },
    Object.keys(kinds).map((kind) => all.filter((one) => one.kind === kind).map(rect)));
}

export const legend = () => h("p", { class: "history-legend quiet" },
  Object.entries(kinds).map(([kind, { word }]) => h("span", {}, bar({ from: 0, to: 1 }, [{ from: 0, to: 1, kind }]), t(word))));

/**
 * axis marks every fourth hour of a day, or each midnight of a longer period.
 * @param {Period} period
 */
export function axis({ from, to }) {
  const byDay = to - from > 24 * hour, marks = [], at = new Date(from);
  for (at.setHours(0, 0, 0, 0); at.getTime() < to; at.setHours(at.getHours() + (byDay ? 24 : 4))) {
    const percent = (100 * (at.getTime() - from)) / (to - from), x = percent.toFixed(1) + "%";
    if (percent < 4 || percent > 96) continue; // its text would not fit
    const text = byDay ? at.toLocaleDateString(language(), { weekday: "short" }) : at.toTimeString().slice(0, 5);
    marks.push(s("text", { x, y: 12 }, text), s("line", { x1: x, x2: x, y1: 16, y2: 22 }));
  }
  return s("svg", { class: "history-axis", "aria-hidden": "true" }, marks);
}
