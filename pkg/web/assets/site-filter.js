// Selects, counts and sorts the rows of the table of sites. It has no side effects.

import { fullName } from "./format.js";
import { alarm, severity } from "./states.js";
import { stateName } from "./words.js";

/**
 * @typedef {{site: string, group: string, state: string, version: string, labels: string[], stale?: boolean,
 *   lag: number, bytesLeft: number, lastContact?: string}} Site
 * @typedef {"state" | "label" | "version"} Facet
 * @typedef {Record<Facet, string[]> & {q: string, sort: string}} Filter
 */

/** @type {Facet[]} */
export const facets = ["state", "label", "version"];

/** @type {(m: Site, facet: Facet) => string[]} */
const valuesOf = (m, facet) => (facet === "label" ? m.labels : [m[facet]]);

/**
 * areAlternatives reports whether a site can have only one of two values, such as two labels with the same key.
 * @type {(facet: Facet, a: string, b: string) => boolean}
 */
const areAlternatives = (facet, a, b) => facet !== "label" || a.split("=")[0] === b.split("=")[0];

/**
 * hasChosen reports whether a site has each chosen value, or a chosen alternative to it.
 * @param {Site} m
 * @param {Facet} facet
 * @param {string[]} chosen
 */
function hasChosen(m, facet, chosen) {
  const own = valuesOf(m, facet).filter((value) => chosen.includes(value));
  return chosen.every((wanted) => own.some((value) => areAlternatives(facet, value, wanted)));
}

/**
 * matches reports whether a site has all words of the search, and passes all filters.
 * @param {Site} m
 * @param {Filter} filter
 */
export function matches(m, filter) {
  const text = [m.site, fullName(m.group), stateName(m.state), m.version, ...m.labels].join(" ").toLowerCase();
  const hasWords = filter.q.toLowerCase().split(/\s+/).every((word) => text.includes(word));
  return hasWords && facets.every((facet) => hasChosen(m, facet, filter[facet]));
}

/**
 * choices returns the values of a facet in order. Each has the number of its sites that pass the other filters.
 * @param {Site[]} sites
 * @param {Filter} filter
 * @param {Facet} facet
 */
export function choices(sites, filter, facet) {
  const counts = new Map(filter[facet].map((value) => [value, 0]));
  for (const m of sites) {
    for (const value of valuesOf(m, facet)) {
      const passes = matches(m, { ...filter, [facet]: [...filter[facet], value] });
      counts.set(value, (counts.get(value) ?? 0) + Number(passes));
    }
  }
  const key = { state: worstFirst, label: natural, version: oldestFirst }[facet];
  return [...counts].sort(([a], [b]) => compare(key(a), key(b)));
}

/** @type {(a: string | number, b: string | number) => number} */
const compare = (a, b) => Number(a > b) - Number(a < b);

/** @param {string} text is given a key by which city-9 comes before city-10 */
const natural = (text) => text.replace(/\d+/g, (digits) => digits.padStart(16, "0"));

/** @param {string} version is given a key by which 0.6.0-dev comes before 0.6.0 */
const oldestFirst = (version) => natural(version.replace(/^v/, "")) + "~";

/** @param {string} state */
const worstFirst = (state) => -(/** @type {Record<string, number>} */ (severity)[state] ?? severity.unknown);

/** @type {Record<string, (m: Site) => string | number>} */
const sortKeys = {
  site: (m) => natural(m.site),
  group: (m) => natural(m.group),
  state: (m) => worstFirst(m.state),
  version: (m) => oldestFirst(m.version),
  lag: (m) => m.lag,
  bytes: (m) => (m.stale ? -1 : m.bytesLeft),
  contact: (m) => (m.stale ? Date.parse(m.lastContact ?? "") || 0 : Infinity),
};

/**
 * sorted returns the sites in an order such as "version", or "-version" for the reverse. By default, problems come
 * first, and the other rows stay still during a push.
 * @param {Site[]} sites
 * @param {string} order
 */
export function sorted(sites, order) {
  const column = order.replace(/^-/, ""), isReversed = column !== order;
  const isKnown = Object.keys(sortKeys).includes(column);
  return sites.map((m) => ({ m, key: isKnown ? sortKeys[column](m) : -alarm(m.state) }))
    .sort((a, b) => (isReversed ? compare(b.key, a.key) : compare(a.key, b.key))).map(({ m }) => m);
}
