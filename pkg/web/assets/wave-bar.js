// Displays the progress of a rollout's wave, as a bar and as text. Both count the wave's groups by their phase.

import { h, s } from "./dom.js";
import { stateName, t } from "./words.js";

/** @typedef {Record<string, number>} Phases The number of groups in each phase. */

// These phases fill the bar, from the left. Groups whose turn has not come leave the rest of the bar empty.
const barPhases = ["succeeded", "rolled-back", "failed", "offline", "skipped", "running", "rolling-back"];

/** @param {Phases} phases */
const totalOf = (phases) => Object.values(phases).reduce((sum, groupCount) => sum + groupCount, 0);

/**
 * goalOf returns the phase in which a group counts as done.
 * @param {Phases} phases
 */
const goalOf = (phases) => (phases["rolled-back"] || phases["rolling-back"] ? "rolled-back" : "succeeded");

/**
 * inBarOrder returns the groups in the order of the bar's segments.
 * @param {{phase: string}[]} groups
 */
export const inBarOrder = (groups) => [
  ...barPhases.flatMap((phase) => groups.filter((group) => group.phase === phase)),
  ...groups.filter((group) => !barPhases.includes(group.phase)),
];

/**
 * phasesOf counts groups by their phase.
 * @param {{phase: string}[]} groups
 */
export function phasesOf(groups) {
  /** @type {Phases} */
  const phases = {};
  for (const { phase } of groups) {
    phases[phase] = (phases[phase] ?? 0) + 1;
  }
  return phases;
}

/**
 * waveWords returns a text with the number of groups that are done, followed by the other segments of the bar.
 * @param {Phases} phases
 */
export function waveWords(phases) {
  const total = totalOf(phases);
  if (total === 0) {
    return t("rollout.groups.none");
  }

  const goal = goalOf(phases);
  const done = t(goal === "succeeded" ? "rollout.groups" : "rollout.groups.back", phases[goal] ?? 0, total);
  const others = barPhases
    .filter((phase) => phase !== goal && phases[phase])
    .map((phase) => t("rollout.groups.phase", phases[phase], stateName(phase)));
  return [done, ...others].join(" · ");
}

/**
 * waveBar returns the bar, or null if the wave has no group that the user may see.
 * @param {string} name
 * @param {Phases} phases
 */
export function waveBar(name, phases) {
  const total = totalOf(phases);
  if (total === 0) {
    return null;
  }

  /** @param {number} groupCount */
  const percent = (groupCount) => ((100 * groupCount) / total).toFixed(2) + "%";
  const segments = [];
  let groupsBefore = 0;
  for (const phase of barPhases.filter((candidate) => phases[candidate])) {
    const width = percent(phases[phase]);
    segments.push(s("rect", { class: "is-" + phase, x: percent(groupsBefore), width, height: "100%" }));
    groupsBefore += phases[phase];
  }

  const attributes = {
    class: "bar",
    role: "progressbar",
    "aria-label": name,
    "aria-valuemin": 0,
    "aria-valuemax": total,
    "aria-valuenow": phases[goalOf(phases)] ?? 0,
    "aria-valuetext": waveWords(phases),
  };
  return h("div", attributes, s("svg", { width: "100%", height: 8, "aria-hidden": "true" }, segments));
}
