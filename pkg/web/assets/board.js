// Reads the feed "versions", and selects the rows and columns of the board. These functions have no side effects.

import { fullName } from "./format.js";

/**
 * These types are those of the package internal/board.
 * @typedef {{group: string, sites: string[], hasClusters?: boolean, clustersAsOf?: string, error?: string}} Group
 * @typedef {{group: string, groups: Group[]}} Column
 * @typedef {{group: string, cluster: string, version: string, state: string}} Cluster
 * @typedef {object} Entry
 * @property {string} version
 * @property {boolean} [modified]
 * @property {string} want
 * @property {string} state
 * @property {boolean} [behind]
 * @property {string} [rollout]
 * @property {string} [next]
 * @property {string} [phase]
 * @property {string[]} sites
 * @typedef {object} Cell
 * @property {string} group
 * @property {string[]} versions
 * @property {string[]} marks
 * @property {boolean} differs
 * @property {Entry[]} entries
 * @property {Cluster[]} [clusters]
 * @typedef {{name: string, repository?: string, tag?: string, cells: Cell[]}} Application
 * @typedef {{columns: Column[], applications: Application[]}} Board
 */

/**
 * boardOf returns the board in the parts of the feed.
 * @param {Map<string, any> | undefined} parts
 * @returns {Board}
 */
export function boardOf(parts) {
  /** @param {string} prefix */
  const withPrefix = (prefix) => [...(parts ?? [])].filter(([key]) => key.startsWith(prefix)).map(([, part]) => part);
  /** @type {(a: string, b: string) => number} */
  const compare = (a, b) => a.localeCompare(b, "en", { numeric: true });

  return {
    columns: withPrefix("c/").sort((a, b) => compare(a.group, b.group)),
    applications: withPrefix("a/").sort((a, b) => compare(a.name, b.name)),
  };
}

/**
 * filtered returns the rows and the columns that have a cell which passes the filter.
 * @param {Board} board
 * @param {string} search All its words must be in the name of the application, in a version, or in a name in the column.
 * @param {boolean} onlyDifferent
 * @returns {Board}
 */
export function filtered(board, search, onlyDifferent) {
  const words = search.toLowerCase().split(/\s+/).filter(Boolean);
  if (words.length === 0 && !onlyDifferent) {
    return board;
  }

  const namesIn = new Map(board.columns.map((column) => [column.group, namesOf(column)]));
  const foundColumns = new Set();
  const applications = board.applications.filter((app) => {
    const cells = app.cells.filter((cell) => {
      const versions = cell.entries.map((entry) => entry.version);
      const text = [app.name, ...versions, namesIn.get(cell.group)].join(" ").toLowerCase();
      return (cell.differs || !onlyDifferent) && words.every((word) => text.includes(word));
    });
    cells.forEach((cell) => foundColumns.add(cell.group));
    return cells.length > 0;
  });
  return { applications, columns: board.columns.filter((column) => foundColumns.has(column.group)) };
}

/**
 * namesOf returns the names of the groups and the sites in a column.
 * @param {Column} column
 */
const namesOf = (column) => column.groups.flatMap((group) => [fullName(group.group), ...group.sites]).join(" ");

/**
 * countSites returns the number of sites in the entries of a cell that pass a test.
 * @param {Cell} cell
 * @param {(entry: Entry) => unknown} isCounted
 */
export const countSites = (cell, isCounted) => cell.entries.filter(isCounted).reduce((sum, entry) => sum + entry.sites.length, 0);

/**
 * clustersOf summarizes how current the answers about the clusters are. oldest is the time of the oldest answer.
 * @param {Column[]} columns
 */
export function clustersOf(columns) {
  const groups = columns.flatMap((column) => column.groups).filter((group) => group.hasClusters);
  const times = groups.map((group) => group.clustersAsOf).filter((time) => time !== undefined);
  const silent = groups.filter((group) => group.error).length;
  return {
    oldest: times.sort((a, b) => Date.parse(a) - Date.parse(b))[0],
    silent,
    asking: groups.length - times.length - silent,
  };
}
