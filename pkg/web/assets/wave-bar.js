// The progress of a wave, as a bar and in words. Both count its groups by their phase.

import { h, s } from "./dom.js";
import { stateName, t } from "./words.js";

/** @typedef {Record<string, number>} Phases the number of groups in each phase */

// These phases fill the bar, from the left. Groups whose turn has not come leave it empty.
const filling = ["succeeded", "rolled-back", "failed", "offline", "skipped", "running", "rolling-back"];

/** @param {Phases} phases */
const totalOf = (phases) => Object.values(phases).reduce((sum, n) => sum + n, 0);

/**
 * goalOf returns the phase in which a group counts as done.
 * @param {Phases} phases
 */
const goalOf = (phases) => (phases["rolled-back"] || phases["rolling-back"] ? "rolled-back" : "succeeded");

/**
 * inBarOrder sorts groups like the parts of the bar.
 * @param {{phase: string}[]} groups
 */
export const inBarOrder = (groups) => [
  ...filling.flatMap((phase) => groups.filter((g) => g.phase === phase)),
  ...groups.filter((g) => !filling.includes(g.phase)),
];

/** @param {{phase: string}[]} groups */
export function phasesOf(groups) {
  /** @type {Phases} */
  const phases = {};
  for (const g of groups) phases[g.phase] = (phases[g.phase] ?? 0) + 1;
  return phases;
}

/**
 * waveWords says how many groups are done, and names the other parts of the bar.
 * @param {Phases} phases
 */
export function waveWords(phases) {
  const goal = goalOf(phases), total = totalOf(phases);
  if (total === 0) return t("rollout.groups.none");
  const done = t(goal === "succeeded" ? "rollout.groups" : "rollout.groups.back", phases[goal] ?? 0, total);
  const others = filling.filter((phase) => phase !== goal && phases[phase]);
  return [done, ...others.map((phase) => t("rollout.groups.phase", phases[phase], stateName(phase)))].join(" · ");
}

/**
 * waveBar returns the bar, or null if the wave has no group that the reader may see.
 * @param {string} name
 * @param {Phases} phases
 */
export function waveBar(name, phases) {
  const total = totalOf(phases);
  if (total === 0) return null;
  /** @param {number} groups */
  const share = (groups) => (100 * groups / total).toFixed(2) + "%";
  const parts = [];
  let before = 0;
  for (const phase of filling.filter((x) => phases[x])) {
    parts.push(s("rect", { class: "is-" + phase, x: share(before), width: share(phases[phase]), height: "100%" }));
    before += phases[phase];
  }
  return h("div", { class: "bar", role: "progressbar", "aria-label": name, "aria-valuemin": 0, "aria-valuemax": total,
    "aria-valuenow": phases[goalOf(phases)] ?? 0, "aria-valuetext": waveWords(phases) },
  s("svg", { width: "100%", height: 8, "aria-hidden": "true" }, parts));
}
