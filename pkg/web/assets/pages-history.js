// The page of the history: a bar for each group over the last day or week. A click on a bar lists its problems.

import { h, swap } from "./dom.js";
import { groupsOf } from "./fabric.js";
import { count, fullName, groupName, span, timeOfDay } from "./format.js";
import { axis, bar, kindOf, legend } from "./history-bar.js";
import { groupLink, link, loading, refLink } from "./parts.js";
import { problemWords } from "./problems.js";
import { said } from "./sentences.js";
import { stateName, t } from "./words.js";

/** @typedef {import("./history-bar.js").Episode} Episode */
/** @typedef {import("./history-bar.js").Period} Period */

const day = 86400000; // ms
const manyGroups = 30; // a larger tree begins without the groups that had no problem of their own
const mostListed = 50; // for one group

/** @param {Episode} e */
function what(e) {
  if (e.cause === "not-recorded") return t("history.gap");
  return [e.state && stateName(e.state), problemWords(e, true)[0]].filter(Boolean).join(" · ");
}

/** @param {Episode} e */
function when(e) {
  const length = e.count > 1 ? t("history.times", count(e.count), span(e.seconds)) : span(e.seconds);
  return `${timeOfDay(e.start)} – ${e.end ? timeOfDay(e.end) : t("history.ongoing")} · ${length}`;
}

/**
 * @param {Episode} e
 * @param {string} group is the one in whose list the episode appears
 */
function who({ subject }, group) {
  if (subject.rollout) return link("/rollout/" + subject.rollout, subject.rollout);
  if (subject.ref) return refLink(subject.ref);
  return subject.site && subject.group === group ? link("/site/" + subject.site, subject.site) : groupLink(subject.group);
}

/**
 * @param {Episode[]} episodes
 * @param {string} group
 */
function details(episodes, group) {
  const newest = episodes.toSorted((a, b) => Date.parse(b.start) - Date.parse(a.start)).slice(0, mostListed);
  return h("ul", { class: "history-details" },
    newest.map((e) => h("li", {}, h("div", { class: "quiet" }, when(e)), who(e, group), " ", what(e))),
    episodes.length > mostListed ? h("li", { class: "quiet" }, "+ " + count(episodes.length - mostListed)) : null,
    episodes.length === 0 ? h("li", { class: "quiet" }, t("history.well")) : null);
}

/**
 * byGroup returns the episodes that each group had, or suffered from.
 * @param {Episode[]} episodes
 * @param {string[]} groups
 */
function byGroup(episodes, groups) {
  /** @type {Map<string, Episode[]>} */
  const found = new Map(groups.map((group) => [group, []]));
  for (const e of episodes) {
    const concerned = e.cause === "not-recorded" ? groups : [e.subject.group, ...(e.affected || [])];
    for (const group of concerned) found.get(group)?.push(e);
  }
  return found;
}

/** @param {import("./live.js").Live} live */
export function historyPage(live) {
  const search = h("input", { type: "search", id: "history-search", autocomplete: "off", spellcheck: "false", oninput: update });
  const head = h("div"), out = h("div");
  let days = 1, everyGroup = false, opened = "";

  /** @type {(key: string, pressed: boolean, change: () => void) => HTMLElement} */
  const chip = (key, pressed, change) => h("button",
    { type: "button", class: "chip", "aria-pressed": String(pressed), "data-key": key, onclick: () => { change(); update(); } }, t(key));

  /** @type {(group: string, episodes: Episode[], period: Period, recordedSince: number) => HTMLElement} */
  const row = (group, episodes, period, recordedSince) => {
    const stretches = episodes.map((e) => (
      { from: Date.parse(e.start), to: e.end ? Date.parse(e.end) : period.to, kind: kindOf(e, group), title: what(e) }));
    if (recordedSince > period.from) stretches.push({ from: period.from, to: recordedSince, kind: "unknown", title: t("history.unknown") });
    const problems = episodes.filter((e) => e.cause !== "not-recorded").reduce((sum, e) => sum + e.count, 0);
    const toggle = () => { opened = opened === group ? "" : group; update(); };
    return h("li", {},
      h("button", { type: "button", class: "history-row", "aria-expanded": String(opened === group), "data-key": "history " + group, onclick: toggle },
        h("span", { title: group }, groupName(group)), bar(period, stretches),
        h("span", { class: "quiet" }, problems > 0 ? t("history.count", count(problems)) : "")),
      opened === group ? details(episodes, group) : null);
  };

  function update() {
    const groups = groupsOf(live.get("tree")).map((g) => g.group), large = groups.length > manyGroups;
    swap(head, h("div", { class: "headline" }, h("h1", {}, t("history.title"))), h("div", { class: "chips" },
      chip("history.day", days === 1, () => { days = 1; }), chip("history.week", days === 7, () => { days = 7; }),
      large ? chip("history.all", everyGroup, () => { everyGroup = !everyGroup; }) : null));
    for (const name of ["placeholder", "aria-label"]) search.setAttribute(name, t("history.search"));

    const parts = live.get("history"), error = live.error("history"), doc = parts?.get("history");
    const problem = error && h("p", { class: "callout" }, error.code === "Unimplemented" ? t("history.old") : said(error.message));
    if (!doc) return swap(out, problem || loading());
    const period = { from: Date.parse(doc.asOf) - days * day, to: Date.parse(doc.asOf) };
    const episodes = [...parts].filter(([key, e]) => key.startsWith("e/") && (!e.end || Date.parse(e.end) > period.from)).map(([, e]) => e);
    const words = search.value.trim().toLowerCase();
    const shown = [...byGroup(episodes, groups)].filter(([group, its], i) => {
      if (words) return fullName(group).toLowerCase().includes(words);
      return !large || everyGroup || i === 0 || its.some((e) => e.subject.group === group);
    });
    const recordedSince = (/** @type {string} */ group) => Date.parse(parts.get("recorded")?.[group] || doc.asOf);
    const hidden = groups.length - shown.length;
    return swap(out, problem, doc.volatile ? h("p", { class: "callout" }, t("history.volatile")) : null, legend(),
      h("div", { class: "history" }, h("div", { class: "history-row history-head" }, axis(period)),
        h("ul", {}, shown.map(([group, its]) => row(group, its, period, recordedSince(group))))),
      hidden > 0 ? h("p", { class: "quiet" }, t(words ? "history.unmatched" : "history.hidden", count(hidden))) : null);
  }

  return {
    feeds: ["tree", "history"], title: () => t("history.title"), update,
    el: h("div", { class: "page" }, head, h("div", { class: "tools" }, h("div", { class: "searching" }, search)), out),
    key: (/** @type {KeyboardEvent} */ e) => { if (e.key === "/") search.focus(); return e.key === "/"; },
  };
}
