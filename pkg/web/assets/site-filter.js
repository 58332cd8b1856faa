// Selects, counts and sorts the rows of the table of sites. These functions have no side effects.

import { fullName } from "./format.js";
import { alarm, severity } from "./states.js";
import { stateName } from "./words.js";

/**
 * @typedef {object} Site
 * @property {string} site
 * @property {string} group
 * @property {string} state
 * @property {string} version
 * @property {string} [packageVersion] It is absent if the site runs the version of its package.
 * @property {string[]} labels Each label has the form key=value.
 * @property {boolean} [stale]
 * @property {number} lag
 * @property {number} bytesLeft
 * @property {string} [lastContact]
 */

/**
 * A Facet is a property by which sites can be filtered.
 * @typedef {"state" | "label" | "version"} Facet
 */

/**
 * A Filter contains the chosen values of each facet, the search text q, and the sort order.
 * @typedef {Record<Facet, string[]> & {q: string, sort: string}} Filter
 */

/** @type {Facet[]} */
export const facets = ["state", "label", "version"];

/** @type {(site: Site, facet: Facet) => string[]} */
const valuesOf = (site, facet) => (facet === "label" ? site.labels : [site[facet]]);

/**
 * areAlternatives reports whether a site can have only one of two values, such as two labels with the same key.
 * @type {(facet: Facet, a: string, b: string) => boolean}
 */
const areAlternatives = (facet, a, b) => facet !== "label" || a.split("=")[0] === b.split("=")[0];

/**
 * hasChosenValues reports whether a site has each chosen value, or an alternative to it that is also chosen.
 * @param {Site} site
 * @param {Facet} facet
 * @param {string[]} chosen
 */
function hasChosenValues(site, facet, chosen) {
  const matching = valuesOf(site, facet).filter((value) => chosen.includes(value));
  return chosen.every((wanted) => matching.some((value) => areAlternatives(facet, value, wanted)));
}

/**
 * matches reports whether a site contains all words of the search, and passes the filters of all facets.
 * @param {Site} site
 * @param {Filter} filter
 */
export function matches(site, filter) {
  const fields = [site.site, fullName(site.group), stateName(site.state), site.version, site.packageVersion, ...site.labels];
  const text = fields.join(" ").toLowerCase();
  const words = filter.q.toLowerCase().split(/\s+/);
  const hasAllWords = words.every((word) => text.includes(word));
  return hasAllWords && facets.every((facet) => hasChosenValues(site, facet, filter[facet]));
}

/**
 * choices returns the sorted values of a facet. Each value is paired with the number of sites that have it and pass
 * the other filters.
 * @param {Site[]} sites
 * @param {Filter} filter
 * @param {Facet} facet
 */
export function choices(sites, filter, facet) {
  const counts = new Map(filter[facet].map((value) => [value, 0]));
  for (const site of sites) {
    for (const value of valuesOf(site, facet)) {
      const passes = matches(site, { ...filter, [facet]: [...filter[facet], value] });
      counts.set(value, (counts.get(value) ?? 0) + Number(passes));
    }
  }

  const keyOf = { state: stateKey, label: naturalKey, version: versionKey }[facet];
  return [...counts].sort(([a], [b]) => compare(keyOf(a), keyOf(b)));
}

/** @type {(a: string | number, b: string | number) => number} */
const compare = (a, b) => Number(a > b) - Number(a < b);

/**
 * naturalKey returns a sort key that compares numbers by value, so that city-9 comes before city-10.
 * @param {string} text
 */
const naturalKey = (text) => text.replace(/\d+/g, (digits) => digits.padStart(16, "0"));

/**
 * versionKey returns a sort key that puts the oldest version first. The "~" sorts after "-", so that 0.6.0-dev comes
 * before 0.6.0.
 * @param {string} version
 */
const versionKey = (version) => naturalKey(version.replace(/^v/, "")) + "~";

/**
 * stateKey returns a sort key that puts the worst state first.
 * @param {string} state
 */
const stateKey = (state) => -(/** @type {Record<string, number>} */ (severity)[state] ?? severity.unknown);

/** @type {Record<string, (site: Site) => string | number>} */
const sortKeys = {
  site: (site) => naturalKey(site.site),
  group: (site) => naturalKey(site.group),
  state: (site) => stateKey(site.state),
  version: (site) => versionKey(site.version),
  lag: (site) => site.lag,
  bytes: (site) => (site.stale ? -1 : site.bytesLeft),
  contact: (site) => (site.stale ? Date.parse(site.lastContact ?? "") || 0 : Infinity),
};

/**
 * sorted returns the sites in an order such as "version", or "-version" for the reverse. By default, sites with
 * problems come first, and the other rows keep their places during a push.
 * @param {Site[]} sites
 * @param {string} order
 */
export function sorted(sites, order) {
  const column = order.replace(/^-/, "");
  const isReversed = column !== order;
  const isKnownColumn = Object.keys(sortKeys).includes(column);

  return sites
    .map((site) => ({ site, key: isKnownColumn ? sortKeys[column](site) : -alarm(site.state) }))
    .sort((a, b) => (isReversed ? compare(b.key, a.key) : compare(a.key, b.key)))
    .map(({ site }) => site);
}
