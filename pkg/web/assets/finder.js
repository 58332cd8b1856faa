// The controls with which a user searches and sorts a list.

import { h } from "./dom.js";
import { t } from "./words.js";

/**
 * focusOnSlash focuses a search field if the key is "/". It reports whether it has handled the key.
 * @param {KeyboardEvent} event
 * @param {HTMLElement} search
 */
export function focusOnSlash(event, search) {
  if (event.key !== "/") {
    return false;
  }
  search.focus();
  return true;
}

/**
 * finder returns a search field and a choice of order. They are created once, so that they keep their values when the
 * list changes.
 * @template T
 * @param {string} promptKey The translation key of the placeholder in the search field.
 * @param {(entry: T) => (string | undefined)[]} textsOf Returns the texts of an entry that are searched.
 * @param {Record<string, (a: T, b: T) => number>} orders The comparison functions, by the translation keys of their
 *   names. The first is the default.
 * @param {() => void} onChange
 */
export function finder(promptKey, textsOf, orders, onChange) {
  const orderKeys = Object.keys(orders);
  const options = orderKeys.map((value) => h("option", { value }));
  const order = h("select", { id: "order", onchange: onChange }, options);
  const label = h("label", { for: "order" });
  const search = h("input", {
    type: "search",
    id: "search",
    autocomplete: "off",
    spellcheck: "false",
    oninput: onChange,
  });

  function translateControls() {
    label.textContent = t("sort");
    options.forEach((option, i) => {
      option.textContent = t(orderKeys[i]);
    });
    search.setAttribute("placeholder", t(promptKey));
    search.setAttribute("aria-label", t(promptKey));
  }

  /**
   * find returns the entries that contain all words of the search, in the chosen order.
   * @param {T[]} list
   */
  function find(list) {
    const hasLanguageChanged = label.textContent !== t("sort");
    if (hasLanguageChanged) {
      translateControls();
    }

    /** @type {string[]} */
    const words = search.value.toLowerCase().split(/\s+/);
    const found = list.filter((entry) => {
      const text = textsOf(entry).join(" ").toLowerCase();
      return words.every((word) => text.includes(word));
    });
    return found.sort(orders[order.value || orderKeys[0]]);
  }

  const searchBox = h("div", { class: "searching" }, search);
  const orderBox = h("span", { class: "check" }, label, order);
  return {
    el: h("div", { class: "tools" }, searchBox, orderBox),
    key: (/** @type {KeyboardEvent} */ event) => focusOnSlash(event, search),
    find,
  };
}
