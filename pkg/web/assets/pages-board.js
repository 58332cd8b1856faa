// The board: which version of each application each region has. It keeps its filters and its open cell in the address.

import { addressOf, readQuery } from "./address.js";
import { boardOf, clustersOf, filtered } from "./board.js";
import { cellContent, siteTable } from "./board-cell.js";
import { h, swap } from "./dom.js";
import { focusOnSlash } from "./finder.js";
import { ago, count, fullName, nameOf } from "./format.js";
import { command, link, loading } from "./parts.js";
import { releaseButton } from "./release.js";
import { said } from "./sentences.js";
import { language, t } from "./words.js";

/**
 * @typedef {import("./board.js").Application} Application
 * @typedef {import("./board.js").Board} Board
 * @typedef {import("./board.js").Column} Column
 */

/**
 * A View is what the user has chosen. The cell of the application app in the column in is open.
 * @typedef {{q: string, differs: string, app: string, in: string}} View
 * @typedef {(changes: Partial<View>) => void} ChangeView
 */

/** @returns {View} */
function viewFromAddress() {
  const query = readQuery();
  return {
    q: query.get("q") ?? "",
    differs: query.get("differs") ?? "",
    app: query.get("app") ?? "",
    in: query.get("in") ?? "",
  };
}

/**
 * boardPage returns the page with the board.
 * @param {import("./live.js").Live} live
 */
export function boardPage(live) {
  const view = viewFromAddress();

  const headline = h("div");
  const search = h("input", {
    type: "search",
    id: "search",
    autocomplete: "off",
    spellcheck: "false",
    value: view.q,
    oninput: () => changeView({ q: search.value }),
  });
  const differs = h("input", {
    type: "checkbox",
    id: "differs",
    checked: view.differs !== "",
    onchange: () => changeView({ differs: differs.checked ? "1" : "" }),
  });
  const differsLabel = h("label", { for: "differs" });
  const tools = h("div", { class: "tools" }, h("div", { class: "searching" }, search), h("span", { class: "check" }, differs, differsLabel));

  const grid = boardGrid(view, changeView);
  const note = h("div");

  /** @type {ChangeView} */
  function changeView(changes) {
    Object.assign(view, changes);
    update();
    history.replaceState(null, "", addressOf("/versions", view));
  }

  function update() {
    const all = boardOf(live.get("versions"));
    const found = filtered(all, view.q, view.differs !== "");
    const error = live.error("versions");

    swap(headline, headlineContent(all, live.now()), error ? h("p", { class: "callout" }, t("outdated", said(error.message))) : null);
    search.setAttribute("placeholder", t("board.search"));
    search.setAttribute("aria-label", t("board.search"));
    swap(differsLabel, t("board.differs"));
    tools.hidden = all.applications.length === 0;

    grid.update(found, live.now());
    grid.el.hidden = found.applications.length === 0;

    if (found.applications.length > 0 || error) {
      swap(note);
    } else {
      swap(note, live.get("versions") ? emptyNote(all, view) : loading());
    }
  }

  return {
    feeds: ["tree", "versions"],
    title: () => t("nav.versions"),
    update,
    el: h("div", { class: "page board" }, headline, tools, grid.el, note),
    key: (/** @type {KeyboardEvent} */ event) => focusOnSlash(event, search),
  };
}

/**
 * headlineContent returns the title, a summary, and the age of the answers about the clusters.
 * @param {Board} board
 * @param {number} now
 */
function headlineContent(board, now) {
  const total = board.applications.length;
  const different = board.applications.filter((app) => app.cells.some((cell) => cell.differs)).length;
  const summary = total > 0 ? t("board.sum", total, count(different)) : "";

  const { oldest, silent, asking } = clustersOf(board.columns);
  const clusters = [
    oldest && t("board.age", ago(oldest, now)),
    asking > 0 && t("board.age.asking", asking),
    silent > 0 && t("board.age.silent", silent),
  ];
  return h("div", { class: "headline" },
    h("h1", {}, t("nav.versions")),
    h("p", { class: "sum", role: "status" }, summary),
    h("p", { class: "sum", id: "clusters-age" }, clusters.filter(Boolean).join(" ")));
}

/**
 * emptyNote says why the board has no rows.
 * @param {Board} board
 * @param {View} view
 */
function emptyNote(board, view) {
  if (board.applications.length === 0) {
    return h("p", { class: "quiet" }, t("board.empty"), " ", command("fanoutctl promote shop/web:1.0 --as live"));
  }
  return h("p", { class: "calm-note" }, t(view.q ? "board.nomatch" : "board.same"));
}

/**
 * boardGrid returns the table. It redraws only the rows that have changed.
 * @param {View} view
 * @param {ChangeView} changeView
 */
function boardGrid(view, changeView) {
  const headings = h("tr");
  const body = h("tbody", { onkeydown: onKey });
  const el = h("div", { class: "board-wrap" }, h("table", {}, h("thead", {}, headings), body));
  const details = h("div", { class: "board-sites", id: "board-sites", role: "region" });
  const detailsCell = h("td", {}, details);
  const detailsRow = h("tr", { class: "board-open" }, detailsCell);

  /**
   * rows has the row of each application, with the data from which it was drawn. A changed application is a new object.
   * @type {Map<string, {el: HTMLElement, app?: Application, fingerprint?: string}>}
   */
  const rows = new Map();

  /** @param {KeyboardEvent} event */
  function onKey(event) {
    if (event.key === "Escape" && view.app) {
      body.querySelector("[aria-expanded=true]")?.focus();
      changeView({ app: "", in: "" });
      return;
    }

    const next = neighbour(/** @type {HTMLElement} */ (event.target), event.key);
    if (next) {
      event.preventDefault();
      next.focus();
    }
  }

  /**
   * @param {Application} app
   * @param {Column} column
   * @param {boolean} isFirst Only the first cell of a row and the open one are stops for the Tab key.
   */
  function cellOf(app, column, isFirst) {
    const cell = app.cells.find((other) => other.group === column.group);
    if (!cell) {
      return h("td");
    }

    const isOpen = view.app === app.name && view.in === column.group;
    const toggle = () => {
      const wasOpen = view.app === app.name && view.in === column.group;
      changeView(wasOpen ? { app: "", in: "" } : { app: app.name, in: column.group });
    };
    const button = h("button", {
      type: "button",
      class: cell.differs ? "board-cell differs" : "board-cell",
      tabindex: isFirst || isOpen ? 0 : -1,
      "aria-expanded": String(isOpen),
      "data-key": "cell " + column.group,
      onclick: toggle,
    }, cellContent(cell));
    return h("td", {}, button);
  }

  /**
   * @param {Application} app
   * @param {Column[]} columns
   */
  function rowOf(app, columns) {
    const key = app.repository + " " + app.name;
    const row = rows.get(key) ?? { el: h("tr"), app: undefined, fingerprint: undefined };
    rows.set(key, row);

    const release = app.repository ? releaseButton(app.repository, app.tag ?? "") : null;
    const openColumn = view.app === app.name ? view.in : "";
    const fingerprint = [language(), openColumn, release !== null, ...columns.map((column) => column.group)].join(" ");
    if (row.app !== app || row.fingerprint !== fingerprint) {
      row.app = app;
      row.fingerprint = fingerprint;

      const first = columns.find((column) => app.cells.some((cell) => cell.group === column.group));
      const heading = h("th", { scope: "row" }, h("div", {}, applicationName(app), release));
      swap(row.el, heading, columns.map((column) => cellOf(app, column, column === first)));
    }
    return row.el;
  }

  /**
   * drawDetails fills the row below the open cell. It reports whether the application has that cell.
   * @param {Application} app
   * @param {Column[]} columns
   * @param {number} now
   */
  function drawDetails(app, columns, now) {
    const cell = app.cells.find((other) => other.group === view.in);
    const column = columns.find((other) => other.group === view.in);
    if (app.name !== view.app || !cell || !column) {
      return false;
    }

    const title = t("board.at", app.name, fullName(column.group));
    detailsCell.setAttribute("colspan", String(columns.length + 1));
    details.setAttribute("aria-label", title);
    swap(details, h("h2", {}, title), siteTable(app, cell, column, now));
    return true;
  }

  /**
   * @param {Board} board
   * @param {number} now
   */
  function update({ applications, columns }, now) {
    const columnHeadings = columns.map(({ group }) => h("th", { scope: "col", title: group }, link("/group/" + group, nameOf(group))));
    swap(headings, h("th", { scope: "col" }, t("board.application")), columnHeadings);

    const wanted = applications.flatMap((app) => [rowOf(app, columns), ...(drawDetails(app, columns, now) ? [detailsRow] : [])]);
    replaceRows(body, wanted);
  }

  return { el, update };
}

/**
 * replaceRows gives a table body the wanted rows. It moves no row that stays, since that row would lose the focus.
 * @param {HTMLElement} body
 * @param {HTMLElement[]} wanted
 */
function replaceRows(body, wanted) {
  for (const row of [...body.childNodes]) {
    if (!wanted.some((other) => other === row)) {
      row.remove();
    }
  }
  wanted.forEach((row, i) => {
    if (body.childNodes[i] !== row) {
      body.insertBefore(row, body.childNodes[i] ?? null);
    }
  });
}

/** @param {Application} app */
function applicationName(app) {
  if (!app.repository) {
    return h("b", {}, app.name);
  }
  const address = app.tag ? "#/ref/" + encodeURI(app.name) : addressOf("/images", { repository: app.repository });
  return h("a", { class: "mono", href: address, "data-key": "name" }, app.name);
}

/**
 * neighbour returns the cell to which an arrow key leads from a cell, if there is one. It skips empty places.
 * @param {HTMLElement} from
 * @param {string} key
 */
function neighbour(from, key) {
  if (!from.matches(".board-cell")) {
    return undefined;
  }

  const isHorizontal = key === "ArrowLeft" || key === "ArrowRight";
  const isVertical = key === "ArrowUp" || key === "ArrowDown";
  if (!isHorizontal && !isVertical) {
    return undefined;
  }

  /** @type {HTMLElement[]} */
  const cells = Array.from(from.closest(isHorizontal ? "tr" : "tbody")?.querySelectorAll(".board-cell") ?? []);
  const line = cells.filter((cell) => isHorizontal || cell.dataset.key === from.dataset.key);
  const step = key === "ArrowRight" || key === "ArrowDown" ? 1 : -1;
  return line[line.indexOf(from) + step];
}
