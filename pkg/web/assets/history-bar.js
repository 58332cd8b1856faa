// Draws the history of one group as a bar. The worse a problem is, the taller its segment of the bar is.

import { h, s } from "./dom.js";
import { language, t } from "./words.js";

/**
 * An Episode is a time during which a problem existed, once or repeatedly.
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
/** @typedef {{from: number, to: number}} Period Both times are in ms. */
/** @typedef {Period & {kind: string, title?: string}} Segment */

const barWidth = 1000;
const barHeight = 18;
const minSegmentWidth = 4; // This keeps a short problem visible.
const hourMs = 3600000;

/**
 * kinds contains the label and height of each kind of segment, in the order in which the kinds are drawn.
 * @type {Record<string, {labelKey: string, height: number}>}
 */
const kinds = {
  well: { labelKey: "history.well", height: 4 },
  unknown: { labelKey: "history.unknown", height: barHeight },
  decision: { labelKey: "needs.decision", height: 7 },
  warning: { labelKey: "needs.warning", height: 12 },
  affected: { labelKey: "history.affected", height: 12 },
  flapping: { labelKey: "history.flapping", height: barHeight },
  error: { labelKey: "needs.error", height: barHeight },
};

/**
 * kindOf returns the kind of segment that represents an episode in the bar of a group.
 * @param {Episode} episode
 * @param {string} group
 */
export function kindOf(episode, group) {
  if (episode.cause === "not-recorded") {
    return "unknown";
  }

  // An episode with the severity "advice" is an outage that was allowed, so it is drawn like an error.
  if (episode.severity !== "error" && episode.severity !== "advice") {
    return episode.severity;
  }
  if (episode.subject.group !== group) {
    return "affected";
  }
  return episode.count > 2 ? "flapping" : "error";
}

/**
 * bar draws segments on top of a thin line, which stands for the time without problems.
 * @param {Period} period
 * @param {Segment[]} segments
 */
export function bar(period, segments) {
  /** @param {number} time */
  const xOf = (time) => {
    const fraction = (time - period.from) / (period.to - period.from);
    return Math.round(Math.min(1, Math.max(0, fraction)) * barWidth);
  };

  /** @param {Segment} segment */
  const rectOf = ({ from, to, kind, title }) => {
    const { height } = kinds[kind];
    const width = Math.max(minSegmentWidth, xOf(to) - xOf(from));
    const x = Math.min(xOf(from), barWidth - width);
    const y = (barHeight - height) / 2;
    return s("rect", { class: "was-" + kind, x, width, y, height }, title ? s("title", {}, title) : null);
  };

  const all = [{ ...period, kind: "well" }, ...segments];
  const rects = Object.keys(kinds).map((kind) => all.filter((segment) => segment.kind === kind).map(rectOf));
  const viewBox = `0 0 ${barWidth} ${barHeight}`;
  return s("svg", { class: "history-bar", viewBox, preserveAspectRatio: "none", "aria-hidden": "true" }, rects);
}

/** legend displays a sample and the label of each kind of segment. */
export function legend() {
  const period = { from: 0, to: 1 };
  const entries = Object.entries(kinds).map(([kind, { labelKey }]) => {
    const sample = bar(period, [{ ...period, kind }]);
    return h("span", {}, sample, t(labelKey));
  });
  return h("p", { class: "history-legend quiet" }, entries);
}

/**
 * axis marks every fourth hour of a day, or each midnight of a longer period.
 * @param {Period} period
 */
export function axis({ from, to }) {
  const marksDays = to - from > 24 * hourMs;
  const stepHours = marksDays ? 24 : 4;
  const time = new Date(from);
  time.setHours(0, 0, 0, 0);

  const marks = [];
  for (; time.getTime() < to; time.setHours(time.getHours() + stepHours)) {
    const percent = (100 * (time.getTime() - from)) / (to - from);
    if (percent < 4 || percent > 96) {
      continue; // The label would not fit so close to the edge.
    }

    const x = percent.toFixed(1) + "%";
    const label = marksDays ? time.toLocaleDateString(language(), { weekday: "short" }) : time.toTimeString().slice(0, 5);
    marks.push(s("text", { x, y: 12 }, label), s("line", { x1: x, x2: x, y1: 16, y2: 22 }));
  }
  return s("svg", { class: "history-axis", "aria-hidden": "true" }, marks);
}
