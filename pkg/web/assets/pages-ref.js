// The page of one ref: how many sites have it, why the others don't, its route, and a mark for each site.

import { h, s, stateWord, swap, glyph } from "./dom.js";
import { Diagram } from "./diagram.js";
import { counts, cut, groupsOf, keywordsOf, sitesOf, withAbove } from "./fabric.js";
import { severity, worst } from "./states.js";
import { bytes, count, span, timeOfDay } from "./format.js";
import { reasonOf, said } from "./sentences.js";
import { t, stateName } from "./words.js";
import { groupLink, image, loading, section, siteLink, table, versionWord } from "./parts.js";
import { rolloutCard } from "./pages-rollouts.js";
import { regionalCard, regionalOf } from "./regional.js";
import { releaseButton } from "./release.js";
import { runningSection } from "./running.js";
import { rolloutsOf } from "./steering.js";
import { reasonCell, unpublishedPush } from "./pages-why.js";
import { unpublishedOf } from "./unpublished.js";

const listed = 25; // number of sites in the list before "show all"
const rolloutsListed = 3;

export function refPage(live, ref, go) {
  const feed = "where:" + ref;
  const diagram = new Diagram({ label: () => t("ref.path.diagram", ref), go: (path) => go("/group/" + path) });
  const head = h("div"), late = h("div"), way = h("section", { class: "way" }, h("h2"), diagram.el), rest = h("div");
  let all = false;
  const page = {
    feeds: ["tree", "rollouts", feed], title: () => t("ref.title", ref), el: h("div", { class: "page" }, head, late, way, rest),
    close: () => diagram.close(),
    key: (e) => { if (e.key === "/") { diagram.search.focus(); return true; } return false; },
    update() {
      const parts = live.get(feed), error = live.error(feed);
      const doc = parts?.get("ref");
      way.hidden = !doc;
      if (!doc) return swap(head, h("h1", { class: "mono" }, ref), error ? [h("p", { class: "callout" }, error.code === "NotFound" ? t("ref.none", ref) : said(error.message)), unpublishedOf(live.get("tree"), ref).map(unpublishedPush)] : loading());
      const sites = [...parts].filter(([key]) => key.startsWith("s/")).map(([, x]) => x);
      swap(head, summary(doc, sites), releaseRow(doc), progress(doc, sites, sitesOf(groupsOf(live.get("tree")))), (doc.unpublished || []).map(unpublishedPush), (doc.notes || []).map((n) => h("p", { class: "callout" }, said(n))));
      way.firstChild.textContent = t("ref.path");
      diagram.show(steps(groupsOf(live.get("tree")), sites));
      const running = [...parts].filter(([key]) => key.startsWith("r/")).map(([, x]) => x);
      swap(late, notYet(sites, ref, live), runningSection(running, sites, doc.digest, all ? Infinity : listed));
      const rollouts = [...rolloutsOf(live, ref).map(rolloutCard), ...regionalOf(live, ref).map(regionalCard)].slice(0, rolloutsListed);
      swap(rest, rollouts.length > 0 ? section(t("rollouts.title"), h("ul", { class: "cards" }, rollouts)) : null,
        matrix(sites, ref), all ? section(t("ref.all"), listOf(sites, ref, live)) : h("p", {}, h("button", { type: "button", "data-all": true, "data-key": "all" }, t("ref.more", count(sites.length)))));
    },
  };
  rest.addEventListener("click", (e) => { if (e.target.closest("[data-all]")) { all = true; page.update(); } });
  return page;
}

export function summary(doc, sites) {
  const wanted = sites.filter((x) => x.state !== "unsubscribed"), done = wanted.filter((x) => x.state === "delivered").length, left = sites.reduce((n, x) => n + x.bytesLeft, 0);
  const at = doc.ref.search(/[:@]/), saved = sites.reduce((n, x) => n + (x.bytesSaved || 0), 0);
  return [
    h("div", { class: "headline" }, h("h1", { class: "mono" }, doc.ref.slice(0, at), h("span", { class: "tagname" }, doc.ref.slice(at)))),
    h("p", { class: "sum" }, doc.digest || doc.held ? h("code", { class: "digest" }, versionWord(doc.version), doc.digest || t("ref.nothing"), doc.held ? [" → ", versionWord(doc.heldVersion), doc.held] : "") : h("span", {}, t("ref.deleted")), " ", h("span", { class: "quiet" }, t("ref.revision", count(doc.revision)))),
    h("div", { class: "chips" }, h("span", { class: "big" }, t("ref.delivered", count(done), count(wanted.length))), counts(sites).map(([state, n]) => h("span", { class: "chip" }, stateWord(state, stateName(state)), h("b", {}, count(n)))),
      left > 0 ? h("span", { class: "chip" }, t("left", bytes(left))) : null, saved > 0 ? h("span", { class: "chip" }, t("saved", bytes(saved))) : null),
  ];
}

// releaseRow returns the button that starts a release from the page of a ref, or null.
function releaseRow(doc) {
  if (doc.ref.includes("@")) return null;

  const [repository, tag] = doc.ref.split(":");
  const button = releaseButton(repository, "", tag);
  return button && h("p", { class: "buttons" }, button);
}

// progress shows how much of the image has arrived, at all sites together, and how long the slowest transfer still
// takes. It is null if no site waits for content.
function progress(doc, sites, members) {
  const open = sites.filter((x) => x.state === "delivering" || x.state === "waiting" || x.state === "failed");
  const wanted = sites.filter((x) => x.state !== "unsubscribed");
  if (!(doc.digest || doc.held) || open.length === 0) return null;
  // Without its size, only whole images count.
  const share = (x) => (!open.includes(x) ? 1 : doc.size > 0 && x.bytesLeft > 0 ? Math.max(0, 1 - x.bytesLeft / doc.size) : 0);
  const percent = Math.floor(100 * wanted.reduce((n, x) => n + share(x), 0) / wanted.length);
  const rates = new Map(members.map((m) => [m.site, m.rate])), moving = open.filter((x) => x.bytesLeft > 0 && rates.get(x.site) > 0);
  const left = Math.max(0, ...moving.map((x) => x.bytesLeft / rates.get(x.site)));
  return h("div", { class: "progress", role: "progressbar", "aria-label": t("ref.progress", percent), "aria-valuemin": 0, "aria-valuemax": 100, "aria-valuenow": percent },
    s("svg", { width: "100%", height: 10, "aria-hidden": "true" }, s("rect", { class: "rail", width: "100%", height: 10, rx: 5 }), percent > 0 ? s("rect", { class: "fill", width: percent + "%", height: 10, rx: 5 }) : null),
    h("span", {}, [t("ref.progress", percent), left > 0 ? t("ref.timeleft", span(left)) : "", open.length > moving.length ? t("ref.still", count(open.length - moving.length)) : ""].filter(Boolean).join(" · ")));
}

// steps returns the groups with the state of the ref in each.
function steps(groups, sites) {
  const by = new Map();
  for (const x of sites) by.set(x.group, [...(by.get(x.group) || []), x]);
  return withAbove(groups.map((g) => {
    const here = by.get(g.group) || [], left = here.reduce((n, x) => n + x.bytesLeft, 0), state = worst(here.map((x) => x.state));
    const rate = g.members.reduce((n, m) => n + m.rate, 0), flows = here.some((x) => x.state === "delivering");
    return {
      path: g.group, state: here.length > 0 ? state : "unsubscribed", flows, cut: cut(g), keywords: keywordsOf(g),
      note: [stateName(here.length > 0 ? state : "unsubscribed"), left > 0 ? t("left", bytes(left)) : "", flows && rate > 0 ? t("rate", bytes(rate)) : ""].filter(Boolean).join(" · "),
      sites: here.map((x) => ({ site: x.site, state: x.state, root: x.site === g.root })),
    };
  }));
}

const byPlace = (a, b) => (a.group === b.group ? (a.site < b.site ? -1 : 1) : a.group < b.group ? -1 : 1);

// matrix shows a mark for each site, with one row per group of the second level.
function matrix(sites, ref) {
  const rows = new Map();
  for (const x of [...sites].sort(byPlace)) {
    const key = x.group.split("/").slice(0, 2).join("/");
    rows.set(key, [...(rows.get(key) || []), x]);
  }
  return section(t("ref.matrix"), h("div", { class: "matrix" }, [...rows].sort(([a], [b]) => (a < b ? -1 : 1)).map(([group, list]) => h("div", { class: "matrix-row" }, h("span", { class: "matrix-name" }, groupLink(group)),
    h("span", { class: "cells" }, list.map((x) => {
      const say = t("ref.cell", x.site, stateName(x.state));
      return h("a", { class: "cell", href: "#/why/" + encodeURI(x.site + "/" + ref), "aria-label": say, title: say + (x.reason ? " · " + reasonOf(x) : ""), "data-key": "cell " + x.site }, glyph(x.state, 18));
    }))))));
}

const isWell = (x) => x.state === "delivered" || x.state === "unsubscribed" || x.state === "expired";

// notYet lists the sites that don't have the ref, with the reason.
export function notYet(sites, ref, live) {
  const late = sites.filter((x) => !isWell(x)), bare = sites.filter((x) => x.cause === "no-platform");
  const some = (title, list) => section(t(title), listOf(list, ref, live, listed), list.length > listed ? h("p", { class: "quiet" }, "+ " + count(list.length - listed)) : null);
  return [late.length > 0 ? some("ref.list", late) : bare.length > 0 ? null : h("p", { class: "calm-note" }, glyph("delivered"), " ", t("ref.allthere")), bare.length > 0 ? some("ref.noplatform", bare) : null];
}

// shownAt names the image at a site. For a site that does not answer, it is the one from its last report.
function shownAt(x) {
  const digest = x.digest || x.lastDigest;
  if (!digest && (x.lastUnknown || x.state === "unknown")) return h("span", { class: "quiet" }, "?");
  return [digest ? image(digest, x.version) : h("span", { class: "quiet" }, t("ref.nothing")),
    x.lastSeen ? h("div", { class: "quiet" }, t("ref.asof", timeOfDay(x.lastSeen))) : null];
}

function listOf(sites, ref, live, most = Infinity) {
  const sorted = [...sites].sort((a, b) => (severity[b.state] ?? 5) - (severity[a.state] ?? 5) || byPlace(a, b));
  const ifSaved = sites.some((x) => x.bytesSaved > 0) ? (cell) => [cell] : () => [];
  const received = (x) => [x.bytesReceived > 0 ? bytes(x.bytesReceived) : "–", x.bytesSaved > 0 ? h("div", { class: "quiet" }, t("saved", bytes(x.bytesSaved))) : null];
  return table([t("site"), t("site.state"), t("ref.shows"), ...ifSaved(t("ref.received")), t("ref.left"), t("ref.since"), t("ref.next"), t("ref.why")], sorted.slice(0, most).map((x) => [
    [siteLink(x), x.registryRef ? h("div", {}, h("code", { class: "quiet" }, x.registryRef)) : null], stateWord(x.state, stateName(x.state)),
    shownAt(x), ...ifSaved(received(x)), x.bytesLeft > 0 ? bytes(x.bytesLeft) : "–", timeOfDay(x.since) || "–",
    x.nextAttempt ? [timeOfDay(x.nextAttempt), " ", h("span", { class: "quiet" }, t("ref.attempts", x.attempts))] : "–", reasonCell(x, x.site, ref, live)]));
}
