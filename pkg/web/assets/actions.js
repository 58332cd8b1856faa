// The buttons that change something. A reader sees those that their roles allow. Each one opens a dialog that says what
// it does, and the answer of the agent stays there.

import { h, swap } from "./dom.js";
import { ask, change } from "./live.js";
import { command } from "./parts.js";
import { said, textOf } from "./sentences.js";
import { t, stateName } from "./words.js";

/**
 * What a button is about. ref may have several refs, separated by spaces. state is only for the page: a question is
 * withdrawn if that changes while it is open.
 * @typedef {{rollout?: string, group?: string, ref?: string, keep?: string, state?: string}} About
 */

const rolesKept = 30000; // ms after which the page asks again what the reader may do

/** @type {Map<string, {verbs: string[], at: number}>} */
const allowed = new Map();
let redraw = () => {};

/** @type {{key: string, dialog: HTMLDialogElement} | undefined} */
let asking;

const loggedIn = () => Boolean(document.documentElement.dataset.login);

/**
 * may reports whether the reader may use a verb. It is false until the agent has answered.
 * @param {string} verb
 * @param {About} about
 */
function may(verb, { rollout, group = "", ref }) {
  if (!loggedIn()) return false;
  const repositories = [...new Set(ref?.split(" ").map((x) => x.split(":")[0]))].join(" ");
  const query = new URLSearchParams(rollout ? { rollout } : ref ? { ref: repositories } : { group }).toString();
  const known = allowed.get(query) ?? { verbs: [], at: 0 };
  if (Date.now() - known.at > rolesKept) {
    allowed.set(query, Object.assign(known, { at: Date.now() }));
    ask("actions?" + query).then((doc) => { known.verbs = doc.actions; redraw(); }, () => {});
  }
  return known.verbs.includes(verb);
}

/**
 * action returns a button, or null if the reader may not use it.
 * @param {string} verb
 * @param {About} about
 * @param {string} question
 * @param {string} [label]
 */
export const action = (verb, about, question, label = t("act." + verb)) => (may(verb, about)
  ? h("button", { type: "button", class: "act", "data-verb": verb, "data-question": question, "data-key": JSON.stringify({ verb, ...about }) }, label) : null);

// hint tells readers without a login how to get buttons.
export const hint = () => (loggedIn() ? null : h("p", { class: "quiet hint" }, t("act.hint"), " ", command("fanoutctl ui")));

/**
 * fields returns the inputs that a verb needs.
 * @param {string} verb
 * @param {About} about
 */
function fields(verb, about) {
  const timed = verb === "override" || verb === "freeze";
  const hours = [1, 2, 4, 8, 24, 72].map((n) => h("option", { value: n + "h", selected: n === 2 }, t("span.h", n)));
  return [
    verb === "override" && h("label", {}, t("act.rate"), h("input", { type: "text", name: "rate", required: true, placeholder: "10Mbps" })),
    timed && h("label", {}, t("act.for"), h("select", { name: "for" }, hours)),
    (timed || about.rollout) && h("label", {}, t(verb === "freeze" ? "act.reason" : "act.reason.optional"), h("input", { type: "text", name: "reason", required: verb === "freeze" })),
  ];
}

/**
 * outcome describes the answer to a change.
 * @param {string} verb
 * @param {{phase: string, unchanged?: string, except?: number}} doc
 */
function outcome(verb, doc) {
  if (doc.unchanged) return t("act.unchanged", t("act." + verb), said(doc.unchanged));
  return [t("act.done", t("act." + verb)), doc.phase && t("act.phase", stateName(doc.phase)), doc.except && t("act.except." + verb, doc.except)].filter(Boolean).join(" ");
}

/**
 * confirm asks the question of a button, and makes the change if the reader agrees.
 * @param {string} key
 * @param {string} question
 */
function confirm(key, question) {
  const { verb, ...about } = JSON.parse(key);
  const status = h("p", { role: "status" }), inputs = h("div", {}, fields(verb, about));
  const sure = h("button", { class: "act", "data-sure": verb }, t("act." + verb));
  const cancel = h("button", { type: "button", "data-cancel": true, autofocus: true, onclick: () => { dialog.close(); dialog.remove(); } }, t("act.cancel"));
  const form = h("form", {}, h("p", { id: "question" }, question), inputs, status, h("p", { class: "buttons" }, sure, cancel));
  const dialog = h("dialog", { "aria-labelledby": "question", onclose: () => dialog.remove() }, form);
  form.addEventListener("submit", async (/** @type {Event} */ e) => {
    e.preventDefault();
    asking = undefined;
    sure.disabled = true;
    cancel.textContent = t("act.close"); // a change that was sent can't be cancelled
    swap(status, t("act.busy"));
    try {
      swap(status, outcome(verb, await change("actions/" + verb, { ...about, ...Object.fromEntries(new FormData(form)) })));
      sure.remove();
      inputs.remove();
      cancel.focus();
    } catch (err) {
      swap(status, h("span", { class: "bad" }, t("act.failed", t("act." + verb), textOf(err, "message"))));
      sure.disabled = false;
      asking = { key, dialog };
    }
  });
  document.body.append(dialog);
  dialog.showModal();
  asking = { key, dialog };
}

// withdraw disables a question whose button has gone, for example because somebody else has approved that gate.
export function withdraw() {
  if (!asking || [...document.querySelectorAll("[data-verb]")].some((b) => b.getAttribute("data-key") === asking?.key)) return;
  asking.dialog.querySelector("[data-sure]")?.replaceWith(h("span", { class: "bad" }, t("act.withdrawn")));
  asking.dialog.querySelector("form > div")?.remove();
  asking = undefined;
}

/**
 * listen makes the buttons work.
 * @param {() => void} changed is called when the page must be drawn again
 */
export function listen(changed) {
  redraw = changed;
  document.addEventListener("click", (e) => {
    const button = /** @type {Element} */ (e.target).closest("[data-verb]");
    if (button instanceof HTMLElement) confirm(button.dataset.key ?? "", button.dataset.question ?? "");
  });
}
