// Displays rollouts at an agent below headquarters. Such an agent has only the images of a rollout, and the state of
// each group in its region.

import { glyph, h } from "./dom.js";
import { groupLink, image, refLink } from "./parts.js";
import { t } from "./words.js";

/**
 * @typedef {object} RegionalRollout
 * @property {string} id
 * @property {{ref: string, digest: string, version?: string}[]} refs
 * @property {Record<string, string>} groups The state of each group, by its path.
 */

/**
 * regionalOf returns the rollouts in the agent's region. If a ref is given, it returns only the rollouts of that ref.
 * @param {import("./live.js").Live} live
 * @param {string} [ref]
 */
export function regionalOf(live, ref) {
  /** @type {RegionalRollout[]} */
  const all = live.get("rollouts")?.get("!regional") ?? [];
  return all.filter((rollout) => !ref || rollout.refs.some((entry) => entry.ref === ref));
}

/**
 * isUnfinished reports whether a release has come to the region, but is not live in all its groups.
 * @param {RegionalRollout} rollout
 */
export function isUnfinished(rollout) {
  const states = Object.values(rollout.groups);
  const isPartlyLive = states.includes("delivered") && states.includes("held");
  return states.includes("waiting") || isPartlyLive;
}

/**
 * regionalCard returns a list item with the images of a rollout and the state of each group.
 * @param {RegionalRollout} rollout
 */
export function regionalCard(rollout) {
  const groups = Object.entries(rollout.groups);
  const deliveredCount = groups.filter(([, state]) => state === "delivered").length;
  const isSuperseded = groups.every(([, state]) => state === "superseded");

  const [first, ...others] = rollout.refs;
  const name = [first.ref, first.version && "→ " + first.version, others.length > 0 && "+" + others.length];
  const title = h("span", {}, h("b", {}, name.filter(Boolean).join(" ")), " ", h("code", { class: "quiet" }, rollout.id));
  const progress = isSuperseded ? t("regional.superseded") : t("regional.groups", deliveredCount, groups.length);
  const header = h("div", { class: "item-head" }, title, h("span", {}, progress));

  const images = rollout.refs.map(({ ref, digest, version }) => h("p", {}, refLink(ref), " → ", image(digest, version)));
  const chips = groups.map(([path, state]) => {
    const stateLabel = h("span", { class: "quiet" }, t("regional." + state));
    return h("li", { class: "groupchip" }, glyph(state), groupLink(path), stateLabel);
  });
  const groupList = isSuperseded ? null : h("ul", { class: "groupchips" }, chips);
  return h("li", { class: "item" }, header, images, groupList);
}
