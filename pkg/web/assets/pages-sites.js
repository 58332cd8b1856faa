// The table of all sites. It needs only the tree feed, which every page has, and keeps its filters in the address.

import { addressOf, readQuery } from "./address.js";
import { h, stateWord, swap } from "./dom.js";
import { agentVersion, bytesLeft, groupsOf, sitesOf } from "./fabric.js";
import { focusOnSlash } from "./finder.js";
import { count, groupName, timeOfDay } from "./format.js";
import { groupLink, link, loading } from "./parts.js";
import { choices, facets, matches, sorted } from "./site-filter.js";
import { language, stateName, t } from "./words.js";

/**
 * @typedef {import("./site-filter.js").Site} Site
 * @typedef {import("./site-filter.js").Facet} Facet
 * @typedef {import("./site-filter.js").Filter} Filter
 * @typedef {(changes: Partial<Filter>) => void} ChangeFilter
 */

// The first click on a heading sorts by the column's order. A leading "-" means descending.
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

/** @returns {Filter} */
function filterFromAddress() {
  const query = readQuery();
  return {
    q: query.get("q") ?? "",
    state: query.getAll("state"),
    label: query.getAll("label"),
    version: query.getAll("version"),
    sort: query.get("sort") ?? "",
  };
}

/**
 * sitesPage returns the page with the table of sites.
 * @param {import("./live.js").Live} live
 */
export function sitesPage(live) {
  const filter = filterFromAddress();

  const headline = h("div", { class: "headline" });
  const search = h("input", {
    type: "search",
    id: "search",
    autocomplete: "off",
    spellcheck: "false",
    value: filter.q,
    oninput: () => changeFilter({ q: search.value }),
  });
  const menus = facets.map((facet) => facetMenu(facet, filter, changeFilter));
  const tools = h("div", { class: "tools" }, h("div", { class: "searching" }, search), menus.map((menu) => menu.el));
  const chips = h("div", { class: "chips chosen" });

  const headings = h("tr");
  const body = tableBody(filter, changeFilter);
  const table = h("div", { class: "table-wrap" }, h("table", {}, h("thead", {}, headings), body.el));
  const note = h("div");

  /** @param {Partial<Filter>} changes */
  function changeFilter(changes) {
    Object.assign(filter, changes);
    if (search.value !== filter.q) {
      search.value = filter.q;
    }
    update();
    history.replaceState(null, "", addressOf("/sites", filter));
  }

  function update() {
    /** @type {Site[]} */
    const all = sitesOf(groupsOf(live.get("tree")));
    const found = sorted(all.filter((site) => matches(site, filter)), filter.sort);

    const summary = all.length > 0 ? t("sites.found", count(found.length), count(all.length)) : "";
    swap(headline, h("h1", {}, t("nav.sites")), h("p", { class: "sum", role: "status" }, summary));

    search.setAttribute("placeholder", t("tree.search"));
    search.setAttribute("aria-label", t("tree.search"));
    for (const menu of menus) {
      menu.update(all);
    }
    swap(chips, filterChips(filter, changeFilter));

    swap(headings, columns.map((column) => columnHeading(column, filter, changeFilter)));
    body.update(found, live.connected() && !live.error("tree"));
    table.hidden = found.length === 0;

    note.hidden = found.length > 0;
    const emptyNote = h("p", { class: "calm-note" }, t(all.length > 0 ? "tree.search.none" : "tree.empty"));
    swap(note, live.get("tree") ? emptyNote : loading());
  }

  /**
   * closeOtherMenus closes every menu that does not contain the target of a click.
   * @param {Event} event
   */
  function closeOtherMenus(event) {
    for (const menu of menus) {
      menu.el.open &&= event.composedPath().includes(menu.el);
    }
  }
  document.addEventListener("click", closeOtherMenus);

  return {
    feeds: ["tree"],
    title: () => t("nav.sites"),
    update,
    el: h("div", { class: "page sites" }, headline, tools, chips, table, note),
    close: () => document.removeEventListener("click", closeOtherMenus),
    key: (/** @type {KeyboardEvent} */ event) => focusOnSlash(event, search),
  };
}

/**
 * toggled returns the change that adds a value to the filter, or removes it if it is already chosen.
 * @param {Filter} filter
 * @param {Facet} facet
 * @param {string} value
 * @returns {Partial<Filter>}
 */
function toggled(filter, facet, value) {
  const chosen = filter[facet];
  if (chosen.includes(value)) {
    return { [facet]: chosen.filter((other) => other !== value) };
  }
  return { [facet]: [...chosen, value] };
}

/**
 * @param {Facet} facet
 * @param {string} value
 * @returns {Node | string}
 */
function valueName(facet, value) {
  if (facet === "state") {
    return stateWord(value, stateName(value));
  }
  return value || stateName("unknown");
}

/**
 * facetMenu returns a menu with a check box for each value of a facet. The menu stays open while the sites change.
 * @param {Facet} facet
 * @param {Filter} filter
 * @param {ChangeFilter} changeFilter
 */
function facetMenu(facet, filter, changeFilter) {
  const title = h("summary");
  const list = h("div", { class: "choices" });
  const el = h("details", { class: "menu", id: "filter-" + facet }, title, list);
  el.addEventListener("keydown", (/** @type {KeyboardEvent} */ event) => {
    if (event.key === "Escape") {
      el.open = false;
      title.focus();
    }
  });

  /** @param {[string, number]} choice */
  function checkBox([value, siteCount]) {
    const input = h("input", {
      type: "checkbox",
      checked: filter[facet].includes(value),
      "data-key": facet + " " + value,
      onchange: () => changeFilter(toggled(filter, facet, value)),
    });
    const name = h("span", {}, valueName(facet, value));
    return h("label", { class: "check" }, input, name, h("span", { class: "quiet" }, count(siteCount)));
  }

  /** @param {Site[]} sites */
  function update(sites) {
    const boxes = choices(sites, filter, facet).map(checkBox);
    swap(title, t(facetTitles[facet]));
    swap(list, boxes.length > 0 ? boxes : h("span", { class: "check quiet" }, t("none")));
  }

  return { el, update };
}

/**
 * filterChips returns a button that removes each chosen value, and a button that removes all values. It returns null
 * if no value is chosen.
 * @param {Filter} filter
 * @param {ChangeFilter} changeFilter
 */
function filterChips(filter, changeFilter) {
  /** @type {(facet: Facet, value: string) => HTMLElement} */
  const chip = (facet, value) => {
    const onclick = () => changeFilter(toggled(filter, facet, value));
    const cross = h("span", { "aria-hidden": "true" }, "×");
    const attributes = { type: "button", class: "chip", title: t("sites.remove"), onclick };
    return h("button", attributes, valueName(facet, value), cross);
  };

  const chips = facets.flatMap((facet) => filter[facet].map((value) => chip(facet, value)));
  if (chips.length === 0) {
    return null;
  }

  const clear = () => changeFilter({ q: "", state: [], label: [], version: [] });
  return [chips, h("button", { type: "button", class: "plain", id: "clear", onclick: clear }, t("sites.clear"))];
}

/**
 * columnHeading returns a heading that sorts by its column. A second click reverses the order.
 * @param {{title: string, order: string}} column
 * @param {Filter} filter
 * @param {ChangeFilter} changeFilter
 */
function columnHeading({ title, order }, filter, changeFilter) {
  if (!order) {
    return h("th", { scope: "col", class: "unsorted" }, t(title));
  }

  const name = order.replace(/^-/, "");
  const reverseOrder = order === name ? "-" + name : name;
  const directions = new Map([
    [name, "ascending"],
    ["-" + name, "descending"],
  ]);

  const onclick = () => changeFilter({ sort: filter.sort === order ? reverseOrder : order });
  const button = h("button", { type: "button", class: "plain", "data-key": "sort " + name, onclick }, t(title));
  return h("th", { scope: "col", "aria-sort": directions.get(filter.sort) }, button);
}

/**
 * tableBody returns the body of the table. It redraws only the rows that have changed, so that one busy site does not
 * disturb the other rows.
 * @param {Filter} filter
 * @param {ChangeFilter} changeFilter
 */
function tableBody(filter, changeFilter) {
  const el = h("tbody");

  /**
   * rows contains the row of each site, with a fingerprint of the data from which it was drawn.
   * @type {Map<string, {el: HTMLElement, fingerprint: string}>}
   */
  const rows = new Map();

  /** @param {string} label */
  function labelButton(label) {
    const onclick = () => changeFilter(toggled(filter, "label", label));
    return h("button", { type: "button", class: "tag", "data-key": label, onclick }, label);
  }

  /**
   * @param {Site} site
   * @param {boolean} isFeedCurrent
   */
  function rowOf(site, isFeedCurrent) {
    const row = rows.get(site.site) ?? { el: h("tr"), fingerprint: "" };
    rows.set(site.site, row);

    const isInContact = isFeedCurrent && !site.stale;
    const texts = [
      agentVersion(site) || "–",
      site.lag > 0 ? t("lag.revisions", count(site.lag)) : "–",
      bytesLeft(site),
      isInContact ? t("just-now") : timeOfDay(site.lastContact) || stateName("unknown"),
    ];
    const fingerprint = JSON.stringify([language(), site.state, site.group, groupName(site.group), site.labels, texts]);
    if (fingerprint === row.fingerprint) {
      return row.el;
    }
    row.fingerprint = fingerprint;

    const values = [
      link("/site/" + site.site, site.site),
      stateWord(site.state, stateName(site.state)),
      groupLink(site.group),
      site.labels.length > 0 ? site.labels.map(labelButton) : "–",
      ...texts,
    ];
    const cells = values.map((value, i) =>
      h("td", { "data-label": t(columns[i].title), class: value === "–" ? "empty" : undefined }, value),
    );
    swap(row.el, cells);
    return row.el;
  }

  /**
   * @param {Site[]} sites
   * @param {boolean} isFeedCurrent
   */
  function update(sites, isFeedCurrent) {
    const wanted = sites.map((site) => rowOf(site, isFeedCurrent));
    const isInOrder = wanted.length === el.childNodes.length && wanted.every((row, i) => row === el.childNodes[i]);
    if (!isInOrder) {
      el.replaceChildren(...wanted);
    }
  }

  return { el, update };
}
