// Displays what a person must know in order to start or approve a release: the images that change, where they come
// from, the verdict of the verifiers, and the results of the earlier waves.

import { h, stateWord } from "./dom.js";
import { count, groupName, span, stamp } from "./format.js";
import { image } from "./parts.js";
import { groupNotes } from "./running.js";
import { said } from "./sentences.js";
import { phasesOf, waveWords } from "./wave-bar.js";
import { stateName, t } from "./words.js";

/**
 * An ImageVersion describes an image. Whoever builds the image chooses its version, revision and source.
 * @typedef {object} ImageVersion
 * @property {string} digest It is empty if there is no image.
 * @property {string} version
 * @property {string} revision
 * @property {string} [source]
 * @property {string} [created]
 */

/**
 * A Replaced is an image that some groups have before a rollout. If tag is set, the groups lack the promoted ref, and
 * the image is that of this other tag.
 * @typedef {{image: ImageVersion, waves: string[], groups: number, tag: string, backwards: boolean}} Replaced
 */

/**
 * @typedef {object} VersionChange
 * @property {string} ref
 * @property {ImageVersion} to
 * @property {Replaced[]} now
 * @property {{result: string, verifiers?: string[]}} [verdict]
 */

/**
 * @typedef {object} Gate
 * @property {string} kind
 * @property {string} when
 * @property {string} result
 * @property {string} [url]
 * @property {string} [by]
 * @property {string} [skipped]
 * @property {string} [detail]
 * @property {{successCondition?: string, failureCondition?: string, answers: {value: string}[]}} [metric]
 */

/** @typedef {{group: string, phase: string, reason: string, running?: {state: string, summary: string}}} Group */

/**
 * @typedef {object} Wave
 * @property {string} name
 * @property {string} phase
 * @property {Group[]} groups
 * @property {Gate[]} gates
 * @property {number} soakSeconds
 * @property {number} soakedSeconds
 */

// A longer list of changes is folded after this many refs.
const maxOpenChanges = 3;
// A wave names at most this many groups that need attention.
const maxNamedGroups = 5;

/** @type {Record<string, {state: string, key: string}>} */
const verdicts = {
  admitted: { state: "passed", key: "review.admitted" },
  overridden: { state: "waiting", key: "review.overridden" },
  missing: { state: "failed", key: "review.missing" },
  "not-required": { state: "skipped", key: "review.unverified" },
};

/**
 * isWebAddress reports whether a text from an image may become a link. It must be a complete http or https address
 * without a login. It must also be plain ASCII, so that the link leads to the host that the reader sees.
 * @param {string} text
 */
function isWebAddress(text) {
  if (!/^https?:\/\/[\w[][!-~]*$/i.test(text) || text.includes("\\")) {
    return false;
  }

  try {
    const address = new URL(text);
    return address.username === "" && address.password === "";
  } catch {
    return false;
  }
}

/** @param {string} source */
function sourceOf(source) {
  if (!isWebAddress(source)) {
    return h("bdi", {}, source);
  }
  return h("a", { href: source, target: "_blank", rel: "noopener noreferrer" }, source);
}

/** @param {VersionChange["verdict"]} verdict */
function verdictOf(verdict) {
  const known = verdict && verdicts[verdict.result];
  if (!known) {
    return null;
  }
  return stateWord(known.state, t(known.key, (verdict.verifiers ?? []).join(", ")));
}

/**
 * replacedLine describes an image that a change replaces, and says where.
 * @param {Replaced} replaced
 * @param {VersionChange} change
 */
function replacedLine(replaced, change) {
  const { digest, version, revision } = replaced.image;
  const hasTag = digest !== "" && !replaced.tag;
  const isSameImage = hasTag && digest === change.to.digest;

  const notes = [
    hasTag && revision ? t("review.commit.of", revision) : "",
    change.now.length > 1 ? t("review.where", count(replaced.groups), replaced.waves.join(", ")) : "",
    isSameImage ? t("review.same") : "",
  ];
  return h(
    "div",
    {},
    hasTag ? image(digest, version) : t("review.new"),
    notes.filter(Boolean).map((note) => h("span", { class: "quiet" }, " · ", h("bdi", {}, note))),
    replaced.backwards ? h("div", {}, stateWord("failed", t("review.older"))) : null,
  );
}

/** @param {VersionChange} change */
function changeCard(change) {
  const { digest, version, revision, source, created } = change.to;
  const facts = [
    [t("review.from"), change.now.length > 0 && change.now.map((replaced) => replacedLine(replaced, change))],
    [t("review.to"), image(digest, version)],
    [t("review.commit"), revision && h("code", {}, h("bdi", {}, revision))],
    [t("review.source"), source && sourceOf(source)],
    [t("review.built"), stamp(created)],
    [t("review.verdict"), verdictOf(change.verdict)],
  ];

  const rows = facts.filter(([, value]) => value).map(([name, value]) => [h("dt", {}, name), h("dd", {}, value)]);
  return h("li", {}, h("h3", {}, h("code", {}, change.ref)), h("dl", {}, rows));
}

/**
 * changeList describes how a rollout changes each of its refs. Those without a verdict or with an older image come first.
 * @param {VersionChange[]} changes
 */
export function changeList(changes) {
  /** @param {VersionChange} change */
  const needsAttention = (change) =>
    ["missing", "overridden"].includes(change.verdict?.result ?? "") || change.now.some((replaced) => replaced.backwards);
  const sorted = [...changes].sort((a, b) => Number(needsAttention(b)) - Number(needsAttention(a)));

  /** @param {VersionChange[]} some */
  const listOf = (some) => h("ul", { class: "changes" }, some.map(changeCard));
  const folded = sorted.slice(maxOpenChanges);
  if (folded.length === 0) {
    return listOf(sorted);
  }

  const summary = h("summary", { "data-key": "more changes" }, t("review.more", folded.length));
  return [listOf(sorted.slice(0, maxOpenChanges)), h("details", {}, summary, listOf(folded))];
}

/**
 * metricNotes returns the conditions of a check, and its answers before the one in the detail, which follows.
 * @param {Gate} gate
 */
function metricNotes({ metric, detail }) {
  if (!metric) {
    return null;
  }

  const conditions = [
    [t("rollout.gate.success"), metric.successCondition],
    [t("rollout.gate.failure"), metric.failureCondition],
  ];
  const earlier = detail?.startsWith("result ") ? metric.answers.slice(0, -1) : metric.answers;
  return [
    conditions.filter(([, condition]) => condition).map(([word, condition]) => [` · ${word} `, h("code", {}, condition)]),
    detail ? " · " + earlier.map((answer) => answer.value + " →").join(" ") : null,
  ];
}

/**
 * gateNote returns the list item for a gate of a wave.
 * @param {Gate} gate
 */
export function gateNote(gate) {
  const name = t("rollout.gate", t("rollout.gate." + gate.kind), t("rollout.gate." + gate.when), stateName(gate.result));
  return h(
    "li",
    {},
    stateWord(gate.result, name),
    gate.url ? [" ", h("code", {}, gate.url)] : null,
    metricNotes(gate),
    gate.by ? " · " + t("rollouts.by", gate.by) : null,
    gate.skipped ? " · " + t("rollout.skipped", said(gate.skipped)) : null,
    gate.detail ? h("span", { class: "quiet" }, " ", said(gate.detail)) : null,
  );
}

/**
 * waveResult says what a wave has shown: how its groups ended, how long it soaked, what the clusters and the checks
 * reported, and which groups need attention.
 * @param {Wave} wave
 */
function waveResult(wave) {
  const reporting = wave.groups.filter((group) => group.running);
  const healthy = reporting.filter((group) => group.running?.state === "healthy");
  const summary = [
    waveWords(phasesOf(wave.groups)),
    wave.soakedSeconds > 0 ? t("review.soaked", span(wave.soakedSeconds)) : "",
    reporting.length > 0 ? t("review.healthy", count(healthy.length), count(wave.groups.length)) : t("review.unreported"),
  ];

  /** @param {Group} group */
  const needsAttention = (group) => group.phase !== "succeeded" || (reporting.includes(group) && !healthy.includes(group));
  const unwell = wave.groups.filter(needsAttention);
  const groups = unwell
    .slice(0, maxNamedGroups)
    .map((group) => h("li", { class: "groupchip" }, h("b", {}, groupName(group.group)), stateName(group.phase), groupNotes({}, group)));
  const omitted = unwell.length - groups.length;

  const decidedGates = wave.gates.filter((gate) => gate.result !== "pending" && gate.result !== "waiting");
  return h(
    "li",
    {},
    h("div", { class: "hop" }, h("b", {}, wave.name), stateWord(wave.phase, stateName(wave.phase))),
    h("div", {}, summary.filter(Boolean).join(" · ")),
    h("ul", { class: "notes" }, groups, omitted > 0 ? h("li", {}, "+ " + count(omitted)) : null, decidedGates.map(gateNote)),
  );
}

/**
 * resultsSoFar lists the waves that have had the release. That includes the current wave if its approval comes after it.
 * @param {{waveNumber: number}} rollout
 * @param {Wave[]} waves
 */
export function resultsSoFar(rollout, waves) {
  /** @param {Gate} gate */
  const waitsAfterWave = (gate) => gate.when === "after" && gate.result === "waiting";
  const isCurrentReleased = waves[rollout.waveNumber - 1]?.gates.some(waitsAfterWave);
  const released = waves.slice(0, isCurrentReleased ? rollout.waveNumber : rollout.waveNumber - 1);

  // A reader who may view only one region gets the other waves without their groups.
  const visible = released.filter((wave) => wave.groups.length > 0);
  if (visible.length === 0) {
    return h("p", {}, t(released.length === 0 ? "review.first" : "rollout.groups.none"));
  }
  return [h("h3", {}, t("review.waves")), h("ol", { class: "results" }, visible.map(waveResult))];
}

/**
 * approvalReview returns what the dialog of an approval shows about a rollout.
 * @param {{waveNumber: number, waves: Wave[], versions?: VersionChange[]}} rollout
 */
export function approvalReview(rollout) {
  return [rollout.versions ? changeList(rollout.versions) : null, resultsSoFar(rollout, rollout.waves)];
}
