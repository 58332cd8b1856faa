// Displays the images that clusters run: a table for the page of a ref, and a note for each group of a rollout.

import { h, stateWord } from "./dom.js";
import { count } from "./format.js";
import { groupLink, image, section, table } from "./parts.js";
import { textOf } from "./sentences.js";
import { stateName, t } from "./words.js";

/**
 * Workloads describes the health of the workloads that run an image.
 * @typedef {object} Workloads
 * @property {string} state
 * @property {string} [cluster]
 * @property {string} [digest]
 * @property {string} [version]
 * @property {number} [ready]
 * @property {number} [total]
 * @property {string} [reason]
 * @property {string} [summary]
 * @property {{reason?: object}} [sentences]
 */

/**
 * A Row is a line of the table. isOtherImage is true if the cluster runs another image than the group's tag points to.
 * @typedef {Workloads & {group: string, isOtherImage: boolean}} Row
 */

const statesWorstFirst = ["failing", "unknown", "not-deployed", "starting", "healthy"];

/**
 * compareRows sorts the worst state first, then the rows with another image, and then by group.
 * @param {Row} a
 * @param {Row} b
 */
function compareRows(a, b) {
  return (
    statesWorstFirst.indexOf(a.state) - statesWorstFirst.indexOf(b.state) ||
    Number(b.isOtherImage) - Number(a.isOtherImage) ||
    a.group.localeCompare(b.group)
  );
}

/** @param {Row} row */
function cellsOf(row) {
  const otherImageNote = row.isOtherImage ? h("div", { class: "quiet" }, t("running.other")) : null;

  // A reason without a sentence ID comes from the cluster, and is not translated.
  const reason = row.sentences?.reason ? textOf(row, "reason") : row.reason;
  return [
    [groupLink(row.group), " ", row.cluster ?? ""],
    stateWord(row.state, stateName(row.state)),
    row.digest ? [image(row.digest, row.version), otherImageNote] : "–",
    row.total ? `${row.ready}/${row.total}` : "–",
    reason || "–",
  ];
}

/**
 * runningSection lists the images of a repository that each cluster runs. It returns null if no cluster reports.
 * @param {{group: string, images: Workloads[], reason?: string}[]} groups
 * @param {{group: string, want: string, digest: string}[]} sites
 * @param {string} digest The image of the tag, which is used for groups that no longer subscribe to the tag.
 * @param {number} maxRows
 */
export function runningSection(groups, sites, digest, maxRows) {
  if (groups.length === 0) {
    return null;
  }

  const digestByGroup = new Map(sites.map((site) => [site.group, site.want || site.digest]));
  const rows = groups.flatMap((report) => {
    /** @type {Workloads[]} */
    const images = report.reason ? [{ ...report, state: "unknown" }] : report.images;
    const tagDigest = digestByGroup.get(report.group) || digest;
    return images.map((workloads) => ({
      ...workloads,
      group: report.group,
      isOtherImage: Boolean(workloads.digest) && workloads.digest !== tagDigest,
    }));
  });
  if (rows.length === 0) {
    return section(t("running.title"), h("p", { class: "quiet" }, t("running.none")));
  }

  rows.sort(compareRows);
  const headings = [t("running.cluster"), t("running.health"), t("running.image"), t("running.ready"), t("reason")];
  const cells = rows.slice(0, maxRows).map(cellsOf);
  const omittedNote = rows.length > maxRows ? h("p", { class: "quiet" }, "+ " + count(rows.length - maxRows)) : null;
  return section(t("running.title"), table(headings, cells), omittedNote);
}

/**
 * groupNotes returns the reason of a group in a rollout, and the health of the release there. If the reason repeats
 * the summary of the health, only one of them is displayed.
 * @param {{undone?: object, ended?: string}} rollout
 * @param {{reason: string, running?: Workloads & {summary: string}}} group
 */
export function groupNotes(rollout, group) {
  const { running } = group;
  const hasOwnReason = group.reason && group.reason !== running?.summary;
  const reason = hasOwnReason ? h("span", { class: "why" }, textOf(group, "reason")) : null;
  if (!running) {
    return reason;
  }
  if (hasOwnReason && group.reason.endsWith(running.summary)) {
    return reason;
  }

  const summary = textOf(running, "summary");
  if (rollout.undone) {
    return [reason, stateWord("waiting", t("running.undone", summary))];
  }
  return [reason, stateWord(running.state, t(rollout.ended ? "running.ended" : "running.now", summary))];
}
