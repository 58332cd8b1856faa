// The pages for all links, and for one link.

import { h, swap } from "./dom.js";
import { action, hint } from "./actions.js";
import { finder } from "./finder.js";
import { bytes, count, fullName, groupName, span, stamp, timeOfDay } from "./format.js";
import { bitRate, limitName, plot, plotTable } from "./link-plot.js";
import { facts, groupLink, link, loading, section, table } from "./parts.js";
import { said } from "./sentences.js";
import { t } from "./words.js";

/**
 * @typedef {import("./live.js").Live} Live
 * @typedef {{name: string, bitsPerSecond: number | null, next: {at: string, bitsPerSecond: number | null} | null,
 *   override: {until: string, by: string, reason: string} | null, urgentExceeds: boolean, configuredBitsPerSecond: number}} Budget
 * @typedef {{class: string, refs: number, bytes: number, doneAt: string | null}} Backlog
 * @typedef {{group: string, parent: string, carrier: string, bitsPerSecond: number, capacityBitsPerSecond: number,
 *   budget: Budget | null, children: Budget | null, backlog: Backlog[], bytesToday: number, bytesMonth: number,
 *   savedToday?: number, savedMonth?: number, bytesLastMonth?: number, savedLastMonth?: number,
 *   timezone: string, day?: import("./link-plot.js").Sample[], unknown: string}} Link
 * @typedef {{asOf: string, absent: {group: string, site: string, reason: string}[], links: Link[]}} Links
 */

/** @type {Record<string, string>} */
const classWords = { urgent: "links.urgent", rollout: "links.rollout", push: "links.push", backlog: "links.old" };

/** @param {Backlog} c */
const className = (c) => t(classWords[c.class] ?? c.class);

/**
 * linksOf returns the document of a feed, or undefined before it has arrived.
 * @param {Live} live
 * @param {string} feed
 * @returns {Links | undefined}
 */
function linksOf(live, feed) {
  /** @type {Map<string, any> | undefined} */
  const parts = live.get(feed);
  if (!parts?.has("links")) return undefined;
  /** @type {Link[]} */
  const links = [...parts].filter(([key]) => key.startsWith("l/")).map(([, l]) => l);
  const order = (/** @type {Link} */ l) => l.group.replaceAll("/", " "); // children follow their parent
  return { ...parts.get("links"), links: links.sort((a, b) => (order(a) < order(b) ? -1 : 1)) };
}

/** @param {...(string | null | undefined | false)} lines */
const below = (...lines) => lines.filter(Boolean).map((x) => h("div", { class: "quiet" }, x));

/** @param {Budget | null} b */
const budget = (b) => [
  limitName(b ? b.bitsPerSecond : null), b?.override ? h("span", { class: "tag" }, t("links.override")) : null,
  below(b?.next && t("links.next", limitName(b.next.bitsPerSecond), timeOfDay(b.next.at)))];

/**
 * @param {Backlog} c
 * @param {Links} doc
 */
const eta = (c, doc) => (c.doneAt ? t("eta", span((Date.parse(c.doneAt) - Date.parse(doc.asOf)) / 1000)) : t("state.unknown"));

/**
 * head returns the heading of a page, and what is missing from its document.
 * @param {string} title
 * @param {Links | undefined} doc
 * @param {{message: string} | undefined} error
 */
const head = (title, doc, error) => [
  h("div", { class: "headline" }, h("h1", {}, title), doc ? h("p", { class: "sum" }, t("links.asof", timeOfDay(doc.asOf))) : null),
  error ? h("p", { class: "callout" }, said(error.message)) : doc ? null : loading(),
  doc?.absent.filter((a) => !doc.links.some((l) => l.group === a.group && l.unknown))
    .map((a) => h("p", { class: "callout" }, t("links.absent", a.site || groupName(a.group), said(a.reason))))];

/** @param {number} [n] */
const saved = (n) => (n ? below(t("saved", bytes(n))) : null);

/** @param {Link} l */
const backlogOf = (l) => l.backlog.reduce((n, c) => n + c.bytes, 0);

/** @param {Link} l */
const lastMonth = (l) => (l.bytesLastMonth === undefined ? null : [bytes(l.bytesLastMonth), saved(l.savedLastMonth)]);

/**
 * @param {Link[]} links
 * @param {Links} doc
 */
function linkTable(links, doc) {
  const heads = [t("group"), t("site.rate"), t("links.budget"), t("links.backlog"), t("site.eta"), t("links.today"), t("links.month")];
  if (doc.links.some(lastMonth)) heads.push(t("links.lastmonth"));
  return table(heads, links.map((l) => {
    const name = [groupLink(l.group, "/link/"), below(groupName(l.group) !== l.group && l.group)], last = l.backlog.at(-1);
    if (l.unknown) return [[name, h("div", { class: "bad" }, said(l.unknown))], "–", budget(l.budget), "–", "–", "–", "–", "–"];
    return [name, bitRate(l.bitsPerSecond), budget(l.budget),
      last ? [bytes(backlogOf(l)), below(...l.backlog.map((c) => className(c) + " " + bytes(c.bytes)))] : "–",
      last ? eta(last, doc) : "–", [bytes(l.bytesToday), saved(l.savedToday)], [bytes(l.bytesMonth), saved(l.savedMonth)], lastMonth(l) ?? "–"];
  }).map((row) => row.slice(0, heads.length)));
}

/**
 * total adds up links. It says how many are left out because their figures are not known.
 * @param {Link[]} links
 */
function total(links) {
  const known = links.filter((l) => !l.unknown), billed = known.filter(lastMonth);
  const sum = (/** @type {(l: Link) => number | undefined} */ of) => known.reduce((n, l) => n + (of(l) ?? 0), 0);
  const without = (/** @type {Link[]} */ some) => below(some.length < links.length && t("links.without", count(links.length - some.length)));
  return facts([
    [t("links.total"), [t("links.count", count(links.length)), without(known)]], [t("site.rate"), bitRate(sum((l) => l.bitsPerSecond))], [t("links.backlog"), bytes(sum(backlogOf))],
    [t("links.today"), [bytes(sum((l) => l.bytesToday)), saved(sum((l) => l.savedToday))]], [t("links.month"), [bytes(sum((l) => l.bytesMonth)), saved(sum((l) => l.savedMonth))]],
    [t("links.lastmonth"), billed.length > 0 ? [bytes(sum((l) => l.bytesLastMonth)), saved(sum((l) => l.savedLastMonth)), without(billed)] : null],
  ]);
}

/**
 * most returns an order with the largest value first.
 * @param {(l: Link) => number | undefined} of
 * @returns {(a: Link, b: Link) => number}
 */
const most = (of) => (a, b) => (of(b) ?? 0) - (of(a) ?? 0);

/** @param {Live} live */
export function linksPage(live) {
  const top = h("div"), out = h("div");
  const tools = finder("links.search", (/** @type {Link} */ l) => [fullName(l.group), l.carrier, l.budget?.name], {
    "nav.tree": () => 0, "site.rate": most((l) => l.bitsPerSecond), "links.backlog": most(backlogOf),
    "links.today": most((l) => l.bytesToday), "links.month": most((l) => l.bytesMonth), "links.lastmonth": most((l) => l.bytesLastMonth),
  }, update);
  function update() {
    const doc = linksOf(live, "links"), all = doc?.links.filter((l) => l.parent) ?? [], links = tools.find(all), totals = doc?.links.filter((l) => l.children) ?? [];
    tools.el.hidden = all.length === 0;
    swap(top, head(t("nav.links"), doc, live.error("links")));
    swap(out, doc && (links.length > 0 ? [total(links), linkTable(links, doc)] : h("p", { class: "calm-note" }, t(all.length > 0 ? "tree.search.none" : "links.none"))),
      totals.length > 0 ? section(t("links.children"), table([t("group"), t("links.budget")], totals.map((l) => [groupLink(l.group), budget(l.children)]))) : null);
  }
  return { feeds: ["tree", "links"], title: () => t("nav.links"), el: h("div", { class: "page links" }, top, tools.el, out), key: tools.key, update };
}

/** @param {Link} l */
function linkFacts(l) {
  const b = l.budget, known = (/** @type {unknown} */ value) => (l.parent && !l.unknown ? value : null);
  return facts([
    [t("group.parent"), l.parent ? groupLink(l.parent) : t("group.hq")],
    [t("group.carrier"), l.carrier ? link("/site/" + l.carrier, l.carrier) : null],
    [t("site.rate"), known([bitRate(l.bitsPerSecond), below(l.capacityBitsPerSecond > 0 && t("links.capacity", bitRate(l.capacityBitsPerSecond)))])],
    [t("links.budget"), l.parent && [budget(b), b && below(b.name && t("links.name", b.name), b.urgentExceeds && t("links.exceeds"),
      b.configuredBitsPerSecond > 0 && "limits.download: " + bitRate(b.configuredBitsPerSecond))]],
    [t("links.override"), b?.override && [t("links.until", stamp(b.override.until), b.override.by), below(b.override.reason)]],
    [t("links.children"), l.children && budget(l.children)],
    [t("links.today"), known([bytes(l.bytesToday), below(l.timezone), saved(l.savedToday)])],
    [t("links.month"), known([bytes(l.bytesMonth), saved(l.savedMonth)])],
    [t("links.lastmonth"), lastMonth(l)],
  ]);
}

/** @param {Link} l */
const overrides = ({ group, budget: b }) => [h("p", { class: "buttons" }, action("override", { group }, t("ask.override", fullName(group))),
  b?.override && action("end-override", { group }, t("ask.end-override", fullName(group)))), hint()];

/**
 * @param {Live} live
 * @param {string} group
 */
export function linkPage(live, group) {
  const feed = "links:" + group, top = h("div"), summary = h("summary"), figures = h("div"), rest = h("div");
  const details = h("details", {}, summary, figures); // it stays open when its content changes
  return {
    feeds: ["tree", feed], title: () => t("links.title", groupName(group)), el: h("div", { class: "page links" }, top, details, rest),
    update() {
      const doc = linksOf(live, feed), l = doc?.links.find((x) => x.group === group), asOf = Date.parse(doc?.asOf ?? "");
      const others = doc?.links.filter((x) => x !== l && x.parent) ?? [];
      swap(top, head(t("links.title", groupName(group)), doc, live.error(feed)),
        l?.unknown ? h("p", { class: "callout" }, t("why.away", said(l.unknown))) : null, l && linkFacts(l), l?.parent && overrides(l),
        l?.day && section(t("links.day"), plot(l.day, asOf)));
      details.hidden = !l?.day;
      summary.textContent = t("links.figures");
      swap(figures, l?.day && plotTable(l.day, asOf));
      swap(rest, doc && l?.backlog.length ? section(t("links.backlog"), table([t("links.class"), t("site.refs"), t("site.bytes"), t("site.eta")],
        l.backlog.map((c) => [className(c), count(c.refs), bytes(c.bytes), eta(c, doc)]))) : null,
      doc && others.length > 0 ? section(t("group.children"), linkTable(others, doc)) : null);
    },
  };
}
