// The dialog that starts a release. The publisher chooses a version, the tag to move and a plan, reads the preview of
// "fanoutctl promote", and confirms it. The preview contains the form that confirms it, with the digest and with the ID
// of the new rollout. So the dialog can start no other image, and no second rollout.

import { ignoreSecondClick, isAllowed } from "./actions.js";
import { h, stateWord, swap } from "./dom.js";
import { bytes, count, groupName, short, span, timeOfDay } from "./format.js";
import { ask, change } from "./live.js";
import { changeList } from "./review.js";
import { said, textOf } from "./sentences.js";
import { rolloutName } from "./steering.js";
import { stateName, t } from "./words.js";

/** @typedef {import("./repositories.js").Image} Image */

/**
 * A Site is the state of a site before a rollout. seconds is null if the time for the missing bytes is not known.
 * @typedef {object} Site
 * @property {string} site
 * @property {string} wave
 * @property {string} state
 * @property {string} reason
 * @property {number} bytesMissing
 * @property {number | null} seconds
 * @property {{name: string, state: string, detail: string, mend: string}[]} checks
 */

/**
 * @typedef {object} WaveSettings
 * @property {number} maxConcurrent
 * @property {number} maxFailures
 * @property {string} onFailure
 * @property {string} onOffline
 * @property {boolean} [needsCanary]
 * @property {boolean} [awaitHealthy]
 * @property {string[]} [window]
 * @property {string} [windowZone]
 */

/** @typedef {import("./review.js").Wave & WaveSettings} Wave */

/**
 * A Promotion is the answer to a preview or a start. existing means that its rollout was started earlier.
 * @typedef {object} Promotion
 * @property {string} id
 * @property {string} phase
 * @property {string} plan
 * @property {{ref: string, source: string, digest: string}[]} refs
 * @property {Wave[]} waves
 * @property {string[]} warnings
 * @property {import("./review.js").VersionChange[]} [versions]
 * @property {Site[]} [preflight]
 * @property {object[]} [rolledBack]
 * @property {boolean} [existing]
 * @property {Record<string, string>} [confirm]
 */

// The dialog offers this many of a repository's newest tags.
const maxOfferedImages = 500;
// The preview names this many groups of each wave, and this many sites that are not ready.
const maxNamedGroups = 4;
const maxNamedSites = 20;

/**
 * releaseButton returns the button that opens the dialog, or null if the user may not promote in the repository.
 * @param {string} repository
 * @param {string} tag The tag to move, such as "live". If it is empty, the dialog suggests one.
 * @param {string} [version] The tag to promote. If it is not given, the dialog suggests the newest staged one. If it
 *   follows the versions, as "live" does, it is the tag to move instead.
 */
export function releaseButton(repository, tag, version = "") {
  if (!isAllowed("promote", { ref: repository })) {
    return null;
  }

  const attributes = {
    type: "button",
    class: "act",
    "aria-label": t("release.title", tag ? repository + ":" + tag : repository),
    "aria-haspopup": "dialog",
    "data-release": repository,
    "data-key": ["release", repository, tag, version].join(" "),
    onclick: () => new ReleaseDialog(repository).open(tag, version),
  };
  return h("button", attributes, t("release.open"));
}

/** @param {Image} entry */
const tagOf = (entry) => entry.ref.slice(entry.ref.indexOf(":") + 1);

/** @param {Image} entry */
function versionOption(entry) {
  const parts = [tagOf(entry), stateName(entry.staging ?? ""), short(entry.held || entry.digest), timeOfDay(entry.publishedAt)];
  return h("option", { value: tagOf(entry) }, parts.filter(Boolean).join(" · "));
}

/**
 * choiceFields returns the inputs for the version, the tag to move and the plan.
 * @param {Image[]} images The newest image is first.
 * @param {{name: string}[]} plans
 * @param {string} tag
 * @param {string} version
 */
function choiceFields(images, plans, tag, version) {
  const promotedTags = images.filter((entry) => entry.followsVersions).map(tagOf);
  const suggestedTag = tag || promotedTags.find((name) => name === version) || promotedTags[0];

  // A tag that follows the versions is itself a version only if somebody has pushed to it.
  const versions = images.filter((entry) => !entry.followsVersions || entry.staging);
  const offered = versions.length > 0 ? versions : images;
  const suggested =
    offered.find((entry) => tagOf(entry) === version) ?? offered.find((entry) => entry.staging === "staged") ?? offered[0];
  const versionSelect = h("select", { name: "version", required: true }, offered.map(versionOption));
  versionSelect.value = tagOf(suggested);

  const tagInput = h("input", {
    type: "text",
    name: "as",
    value: suggestedTag,
    placeholder: t("release.as.own"),
    maxlength: 128,
    autocomplete: "off",
    autocapitalize: "none",
    spellcheck: "false",
  });
  const tagButtons = promotedTags.map((name) => {
    const choose = () => {
      tagInput.value = name;
    };
    return h("button", { type: "button", class: "chip", onclick: choose }, name);
  });

  const planOptions = [h("option", { value: "" }, t("release.plan.default")), plans.map(({ name }) => h("option", {}, name))];
  const repository = suggested.ref.slice(0, suggested.ref.indexOf(":"));
  const command = `fanoutctl promote REPOSITORY:VERSION --to ${repository} --as ${suggestedTag}`;
  return [
    versions.length === 0 ? h("p", { class: "callout" }, t("release.elsewhere"), " ", h("code", {}, command)) : null,
    h("label", {}, t("release.version"), versionSelect),
    h("label", {}, t("release.as"), tagInput),
    tagButtons.length > 0 ? h("p", { class: "chips" }, h("span", { class: "quiet" }, t("release.as.known")), tagButtons) : null,
    h("label", {}, t("rollout.plan"), h("select", { name: "plan" }, planOptions)),
  ];
}

/**
 * transferText says how much the sites of a wave must fetch, and how long the slowest one takes.
 * @param {Site[]} sites
 */
function transferText(sites) {
  const fetching = sites.filter((site) => site.bytesMissing > 0);
  if (fetching.length === 0) {
    return t("release.fetch.none");
  }

  const total = t("release.fetch", bytes(fetching.reduce((sum, site) => sum + site.bytesMissing, 0)));
  if (fetching.some((site) => site.seconds === null)) {
    return total;
  }
  return total + " · " + t("eta", span(Math.max(...fetching.map((site) => site.seconds ?? 0))));
}

/**
 * plannedWave describes a wave of a preview.
 * @param {Wave} wave
 * @param {Site[]} allSites
 */
function plannedWave(wave, allSites) {
  const sites = allSites.filter((site) => site.wave === wave.name);
  const size = t("tree.sites", count(sites.length), count(wave.groups.length));

  const names = wave.groups.slice(0, maxNamedGroups).map((group) => groupName(group.group));
  if (wave.groups.length > names.length) {
    names.push("+ " + count(wave.groups.length - names.length));
  }

  const onOffline = t(wave.needsCanary ? "offline.canary" : "offline." + wave.onOffline);
  const settings = [
    ...wave.gates.map((gate) => t("release.gate", t("rollout.gate." + gate.kind), t("rollout.gate." + gate.when))),
    wave.window && t("release.window", wave.window.join(", "), wave.windowZone),
    wave.awaitHealthy && t("release.healthy"),
    wave.soakSeconds > 0 && t("rollout.soak.then", span(wave.soakSeconds)),
    t("rollout.limits", wave.maxConcurrent, wave.maxFailures, t("then." + wave.onFailure), onOffline),
  ];
  return h(
    "li",
    {},
    h("div", {}, h("b", {}, wave.name), " · ", size, " · ", transferText(sites)),
    h("div", {}, names.join(", ")),
    h("div", { class: "quiet" }, settings.filter(Boolean).join(" · ")),
  );
}

/** @param {Site} site */
const findingsOf = (site) => site.checks.filter((check) => check.state === "warn" || check.state === "fail");

/** @param {Site} site */
function isReady(site) {
  const isHealthy = ["synced", "syncing", "witness"].includes(site.state);
  return isHealthy && !site.reason && findingsOf(site).length === 0;
}

/** @param {Site} site */
function unreadySite(site) {
  // The reason of a site already says if its agent does not respond.
  const findings = findingsOf(site).filter((check) => check.name !== "agent" || !site.reason);
  return h(
    "li",
    {},
    h("div", { class: "hop" }, h("b", {}, site.site), stateWord(site.state, stateName(site.state))),
    site.reason ? h("div", {}, said(site.reason)) : null,
    findings.map((check) => [
      h("div", {}, said(check.detail)),
      check.mend ? h("div", { class: "quiet" }, t("ref.fix", said(check.mend))) : null,
    ]),
  );
}

/**
 * readiness lists the sites that are not ready, or says that all are.
 * @param {Site[]} sites
 */
function readiness(sites) {
  const unready = sites.filter((site) => !isReady(site));
  if (unready.length === 0) {
    const areAllChecked = sites.length > 0 && sites.every((site) => site.checks.length > 0);
    return areAllChecked ? h("p", {}, stateWord("passed", t("release.ready", count(sites.length)))) : null;
  }

  const omitted = unready.length - maxNamedSites;
  return [
    h("h3", {}, t("release.unready", count(unready.length), count(sites.length))),
    h("ul", { class: "results" }, unready.slice(0, maxNamedSites).map(unreadySite)),
    omitted > 0 ? h("p", { class: "quiet" }, "+ " + count(omitted)) : null,
  ];
}

/** @param {string[]} warnings */
function warningList(warnings) {
  if (warnings.length === 0) {
    return null;
  }

  const items = warnings.map((warning) => h("li", {}, said(warning)));
  return h("div", { class: "callout warnings" }, h("h3", {}, t("release.warnings")), h("ul", {}, items));
}

/** @param {Promotion} preview */
function previewFields(preview) {
  const sites = preview.preflight ?? [];
  const images = preview.refs.map(({ source, digest }) => h("div", {}, h("code", { class: "digest" }, source + "@" + digest)));

  // The command asks about an image that was rolled back, too.
  const checkbox = h("input", { type: "checkbox", name: "again", required: true });
  const rolledBackQuestion = h("label", { class: "check" }, checkbox, t("release.again"));

  return [
    warningList(preview.warnings),
    preview.versions ? changeList(preview.versions) : null,
    readiness(sites),
    h("h3", {}, preview.plan ? t("release.waves", preview.plan) : t("rollout.waves")),
    h("ol", { class: "results" }, preview.waves.map((wave) => plannedWave(wave, sites))),
    h("h3", {}, t("release.exactly")),
    images,
    preview.rolledBack ? rolledBackQuestion : null,
  ];
}

/** ReleaseDialog is the dialog from its opening until it closes. Each of its steps replaces the form in it. */
class ReleaseDialog {
  /** @param {string} repository */
  constructor(repository) {
    this.repository = repository;
    this.heading = h("h2", { id: "question", tabindex: -1 }, t("release.title", repository));
    this.body = h("div");
    this.status = h("p", { role: "status" });

    const attributes = { class: "release", "aria-labelledby": "question", onclose: () => this.dialog.remove() };
    /** @type {HTMLDialogElement} */
    this.dialog = h("dialog", attributes, this.heading, this.body);
    this.dialog.addEventListener("click", ignoreSecondClick, { capture: true });
  }

  /**
   * open shows the dialog, and asks the agent what there is to choose from.
   * @param {string} tag
   * @param {string} version
   */
  async open(tag, version) {
    document.body.append(this.dialog);
    this.dialog.showModal();
    this.show(h("div", {}, this.status, h("p", { class: "buttons" }, this.closeButton("act.cancel"))));
    this.showStatus(t("loading"));

    try {
      const query = new URLSearchParams({ repository: this.repository, sort: "newest", limit: String(maxOfferedImages) });
      const [list, plans] = await Promise.all([ask("images?" + query), ask("plans")]);

      const isTag = (/** @type {Image} */ entry) => !entry.ref.includes("@") && !entry.expired;
      const images = list.images.filter(isTag);
      if (images.length === 0) {
        this.showStatus(t("images.none"));
        return;
      }
      this.showChoices(choiceFields(images, plans.plans, tag, version));
    } catch (err) {
      this.showError(textOf(err, "message"));
    }
  }

  /**
   * showChoices shows the first step. The inputs keep their values if the user returns to it.
   * @param {unknown[]} fields
   */
  showChoices(fields) {
    const submit = h("button", { class: "act primary", "data-preview": true }, t("release.preview"));
    const form = this.formOf(fields, [submit, this.closeButton("act.cancel")], "release.preview.failed", async () => {
      const values = new FormData(form);
      const request = { ref: this.repository + ":" + values.get("version"), as: values.get("as"), plan: values.get("plan") };

      this.showStatus(t("release.checking"));
      const preview = await this.send("preview", request);
      if (preview.existing) {
        this.showRollout(preview, t("release.existing", stateName(preview.phase)), preview.warnings);
      } else {
        this.showPreview(preview, () => this.showChoices(fields));
      }
    });

    this.heading.textContent = t("release.title", this.repository);
    this.show(form);
    form.elements.version.focus();
  }

  /**
   * showPreview shows the second step, which starts the rollout.
   * @param {Promotion} preview
   * @param {() => void} goBack
   */
  showPreview(preview, goBack) {
    const submit = h("button", { class: "act primary", "data-sure": "promote" }, t("release.start"));
    const back = h("button", { type: "button", onclick: goBack }, t("release.back"));
    const cancel = this.closeButton("act.cancel");

    const form = this.formOf(previewFields(preview), [submit, back, cancel], "release.start.failed", async () => {
      // A start that was sent can't be cancelled, even if its answer gets lost.
      back.remove();
      cancel.textContent = t("act.close");

      this.showStatus(t("act.busy"));
      const started = await this.send("promote", preview.confirm);

      const newWarnings = started.warnings.filter((warning) => !preview.warnings.includes(warning));
      const outcome = started.existing ? t("release.existing", stateName(started.phase)) : t("release.started");
      this.showRollout(started, outcome, newWarnings);
    });

    this.heading.textContent = t("release.question", rolloutName(preview));
    this.show(form);
    this.heading.focus();
  }

  /**
   * showRollout shows the last step, which leads to the page of the rollout.
   * @param {Promotion} rollout
   * @param {string} outcome
   * @param {string[]} warnings
   */
  showRollout(rollout, outcome, warnings) {
    const attributes = { class: "button", href: "#/rollout/" + encodeURI(rollout.id), onclick: () => this.dialog.close() };
    const link = h("a", attributes, t("release.show"));

    this.show(h("div", {}, this.status, warningList(warnings), h("p", { class: "buttons" }, link, this.closeButton("act.close"))));
    this.showStatus(outcome);
    link.focus();
  }

  /**
   * send makes a request. Like the command, it repeats the request while a verifier has not finished. The agent waits
   * for some seconds before it gives that answer.
   * @param {string} verb
   * @param {object | undefined} form
   * @returns {Promise<Promotion>}
   */
  async send(verb, form) {
    for (;;) {
      try {
        return await change("actions/" + verb, form);
      } catch (err) {
        const isVerifierRunning = /** @type {{exactCause?: string}} */ (err).exactCause === "verifier-runs";
        if (!isVerifierRunning || !this.dialog.open) {
          throw err;
        }
        this.showStatus(t("release.verifying"));
      }
    }
  }

  /**
   * formOf returns the form of a step. Only one submission runs at a time, and the user can repeat one that has failed.
   * @param {unknown[]} fields
   * @param {HTMLButtonElement[]} buttons The first one submits the form.
   * @param {string} failureKey The key of the text that reports an error of onSubmit.
   * @param {() => Promise<void>} onSubmit
   */
  formOf(fields, buttons, failureKey, onSubmit) {
    const [submit] = buttons;
    const form = h("form", {}, fields, this.status, h("p", { class: "buttons" }, buttons));

    form.addEventListener("submit", async (/** @type {Event} */ event) => {
      event.preventDefault();
      if (submit.disabled) {
        return;
      }

      submit.disabled = true;
      try {
        await onSubmit();
      } catch (err) {
        this.showError(t(failureKey, textOf(err, "message")));
        submit.disabled = false;
        submit.focus();
      }
    });
    return form;
  }

  /** @param {HTMLElement} step */
  show(step) {
    swap(this.status);
    this.body.replaceChildren(step);
    this.dialog.scrollTop = 0;
  }

  /**
   * showStatus shows a message above the buttons. That place may be out of sight in a long preview.
   * @param {string | HTMLElement} message
   */
  showStatus(message) {
    swap(this.status, message);
    this.status.scrollIntoView({ block: "nearest" });
  }

  /** @param {string} message */
  showError(message) {
    this.showStatus(h("span", { class: "bad" }, message));
  }

  /** @param {string} key The key of the button's text. */
  closeButton(key) {
    return h("button", { type: "button", "data-cancel": true, onclick: () => this.dialog.close() }, t(key));
  }
}
