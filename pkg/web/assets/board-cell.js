// A cell of the board, and the list of its sites.

import { countSites } from "./board.js";
import { glyph, h, stateWord } from "./dom.js";
import { ago, count } from "./format.js";
import { groupLink, link, table, whyLink } from "./parts.js";
import { said } from "./sentences.js";
import { stateName, t } from "./words.js";

/**
 * @typedef {import("./board.js").Application} Application
 * @typedef {import("./board.js").Cell} Cell
 * @typedef {import("./board.js").Column} Column
 * @typedef {import("./board.js").Entry} Entry
 * @typedef {import("./board.js").Group} Group
 */

/**
 * markNote returns the state whose shape and colour stand for a mark of a cell, and its text.
 * @param {string} mark
 * @param {Cell} cell
 * @returns {[string, string]}
 */
function markNote(mark, cell) {
  switch (mark) {
    case "behind": {
      const hasFailed = cell.entries.some((entry) => entry.state === "failed");
      return [hasFailed ? "failed" : "behind", t("board.behind", count(countSites(cell, (entry) => entry.behind)))];
    }
    case "clusters": {
      const isFailing = cell.clusters?.some((cluster) => cluster.state === "failing");
      return isFailing ? ["failing", t("board.failing")] : ["drifted", t("board.clusters")];
    }
    case "unknown": {
      const silent = countSites(cell, (entry) => entry.state === "unknown");
      return ["unknown", silent > 0 ? t("board.unknown", count(silent)) : t("board.unknown.clusters")];
    }
    case "rollout": {
      const entry = /** @type {Entry} */ (cell.entries.find((other) => other.phase));
      return [entry.phase ?? "", rolloutText(entry)];
    }
    default:
      return ["conflict", t("board.mixed")];
  }
}

/**
 * rolloutText says what the rollout of an entry does.
 * @param {Entry} entry
 */
function rolloutText({ phase, next }) {
  if (!phase) {
    return t("board.elsewhere", next);
  }
  if (!next) {
    return stateName(phase);
  }
  return phase === "running" ? t("board.next", next) : t("board.phase", next, stateName(phase));
}

/**
 * cellContent returns the versions of a cell, and a line for each of its marks.
 * @param {Cell} cell
 */
export function cellContent(cell) {
  const isAllSilent = cell.entries.every((entry) => entry.state === "unknown");
  const versions = cell.versions.join(" · ") || (isAllSilent ? "?" : "–");
  const notes = cell.marks.map((mark) => markNote(mark, cell)).map(([state, text]) => stateWord(state, text));
  return [h("span", { class: "version" }, versions), notes];
}

/**
 * versionText returns the version that the sites of an entry serve.
 * @param {Entry} entry
 */
function versionText(entry) {
  const version = entry.modified ? t("board.modified", entry.version) : entry.version;
  if (entry.state === "unknown") {
    return version ? t("board.lastseen", version) : "?";
  }
  return version || "–";
}

/**
 * stateContent describes the state of a site, with links to its rollout and to the reason.
 * @param {Application} app
 * @param {Entry} entry
 * @param {string} site
 */
function stateContent(app, entry, site) {
  const notes = [stateWord(entry.state, stateName(entry.state))];
  if (entry.want !== entry.version) {
    notes.push(h("span", {}, entry.want ? t("board.want", entry.want) : t("board.want.none")));
  }
  if (entry.rollout) {
    notes.push(link("/rollout/" + entry.rollout, rolloutText(entry)));
  }

  // A product has several refs, and the page of the site lists those that are pending.
  const tag = app.tag || entry.want;
  if (entry.state !== "delivered" && app.repository && tag) {
    notes.push(whyLink(site, app.repository + ":" + tag));
  }
  return h("span", { class: "board-notes" }, notes);
}

/**
 * clustersContent says what the clusters of a group run in place of the right version, and how old that answer is.
 * @param {Cell} cell
 * @param {Group} group
 * @param {number} now
 */
function clustersContent(cell, group, now) {
  if (!group.hasClusters) {
    return "–";
  }
  if (group.error) {
    return h("span", { class: "board-notes" }, stateWord("unknown", stateName("unknown")), said(group.error));
  }

  const asking = () => h("span", { class: "quiet" }, t("board.asking"));
  if (!group.clustersAsOf) {
    return asking();
  }

  const findings = (cell.clusters ?? [])
    .filter((cluster) => cluster.group === group.group)
    .map(({ cluster, version, state }) => {
      if (!cluster) {
        return asking();
      }
      const shape = glyph(state === "healthy" ? "drifted" : state);
      return h("span", { class: "state" }, shape, t("board.runs", cluster, version || "?", stateName(state)));
    });

  const age = h("span", { class: "quiet" }, ago(group.clustersAsOf, now));
  return h("span", { class: "board-notes" }, findings.length > 0 ? findings : t("board.clusters.fine"), age);
}

/**
 * siteTable lists the sites of a cell. Those that need attention come first.
 * @param {Application} app
 * @param {Cell} cell
 * @param {Column} column
 * @param {number} now
 */
export function siteTable(app, cell, column, now) {
  const entryOf = new Map(cell.entries.flatMap((entry) => entry.sites.map((site) => [site, entry])));
  const hasFinding = new Set((cell.clusters ?? []).map((cluster) => cluster.group));

  const rows = [];
  for (const group of column.groups) {
    for (const site of group.sites) {
      const entry = entryOf.get(site);
      if (!entry) {
        continue;
      }

      const needsAttention = entry.behind || entry.state === "unknown" || hasFinding.has(group.group);
      const values = [
        groupLink(group.group),
        link("/site/" + site, site),
        h("b", { class: "version" }, versionText(entry)),
        stateContent(app, entry, site),
        clustersContent(cell, group, now),
      ];
      rows.push({ rank: needsAttention ? 0 : 1, values });
    }
  }

  rows.sort((a, b) => a.rank - b.rank);
  const headings = [t("group"), t("site"), t("board.version"), t("site.state"), t("board.clusters.title")];
  return table(headings, rows.map((row) => row.values));
}
