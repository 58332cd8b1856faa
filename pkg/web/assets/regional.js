// Rollouts as an agent below headquarters knows them: their images, and how far each group of its region is.

import { glyph, h } from "./dom.js";
import { groupLink, image, refLink } from "./parts.js";
import { t } from "./words.js";

/** @typedef {{id: string, refs: {ref: string, digest: string, version?: string}[], groups: Record<string, string>}} Regional */

/**
 * regionalOf returns the rollouts of a ref in the agent's region, or all of them.
 * @param {import("./live.js").Live} live
 * @param {string} [ref]
 */
export function regionalOf(live, ref) {
  /** @type {Regional[]} */
  const all = live.get("rollouts")?.get("!regional") ?? [];
  return all.filter((r) => !ref || r.refs.some((x) => x.ref === ref));
}

/**
 * isUnfinished reports whether a release has come to the region, but is not live in all its groups.
 * @param {Regional} r
 */
export function isUnfinished(r) {
  const states = Object.values(r.groups);
  return states.includes("waiting") || (states.includes("delivered") && states.includes("held"));
}

/** @param {Regional} r */
export function regionalCard(r) {
  const groups = Object.entries(r.groups);
  const delivered = groups.filter(([, state]) => state === "delivered").length;
  const replaced = groups.every(([, state]) => state === "superseded");
  const chips = groups.map(([path, state]) =>
    h("li", { class: "groupchip" }, glyph(state), groupLink(path), h("span", { class: "quiet" }, t("regional." + state))));
  return h("li", { class: "item" },
    h("div", { class: "item-head" },
      h("b", {}, t("rollout.title", r.id)),
      h("span", {}, replaced ? t("regional.superseded") : t("regional.groups", delivered, groups.length))),
    r.refs.map((x) => h("p", {}, refLink(x.ref), " → ", image(x.digest, x.version))),
    replaced ? null : h("ul", { class: "groupchips" }, chips));
}
