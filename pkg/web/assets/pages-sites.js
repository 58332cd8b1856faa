// The table of all sites. It needs only the tree feed, which every page has, and keeps its filters in the address.

import { addressOf, readQuery } from "./address.js";
import { h, stateWord, swap } from "./dom.js";
import { bytesLeft, groupsOf, sitesOf } from "./fabric.js";
import { count, groupName, timeOfDay } from "./format.js";
import { groupLink, link, loading } from "./parts.js";
import { choices, facets, matches, sorted } from "./site-filter.js";
import { language, stateName, t } from "./words.js";

/**
 * @typedef {import("./site-filter.js").Site} Site
 * @typedef {import("./site-filter.js").Facet} Facet
 * @typedef {import("./site-filter.js").Filter} Filter
 * @typedef {(changes: Partial<Filter>) => void} Change
 */

// order is what the first click on the heading sorts by.
const columns = [
  { title: "site", order: "site" },
  { title: "site.state", order: "state" },
  { title: "group", order: "group" },
  { title: "group.labels", order: "" },
  { title: "site.version", order: "version" },
  { title: "lag.label", order: "-lag" },
  { title: "site.bytes", order: "-bytes" },
  { title: "site.contact", order: "contact" },
];
const facetTitles = { state: "site.state", label: "group.labels", version: "sites.version" };

/** @param {import("./live.js").Live} live */
export function sitesPage(live) {
  const query = readQuery();
  /** @type {Filter} */
  const filter = {
    q: query.get("q") ?? "", state: query.getAll("state"), label: query.getAll("label"), version: query.getAll("version"),
    sort: query.get("sort") ?? "",
  };
  const search = h("input", { type: "search", id: "search", autocomplete: "off", spellcheck: "false", value: filter.q,
    oninput: () => change({ q: search.value }) });
  const menus = facets.map((facet) => menu(facet, filter, change)), body = tableBody(filter, change);
  const head = h("div", { class: "headline" }), chosen = h("div", { class: "chips chosen" });
  const headings = h("tr"), note = h("div");
  const table = h("div", { class: "table-wrap" }, h("table", {}, h("thead", {}, headings), body.el));
  const tools = h("div", { class: "tools" }, h("div", { class: "searching" }, search), menus.map((x) => x.el));

  /** @param {Partial<Filter>} changes */
  function change(changes) {
    Object.assign(filter, changes);
    if (search.value !== filter.q) search.value = filter.q;
    update();
    history.replaceState(null, "", addressOf("/sites", filter));
  }

  function update() {
    /** @type {Site[]} */
    const all = sitesOf(groupsOf(live.get("tree")));
    const found = sorted(all.filter((m) => matches(m, filter)), filter.sort);
    const sum = all.length > 0 ? t("sites.found", count(found.length), count(all.length)) : "";
    swap(head, h("h1", {}, t("nav.sites")), h("p", { class: "sum", role: "status" }, sum));
    search.setAttribute("placeholder", t("tree.search"));
    search.setAttribute("aria-label", t("tree.search"));
    for (const x of menus) x.show(all);
    swap(chosen, chips(filter, change));
    swap(headings, columns.map((column) => heading(column, filter, change)));
    body.show(found, live.connected() && !live.error("tree"));
    table.hidden = found.length === 0;
    note.hidden = found.length > 0;
    const nothing = h("p", { class: "calm-note" }, t(all.length > 0 ? "tree.search.none" : "tree.empty"));
    swap(note, live.get("tree") ? nothing : loading());
  }

  /** @param {Event} e closes the menus in which it did not happen */
  function closeMenus(e) {
    for (const x of menus) x.el.open &&= e.composedPath().includes(x.el);
  }
  document.addEventListener("click", closeMenus);

  return {
    feeds: ["tree"], title: () => t("nav.sites"), update,
    el: h("div", { class: "page sites" }, head, tools, chosen, table, note),
    close: () => document.removeEventListener("click", closeMenus),
    /** @param {KeyboardEvent} e */
    key(e) {
      if (e.key === "/") search.focus();
      return e.key === "/";
    },
  };
}

/** @type {(filter: Filter, facet: Facet, value: string) => Partial<Filter>} */
const toggled = (filter, facet, value) => ({
  [facet]: filter[facet].includes(value) ? filter[facet].filter((x) => x !== value) : [...filter[facet], value],
});

/** @type {(facet: Facet, value: string) => Node | string} */
const valueName = (facet, value) => (facet === "state" ? stateWord(value, stateName(value)) : value || stateName("unknown"));

/**
 * menu returns a list of check boxes for a facet, which stays open while the sites change.
 * @param {Facet} facet
 * @param {Filter} filter
 * @param {Change} change
 */
function menu(facet, filter, change) {
  const title = h("summary"), list = h("div", { class: "choices" });
  const el = h("details", { class: "menu", id: "filter-" + facet }, title, list);
  el.addEventListener("keydown", (/** @type {KeyboardEvent} */ e) => {
    if (e.key !== "Escape") return;
    el.open = false;
    title.focus();
  });
  /** @param {[string, number]} choice */
  const box = ([value, sites]) => h("label", { class: "check" },
    h("input", { type: "checkbox", checked: filter[facet].includes(value), "data-key": facet + " " + value,
      onchange: () => change(toggled(filter, facet, value)) }),
    h("span", {}, valueName(facet, value)), h("span", { class: "quiet" }, count(sites)));
  return {
    el,
    /** @param {Site[]} sites */
    show(sites) {
      const boxes = choices(sites, filter, facet).map(box);
      swap(title, t(facetTitles[facet]));
      swap(list, boxes.length > 0 ? boxes : h("span", { class: "check quiet" }, t("none")));
    },
  };
}

/**
 * chips returns a button that removes each chosen value, and one that removes all.
 * @param {Filter} filter
 * @param {Change} change
 */
function chips(filter, change) {
  const buttons = facets.flatMap((facet) => filter[facet].map((value) =>
    h("button", { type: "button", class: "chip", title: t("sites.remove"), onclick: () => change(toggled(filter, facet, value)) },
      valueName(facet, value), h("span", { "aria-hidden": "true" }, "×"))));
  if (buttons.length === 0) return null;
  const clear = () => change({ q: "", state: [], label: [], version: [] });
  return [buttons, h("button", { type: "button", class: "plain", id: "clear", onclick: clear }, t("sites.clear"))];
}

/**
 * @param {{title: string, order: string}} column
 * @param {Filter} filter
 * @param {Change} change
 */
function heading({ title, order }, filter, change) {
  if (!order) return h("th", { scope: "col", class: "unsorted" }, t(title));
  const name = order.replace(/^-/, ""), reverse = order === name ? "-" + name : name;
  const direction = new Map([[name, "ascending"], ["-" + name, "descending"]]).get(filter.sort);
  const sort = () => change({ sort: filter.sort === order ? reverse : order });
  return h("th", { scope: "col", "aria-sort": direction },
    h("button", { type: "button", class: "plain", "data-key": "sort " + name, onclick: sort }, t(title)));
}

/**
 * tableBody returns the rows. It draws only those that have changed, so one busy site does not disturb the others.
 * @param {Filter} filter
 * @param {Change} change
 */
function tableBody(filter, change) {
  const el = h("tbody");
  /** @type {Map<string, {el: HTMLElement, drawn: string}>} */
  const rows = new Map();
  /** @param {string} label */
  const labelButton = (label) => h("button", { type: "button", class: "tag", "data-key": label,
    onclick: () => change(toggled(filter, "label", label)) }, label);

  /** @type {(m: Site, isLive: boolean) => HTMLElement} */
  const rowOf = (m, isLive) => {
    const row = rows.get(m.site) ?? { el: h("tr"), drawn: "" };
    rows.set(m.site, row);
    const contact = isLive && !m.stale ? t("just-now") : timeOfDay(m.lastContact) || stateName("unknown");
    const texts = [m.version || "–", m.lag > 0 ? t("lag.revisions", count(m.lag)) : "–", bytesLeft(m), contact];
    const content = JSON.stringify([language(), m.state, m.group, groupName(m.group), m.labels, texts]);
    if (content === row.drawn) return row.el;
    row.drawn = content;
    const cells = [link("/site/" + m.site, m.site), stateWord(m.state, stateName(m.state)), groupLink(m.group),
      m.labels.length > 0 ? m.labels.map(labelButton) : "–", ...texts];
    swap(row.el, cells.map((cell, i) =>
      h("td", { "data-label": t(columns[i].title), class: cell === "–" ? "empty" : undefined }, cell)));
    return row.el;
  };
  return {
    el,
    /** @type {(sites: Site[], isLive: boolean) => void} */
    show(sites, isLive) {
      const wanted = sites.map((m) => rowOf(m, isLive));
      const isInOrder = wanted.length === el.childNodes.length && wanted.every((row, i) => row === el.childNodes[i]);
      if (!isInOrder) el.replaceChildren(...wanted);
    },
  };
}
