// The pages for the tree, a group and a site.

import { h, stateWord, swap, glyph } from "./dom.js";
import { action } from "./actions.js";
import { addressOf } from "./address.js";
import { Diagram } from "./diagram.js";
import { acceptedAt, agentVersion, away, bytesLeft, cards, counts, groupsOf, inShadow, labelsOf, remaining, sitesOf } from "./fabric.js";
import { alarm, severity } from "./states.js";
import { ago, bytes, count, fullName, groupName, nameOf, parentOf, short, span, stamp, timeOfDay } from "./format.js";
import { t, stateName } from "./words.js";
import { facts, groupLink, link, loading, refLink, section, table, whyLink } from "./parts.js";
import { few } from "./layout.js";
import { needs } from "./needs.js";
import { fixOf, original, reasonOf, said } from "./sentences.js";
import { runningRollouts } from "./pages-rollouts.js";
import { doing, reasonCell } from "./pages-why.js";

export function treePage(live, go) {
  const diagram = new Diagram({ label: () => t("tree.diagram"), go: (path) => go("/group/" + path) });
  const head = h("div", { class: "headline" }), attention = h("div"), keys = h("p", { class: "keys" });
  const rollouts = h("div", { class: "front-rollouts" });
  let only = "";
  const choose = (state) => { only = only === state ? "" : state; diagram.only = only; page.update(); };
  const page = {
    feeds: ["tree", "rollouts", "problems"], title: () => t("tree.title"), el: h("div", { class: "page tree-page" }, head, attention, rollouts, diagram.el, keys),
    close: () => diagram.close(),
    key: (e) => { if (e.key === "/") { diagram.search.focus(); return true; } return false; },
    update() {
      const parts = live.get("tree"), groups = groupsOf(parts), sites = sitesOf(groups);
      if (!parts) return swap(attention, loading());
      swap(attention, groups.length === 0 ? h("p", { class: "calm-note" }, live.error("tree") ? "" : t("tree.empty")) : needs(live));
      swap(rollouts, runningRollouts(live));
      keys.textContent = t("tree.keys");
      if (groups.length > 0) diagram.show(cards(groups));
      // Without the problems, the counts would say that all is well.
      if (!live.get("problems")) return swap(head, h("h1", {}, t("tree.title")));
      swap(head, h("h1", {}, t("tree.title")), h("p", { class: "sum" }, t("tree.sites", count(sites.length), count(groups.length))));
      if (head.chips !== only + sites.map((x) => x.state) + t("title") + t("nav.tree")) {
        head.chips = only + sites.map((x) => x.state) + t("title") + t("nav.tree");
        this.chips?.remove();
        this.chips = h("div", { class: "chips" }, counts(sites).map(([state, n]) =>
          h("button", { type: "button", class: "chip", "aria-pressed": String(only === state), "aria-label": t("tree.filter", stateName(state), n), onclick: () => choose(state) }, stateWord(state, stateName(state)), h("b", {}, count(n)))));
        head.after(this.chips);
      }
    },
  };
  return page;
}

export function groupPage(live, path, go) {
  const el = h("div", { class: "page" });
  return {
    feeds: ["tree", "problems"], title: () => t("group.title", groupName(path)), el,
    update() {
      const groups = groupsOf(live.get("tree")), g = groups.find((x) => x.group === path);
      if (!live.get("tree")) return swap(el, loading());
      if (!g) return swap(el, h("h1", {}, path), h("p", {}, t("group.none")));
      const all = groups.filter((x) => x.group.startsWith(path + "/")), below = all.length > few ? problemsAndChildren(all) : all, frozen = frozenAt(groups, path);
      swap(el, h("div", { class: "headline" }, h("h1", {}, crumbs(path)), g.displayName ? h("code", { class: "quiet" }, path) : null, stateWord(g.state, stateName(g.state)), accepted(g.members)),
        g.state === "unreachable" && g.answers ? h("p", { class: "sum" }, t("group.answers", g.root)) : null, g.reason ? h("p", { class: "reason" }, reasonOf(g)) : null,
        needs(live, (p) => p.subject.group === path || p.affected?.includes(path)),
        facts([
          [t(away(g) ? "group.parent.was" : "group.parent"), g.parent ? groupLink(g.parent) : t("group.hq")], [t("group.root"), g.root ? [link("/site/" + g.root, g.root), " ", h("span", { class: "quiet" }, t("group.term", count(g.term)))] : t("none")],
          [t("group.carrier"), g.carrier ? link("/site/" + g.carrier, g.carrier) : null], [t("group.revision"), count(g.revision)], [t("lag.label"), groupLag(g)],
          [t("group.contact"), contact(g, g.answers, live)], [t("group.labels"), labelLinks(labelsOf(g))],
          [t("group.freeze"), frozen ? [frozen === g ? null : [groupLink(frozen.group), " "], t("group.freeze.value", stamp(frozen.freeze.until), frozen.freeze.by, frozen.freeze.reason)] : null],
        ]),
        h("p", { class: "buttons" }, frozen ? action("thaw", { group: frozen.group }, t("ask.thaw", fullName(frozen.group))) : null, frozen === g ? null : action("freeze", { group: path }, t("ask.freeze", fullName(path))),
          g.tier > 0 ? link("/link/" + path, t("links.title", groupName(path))) : null),
        section(t("group.members"), table([t("site"), t("site.state"), t("site.bytes"), t("site.rate"), t("reason")], g.members.map((m) => [
          [link("/site/" + m.site, m.site), m.site === g.root ? h("span", { class: "tag" }, t("root")) : null, m.site === g.carrier ? h("span", { class: "tag" }, t("carrier")) : null, inShadow(m) ? h("span", { class: "tag" }, t("shadow")) : null],
          [stateWord(m.state, stateName(m.state)), accepted([m])], bytesLeft(m), m.rate > 0 ? t("rate", bytes(m.rate)) : "–", because(m)]))),
        below.length > 0 ? section(t("group.children"), table([t("group"), t("site.state"), t("lag.label"), t("reason")], below.map((x) => [groupLink(x.group), stateWord(x.state, stateName(x.state)), groupLag(x), reasonOf(x) || "–"])),
          all.length > below.length ? h("p", { class: "quiet" }, t("group.folded", count(all.length - below.length))) : null) : null);
    },
  };
}

// frozenAt returns the group whose freeze applies to a group: that group itself, or one above it.
function frozenAt(groups, path) {
  const frozen = groups.filter((x) => x.freeze && (path + "/").startsWith(x.group + "/"));
  return frozen.find((x) => x.freeze.since === frozen.at(-1).freeze.since);
}

// problemsAndChildren returns the groups with a problem, and then the topmost of the others.
function problemsAndChildren(groups) {
  const paths = new Set(groups.map((x) => x.group));
  return groups.filter((x) => alarm(x.state) > 0 || !paths.has(parentOf(x.group))).sort((a, b) => alarm(b.state) - alarm(a.state));
}

// accepted shows beside a state how many tags differ and are left like that.
const accepted = (members) => (acceptedAt(members) ? h("span", { class: "quiet" }, " ", acceptedAt(members)) : null);

// because shows why a site is in its state.
const because = (m) => (m.reason ? h("span", { title: original(m.reason) }, reasonOf(m)) : "–");

// lag shows the number of missing revisions and the age of the oldest missing one, like "fanoutctl tree".
function lag(x) {
  if (x.lagSeconds > 0 && (x.lag > 0 || x.lagSeconds >= 1)) return t("lag.value", count(x.lag), span(Math.max(1, x.lagSeconds)));
  return x.lag > 0 ? t("lag.revisions", count(x.lag)) : t("lag.none");
}

// groupLag does not claim that a silent group has no lag.
const groupLag = (g) => (g.members.every((m) => m.stale) && g.lag === 0 ? stateName("unknown") : lag(g));

// contact shows the last contact. The feed doesn't repeat the time of a site that responds every second, so
// that counts as now.
const contact = (x, answers, live) => (answers && x.lastContact && live.connected() && !live.error("tree") ? t("just-now") : ago(x.lastContact, live.now()));

// labelLinks leads from each label to the sites that have it.
const labelLinks = (labels) => labels.map((label) => [h("a", { class: "mono", href: addressOf("/sites", { label }) }, label), " "]);

const crumbs = (path, last = true) => [parentOf(path) ? [crumbs(parentOf(path), false), h("span", { class: "slash" }, "/")] : null, last ? nameOf(path) : link("/group/" + path, nameOf(path))];

export function sitePage(live, name) {
  const el = h("div", { class: "page" }), feed = "pending:" + name;
  return {
    feeds: ["tree", "rollouts", "problems", feed], title: () => t("site.title", name), el,
    update() {
      const sites = sitesOf(groupsOf(live.get("tree"))), m = sites.find((x) => x.site === name);
      if (!live.get("tree")) return swap(el, loading());
      if (!m) return swap(el, h("h1", {}, name), h("p", {}, t("site.none")));
      swap(el, h("div", { class: "headline" }, h("h1", {}, name), stateWord(m.state, stateName(m.state)), m.stale ? null : accepted([m])),
        m.reason ? h("p", { class: "reason" }, because(m)) : null, doing(fixOf(m)),
        needs(live, (p) => p.subject.site === name && p.summary !== m.reason), // its reason is above
        m.stale ? lastReport(live, feed, m) : currentReport(live, feed, m));
    },
  };
}

const faults = (m) => m.faults?.split("\n").map((fault) => h("p", { class: "callout" }, said(fault)));

function currentReport(live, feed, m) {
  const roles = [m.root ? t("root") : null, m.carrier ? t("carrier") : null, m.state === "witness" ? stateName("witness") : null].filter(Boolean);
  const hasRegistry = m.registryType !== "none";
  return [faults(m), facts([
    [t("group"), groupLink(m.group)],
    [t("site.roles"), roles.join(", ") || t("site.member")],
    [t("lag.label"), hasRegistry ? lag(m) : null],
    [t("site.todeliver"), count(m.pending)],
    [t("site.bytes"), m.bytesLeft > 0 ? bytes(m.bytesLeft) : t("none")],
    [t("site.rate"), m.rate > 0 ? t("rate", bytes(m.rate)) : "–"],
    [t("site.eta"), remaining(m) > 0 ? t("eta", span(remaining(m))) : null],
    [t("site.contact"), contact(m, true, live)],
    ...reportedFacts(m),
  ]), hasRegistry ? section(t("site.pending"), pending(live, feed, m)) : null];
}

// lastReport shows what a silent site said last, and when. It says nothing about what the site has or does now.
function lastReport(live, feed, m) {
  const group = [t("group"), groupLink(m.group)];
  const hasReported = m.lastContact || m.revision > 0;
  if (!hasReported) return [h("p", { class: "callout" }, t("silent.never")), facts([group, [t("site.version"), agentVersion(m)]])];
  const when = m.lastContact ? t("silent.when", stamp(m.lastContact), ago(m.lastContact, live.now())) : t("silent.undated");
  return [
    h("p", { class: "callout" }, h("b", {}, when), " ", t("silent.unknown"), " ", m.lag > 0 ? t("silent.lag", count(m.lag)) : null),
    section(t("silent.facts"), faults(m), accepted([m]),
      facts([group, ...reportedFacts(m), [t("silent.bytes"), m.bytesLeft > 0 ? bytes(m.bytesLeft) : null]])),
    m.registryType === "none" ? null : section(t("silent.pending"), pending(live, feed, m)),
  ];
}

const reportedFacts = (m) => [
  [t("site.revision"), count(m.revision)],
  [t("site.registry"), m.registryType === "none" ? t("site.noregistry") : [m.registry, " ", h("span", { class: "quiet" }, m.registryType)]],
  [t("site.version"), agentVersion(m)],
  [t("group.labels"), labelLinks(m.labels)],
  [t("site.disk"), diskSpace(m.disk)],
  [t("site.registrydisk"), diskSpace(m.registryDisk)],
  [t("site.certificate"), m.certificateExpires ? t("site.certificate.value", stamp(m.certificateExpires)) : null],
  [t("site.existing"), m.existingImages > 0 ? t("site.existing.value", m.existingImages) : null],
  [t("site.platforms"), m.platforms],
  [t("site.mode"), inShadow(m) ? t(m.takenOver ? "site.mode.except" : "site.mode.shadow", m.takenOver) : null],
  [t("site.open"), m.registryOpen ? t("site.open.value") : null],
];

const diskSpace = (disk) => (disk ? t("site.disk.value", bytes(disk.free), bytes(disk.total)) : null);

function pending(live, feed, m) {
  const parts = live.get(feed), error = live.error(feed);
  if (error) return h("p", { class: "quiet" }, t("site.pending.unknown", said(error.message)));
  if (!parts) return loading();
  const refs = [...parts.values()].sort((a, b) => (severity[b.state] ?? 5) - (severity[a.state] ?? 5) || (a.ref < b.ref ? -1 : 1));
  if (refs.length === 0 && m.pending > 0) return h("p", { class: "quiet" }, t("site.pending.more", count(m.pending)));
  if (refs.length === 0 && m.stale) return h("p", { class: "quiet" }, t("silent.nothing"));
  if (refs.length === 0) return h("p", { class: "calm-note" }, glyph("synced"), " ", t("site.pending.none"));
  const more = m.pending > refs.length ? h("p", { class: "quiet" }, t("site.pending.more", count(m.pending - refs.length))) : null;
  if (m.stale) {
    const rows = refs.map((r) => [refLink(r.ref), [reasonOf(r), " ", whyLink(m.site, r.ref)]]);
    return [table([t("ref"), t("ref.why")], rows), more];
  }
  return [table([t("ref"), t("site.state"), t("ref.left"), t("ref.since"), t("ref.next"), t("ref.why")], refs.map((r) => [
    refLink(r.ref), stateWord(r.state, stateName(r.state)), r.bytesLeft > 0 ? bytes(r.bytesLeft) : "–", timeOfDay(r.since) || "–", r.nextAttempt ? [timeOfDay(r.nextAttempt), " ", h("span", { class: "quiet" }, t("ref.attempts", r.attempts))] : "–",
    [reasonCell({ ...r, group: m.group }, m.site, r.ref, live), r.digest && r.digest !== r.want ? h("span", { class: "quiet" }, " ", t("ref.shows"), " ", r.version || short(r.digest)) : null]])),
  more];
}
