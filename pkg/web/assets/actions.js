// The buttons that change something. A user sees only the buttons that their roles allow. Each button opens a dialog
// that explains the change, asks for confirmation, and then displays the agent's answer.

import { glyph, h, swap } from "./dom.js";
import { ask, change } from "./live.js";
import { command, loading } from "./parts.js";
import { approvalReview } from "./review.js";
import { said, textOf } from "./sentences.js";
import { t, stateName } from "./words.js";

/**
 * A Subject is the object on which a button acts.
 * @typedef {object} Subject
 * @property {string} [rollout]
 * @property {string} [group]
 * @property {string} [ref] One or more refs, separated by spaces.
 * @property {string} [keep]
 * @property {boolean} [isDestructive] Only the page uses it: in this state, an otherwise safe verb does harm.
 * @property {string} [state] Only the page uses it: an open dialog is withdrawn if the state changes.
 */

const permissionsMaxAgeMs = 30000;
const durationChoicesInHours = [1, 2, 4, 8, 24, 72];
const defaultDurationInHours = 2;

// A safe verb is the usual way to continue. A destructive verb ends a rollout or takes images away from the sites.
const safeVerbs = ["approve", "resume", "restore"];
const destructiveVerbs = ["reject", "abort", "rollback", "allow"];

/**
 * permissions caches the verbs that the user may use, by the query that asked the agent for them.
 * @type {Map<string, {verbs: string[], requestedAt: number}>}
 */
const permissions = new Map();

/**
 * pending is the dialog that waits for the user's confirmation, with the data-key of the button that opened it.
 * @type {{key: string, dialog: HTMLDialogElement} | undefined}
 */
let pending;

let redraw = () => {};

const isLoggedIn = () => Boolean(document.documentElement.dataset.login);

/**
 * permissionScope returns the query parameters that ask for the permissions on a subject.
 * @param {Subject} subject
 * @returns {Record<string, string>}
 */
function permissionScope({ rollout, group = "", ref }) {
  if (rollout) {
    return { rollout };
  }
  if (ref) {
    const repositories = new Set(ref.split(" ").map((name) => name.split(":")[0]));
    return { ref: [...repositories].join(" ") };
  }
  return { group };
}

/**
 * isAllowed reports whether the user may use a verb on a subject. It asks the agent in the background, and returns
 * false until the first answer has arrived.
 * @param {string} verb
 * @param {Subject} subject
 */
export function isAllowed(verb, subject) {
  if (!isLoggedIn()) {
    return false;
  }

  const query = new URLSearchParams(permissionScope(subject)).toString();
  const cached = permissions.get(query) ?? { verbs: [], requestedAt: 0 };
  if (Date.now() - cached.requestedAt > permissionsMaxAgeMs) {
    cached.requestedAt = Date.now();
    permissions.set(query, cached);
    ask("actions?" + query).then(
      (doc) => {
        cached.verbs = doc.actions;
        redraw();
      },
      () => {}, // The request is repeated when the entry expires.
    );
  }
  return cached.verbs.includes(verb);
}

/**
 * buttonOf returns a button that looks safe, destructive or neutral. A destructive one also has a sign, since its
 * colour is not enough.
 * @param {string} verb
 * @param {Subject} subject
 * @param {object} attributes
 * @param {string} label
 */
function buttonOf(verb, subject, attributes, label) {
  if (subject.isDestructive || destructiveVerbs.includes(verb)) {
    return h("button", { ...attributes, class: "act danger" }, glyph("failed", 14), label);
  }
  return h("button", { ...attributes, class: safeVerbs.includes(verb) ? "act primary" : "act" }, label);
}

/**
 * action returns a button, or null if the user may not use it.
 * @param {string} verb
 * @param {Subject} subject
 * @param {string} question The text of the confirmation dialog.
 * @param {string} [label]
 */
export function action(verb, subject, question, label = t("act." + verb)) {
  if (!isAllowed(verb, subject)) {
    return null;
  }

  const attributes = {
    type: "button",
    "data-verb": verb,
    "data-question": question,
    "data-key": JSON.stringify({ verb, ...subject }),
  };
  return buttonOf(verb, subject, attributes, label);
}

/** hint returns a note on how to get the buttons, or null if the user is logged in. */
export function hint() {
  if (isLoggedIn()) {
    return null;
  }
  return h("p", { class: "quiet hint" }, t("act.hint"), " ", command("fanoutctl ui"));
}

/**
 * formFields returns the inputs that a verb needs.
 * @param {string} verb
 * @param {Subject} subject
 */
function formFields(verb, subject) {
  const isFreeze = verb === "freeze";
  const hasDuration = verb === "override" || isFreeze;
  const fields = [];

  if (verb === "override") {
    const rate = h("input", { type: "text", name: "rate", required: true, placeholder: "10Mbps" });
    fields.push(h("label", {}, t("act.rate"), rate));
  }
  if (hasDuration) {
    const options = durationChoicesInHours.map((hours) =>
      h("option", { value: hours + "h", selected: hours === defaultDurationInHours }, t("span.h", hours)),
    );
    fields.push(h("label", {}, t("act.for"), h("select", { name: "for" }, options)));
  }
  if (hasDuration || subject.rollout) {
    const reason = h("input", { type: "text", name: "reason", required: isFreeze });
    fields.push(h("label", {}, t(isFreeze ? "act.reason" : "act.reason.optional"), reason));
  }
  return fields;
}

/**
 * outcomeText describes the agent's answer to a change.
 * @param {string} verb
 * @param {{phase: string, unchanged?: string, except?: number}} answer
 */
function outcomeText(verb, answer) {
  if (answer.unchanged) {
    return t("act.unchanged", t("act." + verb), said(answer.unchanged));
  }

  const sentences = [
    t("act.done", t("act." + verb)),
    answer.phase && t("act.phase", stateName(answer.phase)),
    answer.except && t("act.except." + verb, answer.except),
  ];
  return sentences.filter(Boolean).join(" ");
}

/**
 * ignoreSecondClick keeps a double click from pressing a button that its first click has brought under the pointer.
 * @param {MouseEvent} event
 */
export function ignoreSecondClick(event) {
  const isOnButton = /** @type {Element} */ (event.target).closest(".buttons") !== null;
  if (isOnButton && event.detail > 1) {
    event.preventDefault();
    event.stopPropagation();
  }
}

/**
 * openDialog asks the question of a button, and makes the change if the user agrees.
 * @param {string} key The button's data-key, which contains its verb and subject as JSON.
 * @param {string} question
 */
function openDialog(key, question) {
  const { verb, ...subject } = JSON.parse(key);
  const close = () => {
    dialog.close();
    dialog.remove();
  };

  const status = h("p", { role: "status" });
  const inputs = h("div", {}, formFields(verb, subject));
  const submit = buttonOf(verb, subject, { "data-sure": verb }, t("act." + verb));
  const cancel = h("button", { type: "button", "data-cancel": true, autofocus: true, onclick: close }, t("act.cancel"));
  const buttons = h("p", { class: "buttons" }, submit, cancel);
  const form = h("form", {}, h("p", { id: "question" }, question), inputs, status, buttons);
  const dialog = h("dialog", { "aria-labelledby": "question", onclose: () => dialog.remove() }, form);

  dialog.addEventListener("click", ignoreSecondClick, { capture: true });
  form.addEventListener("submit", async (/** @type {Event} */ event) => {
    event.preventDefault();
    pending = undefined;
    submit.disabled = true;
    cancel.textContent = t("act.close"); // A change that was sent can't be cancelled.
    swap(status, t("act.busy"));

    try {
      const values = Object.fromEntries(new FormData(form));
      const answer = await change("actions/" + verb, { ...subject, ...values });
      swap(status, outcomeText(verb, answer));
      submit.remove();
      inputs.remove();
      cancel.focus();
    } catch (err) {
      const message = t("act.failed", t("act." + verb), textOf(err, "message"));
      swap(status, h("span", { class: "bad" }, message));
      status.scrollIntoView({ block: "nearest" });
      submit.disabled = false;
      pending = { key, dialog };
    }
  });

  document.body.append(dialog);
  dialog.showModal();
  pending = { key, dialog };

  if (verb === "approve") {
    showReview(subject.rollout, inputs, submit);
  }
}

/**
 * showReview adds to the dialog of an approval what the rollout changes, and what its earlier waves have shown. The
 * button that approves appears only then. It also appears if the request fails, below the error.
 * @param {string} id The ID of the rollout.
 * @param {HTMLElement} inputs
 * @param {HTMLElement} submit
 */
async function showReview(id, inputs, submit) {
  const review = h("div", { class: "review" }, loading());
  inputs.prepend(review);
  submit.hidden = true;

  try {
    swap(review, approvalReview(await ask("rollouts/" + encodeURIComponent(id))));
  } catch (err) {
    swap(review, h("p", { class: "bad" }, textOf(err, "message")));
  }
  submit.hidden = false;
}

/**
 * withdraw disables the open dialog if its button is no longer on the page, for example because somebody else has
 * approved the same gate.
 */
export function withdraw() {
  if (!pending) {
    return;
  }

  const { key, dialog } = pending;
  const buttons = [...document.querySelectorAll("[data-verb]")];
  if (buttons.some((button) => button.getAttribute("data-key") === key)) {
    return;
  }

  dialog.querySelector("[data-sure]")?.replaceWith(h("span", { class: "bad" }, t("act.withdrawn")));
  dialog.querySelector("form > div")?.remove();
  pending = undefined;
}

/**
 * listen installs the click handler for all buttons.
 * @param {() => void} onChange Is called when the page must be drawn again.
 */
export function listen(onChange) {
  redraw = onChange;
  document.addEventListener("click", (event) => {
    const button = /** @type {Element} */ (event.target).closest("[data-verb]");
    if (button instanceof HTMLElement) {
      openDialog(button.dataset.key ?? "", button.dataset.question ?? "");
    }
  });
}
