// What the clusters run: a table for the page of a ref, and a note for each group of a rollout.

import { h, stateWord } from "./dom.js";
import { count } from "./format.js";
import { groupLink, image, section, table } from "./parts.js";
import { textOf } from "./sentences.js";
import { stateName, t } from "./words.js";

/**
 * @typedef {{state: string, cluster?: string, digest?: string, version?: string, ready?: number, total?: number,
 *   reason?: string, summary?: string, sentences?: {reason?: object}}} Workloads
 */

const worstFirst = ["failing", "unknown", "not-deployed", "starting", "healthy"];

/**
 * runningSection lists what each cluster runs of a repository, the worst first. It is null if no cluster reports.
 * @param {{group: string, images: Workloads[], reason?: string}[]} groups
 * @param {{group: string, want: string, digest: string}[]} sites
 * @param {string} digest is the image of the tag, for groups that no longer subscribe to it
 * @param {number} most is the number of rows
 */
export function runningSection(groups, sites, digest, most) {
  if (groups.length === 0) return null;
  const wanted = new Map(sites.map((x) => [x.group, x.want || x.digest]));
  const rows = groups.flatMap((g) => {
    /** @type {Workloads[]} */
    const list = g.reason ? [{ ...g, state: "unknown" }] : g.images;
    const tagDigest = wanted.get(g.group) || digest;
    return list.map((x) => ({ ...x, group: g.group, isOther: Boolean(x.digest) && x.digest !== tagDigest }));
  });
  if (rows.length === 0) return section(t("running.title"), h("p", { class: "quiet" }, t("running.none")));
  rows.sort((a, b) => worstFirst.indexOf(a.state) - worstFirst.indexOf(b.state) ||
    Number(b.isOther) - Number(a.isOther) || a.group.localeCompare(b.group));
  const heads = [t("running.cluster"), t("running.health"), t("running.image"), t("running.ready"), t("reason")];
  const cells = rows.slice(0, most).map((x) => [
    [groupLink(x.group), " ", x.cluster ?? ""],
    stateWord(x.state, stateName(x.state)),
    x.digest ? [image(x.digest, x.version), x.isOther ? h("div", { class: "quiet" }, t("running.other")) : null] : "–",
    x.total ? `${x.ready}/${x.total}` : "–",
    (x.sentences?.reason ? textOf(x, "reason") : x.reason) || "–", // the words of a cluster stay as they are
  ]);
  const more = rows.length > most ? h("p", { class: "quiet" }, "+ " + count(rows.length - most)) : null;
  return section(t("running.title"), table(heads, cells), more);
}

/**
 * groupNotes returns the reason of a group in a rollout and how the release runs there, without the same words twice.
 * @param {{undone?: object, ended?: string}} rollout
 * @param {{reason: string, running?: Workloads & {summary: string}}} g
 */
export function groupNotes(rollout, g) {
  const reason = g.reason && g.reason !== g.running?.summary ? h("span", { class: "why" }, textOf(g, "reason")) : null;
  if (!g.running || reason && g.reason.endsWith(g.running.summary)) return reason;
  const words = textOf(g.running, "summary");
  if (rollout.undone) return [reason, stateWord("waiting", t("running.undone", words))];
  return [reason, stateWord(g.running.state, t(rollout.ended ? "running.ended" : "running.now", words))];
}
