// The list of rollouts, and the page of one rollout: its waves with their progress and soak time countdowns.

import { h, s, stateWord, swap, glyph } from "./dom.js";
import { kindOf, severity } from "./states.js";
import { hint } from "./actions.js";
import { finder } from "./finder.js";
import { clock, fullName, moment, nameOf, short, span, stamp, timeOfDay } from "./format.js";
import { groupsOf } from "./fabric.js";
import { isUnfinished, regionalCard, regionalOf } from "./regional.js";
import { changeList, gateNote, resultsSoFar } from "./review.js";
import { groupNotes } from "./running.js";
import { said, textOf } from "./sentences.js";
import { inBarOrder, phasesOf, waveBar, waveWords } from "./wave-bar.js";
import { t, stateName } from "./words.js";
import { over, retry, rolloutName, rolloutsOf, skip, sourceTag, steer, verbOf } from "./steering.js";
import { command, facts, groupLink, image, link, loading, refLink, section, siteLink, table, withCommands } from "./parts.js";

const mostOnFrontPage = 3;
const manyGroups = 18; // with this many groups, a wave shows marks, and names only groups that are not done

// urgency is highest for rollouts that wait for a person, and lowest for those that have ended.
const urgency = (r) => (verbOf[r.phase] || r.awaited ? 2 : over.has(r.phase) ? 0 : 1);

export function rolloutsPage(live) {
  const head = h("div"), out = h("div");
  const tools = finder("rollouts.search", (r) => [r.id, rolloutName(r), ...r.refs.flatMap((x) => [x.ref, x.source, x.digest]), stateName(r.phase), r.plan, r.actor], {
    "sort.newest": () => 0, "sort.oldest": (a, b) => Date.parse(a.started) - Date.parse(b.started),
    "sort.waiting": (a, b) => urgency(b) - urgency(a), "sort.name": (a, b) => rolloutName(a).localeCompare(rolloutName(b), "en", { numeric: true }),
  }, update);
  function update() {
    const error = live.error("rollouts"), all = rolloutsOf(live), list = tools.find(all);
    tools.el.hidden = all.length === 0;
    swap(head, h("div", { class: "headline" }, h("h1", {}, t("rollouts.title"))),
      error ? h("p", { class: "callout" }, error.code === "FailedPrecondition" ? t("rollouts.hq") : said(error.message)) : null);
    const regional = regionalOf(live), belowHeadquarters = groupsOf(live.get("tree"))[0]?.tier > 0;
    if (regional.length > 0) return swap(out, h("p", { class: "quiet" }, t("regional.about")), h("ul", { class: "cards" }, regional.map(regionalCard)));
    swap(out, !live.get("rollouts") ? loading() : list.length > 0 || error ? h("ul", { class: "cards" }, list.map(rolloutCard))
      : h("p", { class: "calm-note" }, all.length > 0 ? t("tree.search.none") : withCommands(t(belowHeadquarters ? "regional.none" : "rollouts.none"))));
  }
  return { feeds: ["tree", "rollouts"], title: () => t("rollouts.title"), el: h("div", { class: "page" }, head, tools.el, out), key: tools.key, update };
}

// runningRollouts returns the section of the front page, or null. An agent below headquarters does not know whether a
// rollout has ended, so it shows those that are unfinished in its region.
export function runningRollouts(live) {
  const running = rolloutsOf(live).filter((r) => !over.has(r.phase)).sort((a, b) => urgency(b) - urgency(a));
  const cards = [...running.map(rolloutCard), ...regionalOf(live).filter(isUnfinished).map(regionalCard)];
  if (cards.length === 0) return null;
  const error = live.error("rollouts"), more = cards.length - mostOnFrontPage;
  return section(t(running.length > 0 ? "rollouts.running" : "regional.unfinished"),
    error ? h("p", { class: "callout" }, t("outdated", said(error.message))) : null,
    h("ul", { class: "cards" }, cards.slice(0, mostOnFrontPage)),
    more > 0 ? h("p", {}, link("/rollouts", t("rollouts.more", more))) : null);
}

const waveLine = (r) => h("ol", { class: "waveline" }, r.progress.map((w, i) =>
  h("li", { "aria-current": i + 1 === r.waveNumber && !over.has(r.phase) ? "step" : undefined },
    h("span", {}, w.name), waveBar(w.name, w.phases), h("div", { class: "quiet" }, waveWords(w.phases)))));

export const rolloutCard = (r) => h("li", { class: "item" },
  h("div", { class: "item-head" }, h("span", {}, h("a", { href: "#/rollout/" + encodeURI(r.id), class: "item-name" }, rolloutName(r)), " ", h("code", { class: "quiet" }, r.id)), stateWord(r.phase, stateName(r.phase))),
  waveLine(r),
  h("p", { class: "quiet" }, [r.waveNumber > r.waveCount ? t("rollouts.over", r.waveCount) : t("rollouts.wave", r.waveNumber, r.waveCount) + (r.wave ? " (" + r.wave + ")" : ""), t("rollouts.plan", r.plan || "–"), t("rollouts.by", r.actor), timeOfDay(r.started), r.refs.length === 1 && short(r.refs[0].digest)].filter(Boolean).join(" · ")),
  r.reason ? h("p", {}, textOf(r, "reason")) : null);

export function rolloutPage(live, id) {
  const el = h("div", { class: "page" }), feed = "rollout:" + id, head = h("div"), changes = h("div"), about = h("div"), rest = h("div");
  const title = () => {
    const r = live.get(feed)?.get("rollout");
    return r ? rolloutName(r) : t("rollout.title", id);
  };
  return {
    feeds: ["tree", feed], title, el,
    update() {
      const parts = live.get(feed), error = live.error(feed), r = parts?.get("rollout");
      if (!el.firstChild) el.append(head, changes, about, rest);
      if (!r) {
        return swap(head, h("h1", {}, t("rollout.title", id)), error ? h("p", { class: "callout" }, error.code === "NotFound" ? t("rollout.none", id) : error.code === "FailedPrecondition" ? t("rollouts.hq") : said(error.message)) : loading());
      }
      const pick = (prefix) => [...parts].filter(([k]) => k.startsWith(prefix)).sort(([a], [b]) => (a < b ? -1 : 1)).map(([, v]) => v);
      const waves = pick("w/").map((w, i) => ({ ...w, heardAt: w.heardAt, groups: pick(`g/${String(i).padStart(3, "0")}/`) }));
      swap(head, header(r), steering(r, waves));
      swap(changes, r.versions ? section(t("review.changes"), changeList(r.versions)) : null);
      swap(about, details(r));
      swap(rest, section(t("rollout.waves"), h("ol", { class: "waves" }, waves.map((w, i) => wave(r, w, i + 1, live)))),
        section(t("rollout.receipt"), receipt(r, pick("s/"))), section(t("rollout.history"), h("ol", { class: "steps" }, pick("t/").reverse().map((x) => h("li", {}, h("time", {}, timeOfDay(x.at)), h("span", {}, textOf(x, "text")), h("span", { class: "quiet" }, x.actor))))));
    },
  };
}

const header = (r) => [
  h("div", { class: "headline" }, h("h1", {}, rolloutName(r)), stateWord(r.phase, stateName(r.phase))),
  r.reason && !verbOf[r.phase] ? h("p", { class: "reason" }, textOf(r, "reason")) : null,
];

const details = (r) => [
  facts([[t("rollout.id"), h("code", {}, r.id)], [t("rollout.release"), r.release ? [h("strong", {}, r.release.name + " " + r.release.version), r.release.notes ? h("div", { class: "notes" }, r.release.notes) : null] : null], [t("rollout.moves"), r.refs.map((x) => h("div", {}, refLink(x.ref), " → ", image(x.digest, sourceTag(x)), x.source !== x.ref ? h("span", { class: "quiet" }, " ", t("rollout.from", x.source)) : null))],
    [t("rollouts.started"), stamp(r.started)], [t("rollouts.ended"), r.ended ? stamp(r.ended) : null], [t("rollout.plan"), r.plan || "–"], [t("images.by"), r.actor], [t("rollout.nowave"), r.withoutWave?.map((g) => h("div", {}, groupLink(g)))]]),
  r.settled ? h("p", { class: "quiet" }, t("rollout.settled")) : null, r.supersededBy ? h("p", { class: "quiet" }, t("rollout.superseded", r.supersededBy)) : null,
];

// steering shows whom the rollout waits for, and the buttons. Readers who lack the one that continues it get the command.
function steering(r, waves) {
  const verb = verbOf[r.phase], buttons = ["approve", "resume", "pause", "reject", "abort", "rollback"].map((v) => steer(v, r));
  return h("div", { class: verb ? "steering callout" : "steering" }, verb ? h("p", {}, h("b", {}, t(verb === "approve" ? "rollout.needs.approve" : "rollout.needs.resume")), " ", textOf(r, "reason")) : null,
    verb === "approve" ? resultsSoFar(r, waves) : null,
    h("p", { class: "buttons" }, verb && !steer(verb, r) ? command(`fanoutctl rollout ${verb} ${r.id}`) : null, buttons), r.settled ? null : hint());
}

function wave(r, w, number, live) {
  const current = number === r.waveNumber && !over.has(r.phase);
  const phases = phasesOf(w.groups);
  return h("li", { class: "wave " + kindOf(w.phase) + (current ? " current" : "") },
    h("div", { class: "wave-head" }, glyph(w.phase, 20), h("h3", {}, w.name), h("span", { class: "state " + kindOf(w.phase) }, stateName(w.phase)), h("span", { class: "quiet" }, waveWords(phases)), soak(r, w, live)),
    waveBar(w.name, phases), w.reason ? h("p", { class: "reason" }, textOf(w, "reason")) : null, groups(r, w, r.id + " " + number, (g) => [retry(r, number, g), skip(r, number, g)]),
    h("ul", { class: "notes" }, w.gates.map(gateNote),
      w.window ? h("li", {}, h("code", {}, w.window.join(", ")), ` (${w.windowZone}) `, w.windowNext ? (moment(w.windowNext).getTime() <= live.now() ? t("rollout.window.open") : t("rollout.window.next", stamp(w.windowNext))) : t("rollout.window.never")) : null,
      w.opened ? h("li", { class: "quiet" }, waveTimes(w)) : null,
      w.awaitHealthy ? h("li", { class: "quiet" }, t("running.awaited")) : null,
      h("li", { class: "quiet" }, t("rollout.limits", w.maxConcurrent, w.maxFailures, t("then." + w.onFailure), t(w.needsCanary ? "offline.canary" : "offline." + w.onOffline)), w.deadlineSeconds > 0 ? " · " + t("rollout.deadline", span(w.deadlineSeconds)) : null)));
}

// waveTimes says when a wave opened, and how long it took.
function waveTimes(w) {
  const opened = t("rollout.opened", timeOfDay(w.opened));
  return w.closed ? opened + " · " + t("rollout.took", span((moment(w.closed) - moment(w.opened)) / 1000)) : opened;
}

// soak is a clock that runs down. The agent writes the time down now and then; between that it is counted on from when it was heard.
function soak(r, w, live) {
  if (w.soakSeconds <= 0) return null;
  if (w.phase !== "soaking") {
    const done = w.phase === "succeeded" || w.soakedSeconds >= w.soakSeconds;
    return done || !(w.closed || over.has(r.phase)) ? h("span", { class: "quiet soak" }, t(done ? "rollout.soak.done" : "rollout.soak.then", span(w.soakSeconds))) : null;
  }
  if (w.soakStopped) return h("span", { class: "soak" }, stateWord("paused", t("rollout.soak.stopped", span(w.soakedSeconds), span(w.soakSeconds))));
  const soaked = Math.min(w.soakSeconds, w.soakedSeconds + (Date.now() - (w.heardAt ?? Date.now())) / 1000), left = w.soakSeconds - soaked, round = 2 * Math.PI * 15;
  return h("span", { class: "soak running" }, s("svg", { viewBox: "0 0 40 40", width: 40, height: 40, "aria-hidden": "true" }, s("circle", { class: "rail", cx: 20, cy: 20, r: 15 }),
    s("circle", { class: "hand", cx: 20, cy: 20, r: 15, "stroke-dasharray": `${(round * soaked / w.soakSeconds).toFixed(1)} ${round.toFixed(1)}`, transform: "rotate(-90 20 20)" })),
  h("span", {}, h("b", { class: "clock" }, clock(left)), " ", h("span", { class: "quiet" }, t("rollout.soak.left", "", span(w.soakSeconds)).trim())));
}

const unfolded = new Set(); // the keys of the lists that the reader has opened

// folded returns a closed list of groups. Once the reader has opened it, it stays open when the page is drawn again.
function folded(key, chips) {
  const el = h("details", { open: unfolded.has(key) }, h("summary", { "data-key": "more " + key }, t("rollout.groups.more", chips.length)),
    h("ul", { class: "groupchips" }, chips));
  el.addEventListener("toggle", () => (el.hasAttribute("open") ? unfolded.add(key) : unfolded.delete(key)));
  return el;
}

function groups(r, w, key, button) {
  const chip = (g) => h("li", { class: "groupchip " + kindOf(g.phase) }, glyph(g.phase), groupLink(g.group), h("span", { class: "quiet" }, stateName(g.phase)), groupNotes(r, g), button(g));
  const sorted = [...w.groups].sort((a, b) => (severity[b.phase] ?? 5) - (severity[a.phase] ?? 5) || (a.group < b.group ? -1 : 1));
  if (sorted.length <= manyGroups) return h("ul", { class: "groupchips" }, sorted.map(chip));
  const inPhase = (...phases) => sorted.filter((g) => phases.includes(g.phase));
  const unhealthy = inPhase("succeeded", "rolled-back").filter((g) => g.running && (r.undone || g.running.state !== "healthy"));
  const named = [...inPhase("failed", "offline", "skipped"), ...unhealthy, ...inPhase("running", "staging", "rolling-back")].slice(0, manyGroups);
  const others = sorted.filter((g) => !named.includes(g) && (g.running || button(g).some(Boolean)));
  return [h("div", { class: "cells" }, inBarOrder(sorted).map((g) => h("a", { class: "cell", href: "#/group/" + encodeURI(g.group), "aria-label": t("ref.cell", fullName(g.group), stateName(g.phase)), title: nameOf(g.group) + " · " + stateName(g.phase), "data-key": "g " + g.group }, glyph(g.phase, 18)))),
    h("ul", { class: "groupchips" }, named.map(chip)), others.length > 0 ? folded(key, others.map(chip)) : null];
}

function receipt(r, sites) {
  const version = (x) => x.version || sourceTag(r.refs.find((y) => y.ref === x.ref && y.digest === x.digest));
  if (sites.length === 0) return h("p", { class: "quiet" }, t("none"));
  const sorted = [...sites].sort((a, b) => (severity[b.state] ?? 5) - (severity[a.state] ?? 5) || (a.group < b.group ? -1 : 1));
  return table([t("site"), t("ref"), t("site.state"), t("ref.shows"), t("time"), t("ref.why")], sorted.slice(0, 200).map((x) => [
    siteLink(x), h("span", { class: "mono" }, x.ref), stateWord(x.state, stateName(x.state)), x.digest ? image(x.digest, version(x)) : "–", timeOfDay(x.time) || "–", said(x.reason) || "–"]));
}
