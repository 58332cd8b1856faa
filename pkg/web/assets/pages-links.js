// The pages for all links and for one link. A link is the connection over which a group receives images from its parent.

import { h, swap } from "./dom.js";
import { action, hint } from "./actions.js";
import { finder } from "./finder.js";
import { bytes, count, fullName, groupName, span, stamp, timeOfDay } from "./format.js";
import { bitRate, limitName, plot, plotTable } from "./link-plot.js";
import { facts, groupLink, link, loading, section, table } from "./parts.js";
import { said } from "./sentences.js";
import { t } from "./words.js";

/** @typedef {import("./live.js").Live} Live */

/**
 * A Budget limits the rate of a link. A bitsPerSecond of null means that there is no limit.
 * @typedef {object} Budget
 * @property {string} name
 * @property {number | null} bitsPerSecond
 * @property {{at: string, bitsPerSecond: number | null} | null} next The next change of the limit.
 * @property {{until: string, by: string, reason: string} | null} override
 * @property {boolean} urgentExceeds
 * @property {number} configuredBitsPerSecond
 */

/**
 * A Backlog is the content of one priority class that still has to cross a link.
 * @typedef {{class: string, refs: number, bytes: number, doneAt: string | null}} Backlog
 */

/**
 * @typedef {object} Link
 * @property {string} group
 * @property {string} parent It is empty for headquarters.
 * @property {string} carrier
 * @property {number} bitsPerSecond
 * @property {number} capacityBitsPerSecond
 * @property {Budget | null} budget
 * @property {Budget | null} children The budget that the links to the group's children share.
 * @property {Backlog[]} backlog
 * @property {number} bytesToday
 * @property {number} bytesMonth
 * @property {number} [bytesLastMonth]
 * @property {number} [savedToday]
 * @property {number} [savedMonth]
 * @property {number} [savedLastMonth]
 * @property {string} timezone
 * @property {import("./link-plot.js").Sample[]} [day]
 * @property {string} unknown The reason why the figures are not known. It is empty if they are known.
 */

/** @typedef {{asOf: string, absent: {group: string, site: string, reason: string}[], links: Link[]}} Links */

/** @type {Record<string, string>} */
const classNameKeys = { urgent: "links.urgent", rollout: "links.rollout", push: "links.push", backlog: "links.old" };

/** @param {Backlog} backlog */
const className = (backlog) => t(classNameKeys[backlog.class] ?? backlog.class);

/** @param {Link} entry */
const backlogBytes = (entry) => entry.backlog.reduce((sum, backlog) => sum + backlog.bytes, 0);

/**
 * linksOf returns the document of a feed, or undefined before it has arrived.
 * @param {Live} live
 * @param {string} feed
 * @returns {Links | undefined}
 */
function linksOf(live, feed) {
  /** @type {Map<string, any> | undefined} */
  const parts = live.get(feed);
  if (!parts?.has("links")) {
    return undefined;
  }

  /** @type {Link[]} */
  const links = [...parts].filter(([key]) => key.startsWith("l/")).map(([, entry]) => entry);

  // A space sorts before every character of a name, so children directly follow their parent.
  const sortKey = (/** @type {Link} */ entry) => entry.group.replaceAll("/", " ");
  links.sort((a, b) => (sortKey(a) < sortKey(b) ? -1 : 1));
  return { ...parts.get("links"), links };
}

/**
 * notes returns the lines that are displayed below a value. Empty lines are left out.
 * @param {...(string | null | undefined | false)} lines
 */
const notes = (...lines) => lines.filter(Boolean).map((line) => h("div", { class: "quiet" }, line));

/** @param {number} [savedBytes] */
const savedNote = (savedBytes) => (savedBytes ? notes(t("saved", bytes(savedBytes))) : null);

/**
 * traffic displays the bytes that were transferred, and below them the bytes that were saved.
 * @param {number} transferredBytes
 * @param {number} [savedBytes]
 */
const traffic = (transferredBytes, savedBytes) => [bytes(transferredBytes), savedNote(savedBytes)];

/**
 * lastMonthTraffic returns null if the link has no figures for the last month.
 * @param {Link} entry
 */
function lastMonthTraffic(entry) {
  return entry.bytesLastMonth === undefined ? null : traffic(entry.bytesLastMonth, entry.savedLastMonth);
}

/**
 * budgetSummary displays the current limit, whether it is overridden, and its next change.
 * @param {Budget | null} budget
 */
function budgetSummary(budget) {
  const next = budget?.next;
  return [
    limitName(budget ? budget.bitsPerSecond : null),
    budget?.override ? h("span", { class: "tag" }, t("links.override")) : null,
    notes(next && t("links.next", limitName(next.bitsPerSecond), timeOfDay(next.at))),
  ];
}

/**
 * timeLeft returns the estimated time until a backlog has been transferred.
 * @param {Backlog} backlog
 * @param {Links} doc
 */
function timeLeft(backlog, doc) {
  if (!backlog.doneAt) {
    return t("state.unknown");
  }
  const seconds = (Date.parse(backlog.doneAt) - Date.parse(doc.asOf)) / 1000;
  return t("eta", span(seconds));
}

/**
 * pageHeader returns the heading of a page, and notes about the data that is missing from its document.
 * @param {string} title
 * @param {Links | undefined} doc
 * @param {{message: string} | undefined} error
 */
function pageHeader(title, doc, error) {
  const asOf = doc ? h("p", { class: "sum" }, t("links.asof", timeOfDay(doc.asOf))) : null;
  const headline = h("div", { class: "headline" }, h("h1", {}, title), asOf);
  const errorNote = error ? h("p", { class: "callout" }, said(error.message)) : null;
  if (!doc) {
    return [headline, errorNote ?? loading()];
  }

  // A link whose figures are unknown displays the reason itself.
  const absentNotes = doc.absent
    .filter(({ group }) => !doc.links.some((entry) => entry.group === group && entry.unknown))
    .map(({ site, group, reason }) =>
      h("p", { class: "callout" }, t("links.absent", site || groupName(group), said(reason))),
    );
  return [headline, errorNote, absentNotes];
}

/**
 * linkRow returns the cells of a link in linkTable, including the optional column for the last month.
 * @param {Link} entry
 * @param {Links} doc
 */
function linkRow(entry, doc) {
  const hasDisplayName = groupName(entry.group) !== entry.group;
  const name = [groupLink(entry.group, "/link/"), notes(hasDisplayName && entry.group)];
  if (entry.unknown) {
    const reason = h("div", { class: "bad" }, said(entry.unknown));
    return [[name, reason], "–", budgetSummary(entry.budget), "–", "–", "–", "–", "–"];
  }

  const lastClass = entry.backlog.at(-1);
  const bytesByClass = entry.backlog.map((backlog) => className(backlog) + " " + bytes(backlog.bytes));
  return [
    name,
    bitRate(entry.bitsPerSecond),
    budgetSummary(entry.budget),
    lastClass ? [bytes(backlogBytes(entry)), notes(...bytesByClass)] : "–",
    lastClass ? timeLeft(lastClass, doc) : "–",
    traffic(entry.bytesToday, entry.savedToday),
    traffic(entry.bytesMonth, entry.savedMonth),
    lastMonthTraffic(entry) ?? "–",
  ];
}

/**
 * linkTable lists links. It has a column for the last month only if a link of the document has such figures.
 * @param {Link[]} links
 * @param {Links} doc
 */
function linkTable(links, doc) {
  const headings = [
    t("group"),
    t("site.rate"),
    t("links.budget"),
    t("links.backlog"),
    t("site.eta"),
    t("links.today"),
    t("links.month"),
  ];
  if (doc.links.some(lastMonthTraffic)) {
    headings.push(t("links.lastmonth"));
  }

  const rows = links.map((entry) => linkRow(entry, doc).slice(0, headings.length));
  return table(headings, rows);
}

/**
 * totals displays the sums over links, and how many links are left out because their figures are not known.
 * @param {Link[]} links
 */
function totals(links) {
  const known = links.filter((entry) => !entry.unknown);
  const withLastMonth = known.filter(lastMonthTraffic);

  /** @param {(entry: Link) => number | undefined} valueOf */
  const sum = (valueOf) => known.reduce((total, entry) => total + (valueOf(entry) ?? 0), 0);
  /** @param {Link[]} included */
  const omittedNote = (included) => {
    const omitted = links.length - included.length;
    return notes(omitted > 0 && t("links.without", count(omitted)));
  };

  const today = traffic(sum((entry) => entry.bytesToday), sum((entry) => entry.savedToday));
  const month = traffic(sum((entry) => entry.bytesMonth), sum((entry) => entry.savedMonth));
  const lastMonth = traffic(sum((entry) => entry.bytesLastMonth), sum((entry) => entry.savedLastMonth));
  return facts([
    [t("links.total"), [t("links.count", count(links.length)), omittedNote(known)]],
    [t("site.rate"), bitRate(sum((entry) => entry.bitsPerSecond))],
    [t("links.backlog"), bytes(sum(backlogBytes))],
    [t("links.today"), today],
    [t("links.month"), month],
    [t("links.lastmonth"), withLastMonth.length > 0 ? [lastMonth, omittedNote(withLastMonth)] : null],
  ]);
}

/**
 * largestFirst returns a comparison function that sorts links by a value, in descending order.
 * @param {(entry: Link) => number | undefined} valueOf
 * @returns {(a: Link, b: Link) => number}
 */
const largestFirst = (valueOf) => (a, b) => (valueOf(b) ?? 0) - (valueOf(a) ?? 0);

/**
 * childBudgetsSection lists the groups that have a budget for their children. It returns null if there are none.
 * @param {Link[]} links
 */
function childBudgetsSection(links) {
  const rows = links
    .filter((entry) => entry.children)
    .map((entry) => [groupLink(entry.group), budgetSummary(entry.children)]);
  if (rows.length === 0) {
    return null;
  }
  return section(t("links.children"), table([t("group"), t("links.budget")], rows));
}

/**
 * linksPage returns the page that lists all links.
 * @param {Live} live
 */
export function linksPage(live) {
  const header = h("div");
  const content = h("div");

  const searchTexts = (/** @type {Link} */ entry) => [fullName(entry.group), entry.carrier, entry.budget?.name];
  const orders = {
    "nav.tree": () => 0,
    "site.rate": largestFirst((entry) => entry.bitsPerSecond),
    "links.backlog": largestFirst(backlogBytes),
    "links.today": largestFirst((entry) => entry.bytesToday),
    "links.month": largestFirst((entry) => entry.bytesMonth),
    "links.lastmonth": largestFirst((entry) => entry.bytesLastMonth),
  };
  const tools = finder("links.search", searchTexts, orders, update);

  function update() {
    const doc = linksOf(live, "links");
    const all = doc?.links.filter((entry) => entry.parent) ?? [];
    const found = tools.find(all);
    tools.el.hidden = all.length === 0;
    swap(header, pageHeader(t("nav.links"), doc, live.error("links")));

    if (!doc) {
      swap(content);
    } else if (found.length > 0) {
      swap(content, totals(found), linkTable(found, doc), childBudgetsSection(doc.links));
    } else {
      const note = h("p", { class: "calm-note" }, t(all.length > 0 ? "tree.search.none" : "links.none"));
      swap(content, note, childBudgetsSection(doc.links));
    }
  }

  return {
    feeds: ["tree", "links"],
    title: () => t("nav.links"),
    el: h("div", { class: "page links" }, header, tools.el, content),
    key: tools.key,
    update,
  };
}

/** @param {Budget} budget */
function budgetNotes(budget) {
  return notes(
    budget.name && t("links.name", budget.name),
    budget.urgentExceeds && t("links.exceeds"),
    budget.configuredBitsPerSecond > 0 && "limits.download: " + bitRate(budget.configuredBitsPerSecond),
  );
}

/**
 * linkFacts lists the properties and figures of one link.
 * @param {Link} entry
 */
function linkFacts(entry) {
  const { budget, capacityBitsPerSecond: capacity } = entry;
  const override = budget?.override;
  const hasFigures = entry.parent && !entry.unknown;

  const rate = [bitRate(entry.bitsPerSecond), notes(capacity > 0 && t("links.capacity", bitRate(capacity)))];
  const today = [bytes(entry.bytesToday), notes(entry.timezone), savedNote(entry.savedToday)];
  return facts([
    [t("group.parent"), entry.parent ? groupLink(entry.parent) : t("group.hq")],
    [t("group.carrier"), entry.carrier ? link("/site/" + entry.carrier, entry.carrier) : null],
    [t("site.rate"), hasFigures ? rate : null],
    [t("links.budget"), entry.parent && [budgetSummary(budget), budget && budgetNotes(budget)]],
    [t("links.override"), override && [t("links.until", stamp(override.until), override.by), notes(override.reason)]],
    [t("links.children"), entry.children && budgetSummary(entry.children)],
    [t("links.today"), hasFigures ? today : null],
    [t("links.month"), hasFigures ? traffic(entry.bytesMonth, entry.savedMonth) : null],
    [t("links.lastmonth"), lastMonthTraffic(entry)],
  ]);
}

/**
 * overrideButtons returns the buttons that start and end an override of the link's budget.
 * @param {Link} entry
 */
function overrideButtons({ group, budget }) {
  const start = action("override", { group }, t("ask.override", fullName(group)));
  const end = budget?.override && action("end-override", { group }, t("ask.end-override", fullName(group)));
  return [h("p", { class: "buttons" }, start, end), hint()];
}

/**
 * backlogSection lists the backlog of a link by class.
 * @param {Link} entry
 * @param {Links} doc
 */
function backlogSection(entry, doc) {
  const headings = [t("links.class"), t("site.refs"), t("site.bytes"), t("site.eta")];
  const rows = entry.backlog.map((backlog) => [
    className(backlog),
    count(backlog.refs),
    bytes(backlog.bytes),
    timeLeft(backlog, doc),
  ]);
  return section(t("links.backlog"), table(headings, rows));
}

/**
 * linkPage returns the page for the link of one group.
 * @param {Live} live
 * @param {string} group
 */
export function linkPage(live, group) {
  const feed = "links:" + group;
  const title = () => t("links.title", groupName(group));

  // The details element is created once, so that it stays open when its content changes.
  const summary = h("summary");
  const figures = h("div");
  const details = h("details", {}, summary, figures);
  const overview = h("div");
  const tables = h("div");

  function update() {
    const doc = linksOf(live, feed);
    const entry = doc?.links.find((candidate) => candidate.group === group);
    const childLinks = doc?.links.filter((other) => other !== entry && other.parent) ?? [];
    const asOf = Date.parse(doc?.asOf ?? "");

    swap(
      overview,
      pageHeader(title(), doc, live.error(feed)),
      entry?.unknown ? h("p", { class: "callout" }, t("why.away", said(entry.unknown))) : null,
      entry && linkFacts(entry),
      entry?.parent && overrideButtons(entry),
      entry?.day && section(t("links.day"), plot(entry.day, asOf)),
    );

    details.hidden = !entry?.day;
    summary.textContent = t("links.figures");
    swap(figures, entry?.day && plotTable(entry.day, asOf));

    swap(
      tables,
      doc && entry?.backlog.length ? backlogSection(entry, doc) : null,
      doc && childLinks.length > 0 ? section(t("group.children"), linkTable(childLinks, doc)) : null,
    );
  }

  return {
    feeds: ["tree", feed],
    title,
    el: h("div", { class: "page links" }, overview, details, tables),
    update,
  };
}
