// A search field and a choice of order, for a list.

import { h } from "./dom.js";
import { t } from "./words.js";

/**
 * finder returns the controls of a list. They are created once, so that they keep their values when the list changes.
 * @template T
 * @param {string} prompt the key of the text in the search field
 * @param {(x: T) => (string | undefined)[]} textsOf returns what an entry is found by
 * @param {Record<string, (a: T, b: T) => number>} orders by the keys of their names; the first is the default
 * @param {() => void} changed
 */
export function finder(prompt, textsOf, orders, changed) {
  const keys = Object.keys(orders), options = keys.map((value) => h("option", { value }));
  const search = h("input", { type: "search", id: "search", autocomplete: "off", spellcheck: "false", oninput: changed });
  const order = h("select", { id: "order", onchange: changed }, options), label = h("label", { for: "order" });
  return {
    el: h("div", { class: "tools" }, h("div", { class: "searching" }, search), h("span", { class: "check" }, label, order)),
    /** @param {KeyboardEvent} e */
    key(e) {
      if (e.key === "/") search.focus();
      return e.key === "/";
    },
    /**
     * find returns the entries that have all the words, in the chosen order.
     * @param {T[]} list
     */
    find(list) {
      if (label.textContent !== t("sort")) { // the language has changed
        label.textContent = t("sort");
        options.forEach((option, i) => { option.textContent = t(keys[i]); });
        search.setAttribute("placeholder", t(prompt));
        search.setAttribute("aria-label", t(prompt));
      }
      /** @type {string[]} */
      const words = search.value.toLowerCase().split(/\s+/);
      return list.filter((x) => words.every((word) => textsOf(x).join(" ").toLowerCase().includes(word))).sort(orders[order.value || keys[0]]);
    },
  };
}
