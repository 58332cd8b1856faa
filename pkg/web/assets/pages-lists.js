// The pages for images, conflicts and events.

import { h, stateWord, swap, glyph } from "./dom.js";
import { action, hint } from "./actions.js";
import { readQuery } from "./address.js";
import { ask } from "./live.js";
import { groupsOf, sitesOf } from "./fabric.js";
import { short, stamp, timeOfDay } from "./format.js";
import { reasonName } from "./reasons.js";
import { repositoryList } from "./repositories.js";
import { original, said, textOf } from "./sentences.js";
import { t } from "./words.js";
import { command, link, loading, refLink, section, table, versionWord } from "./parts.js";

const mostImages = 500;

export function imagesPage(live) {
  const search = h("input", { type: "search", id: "image-search", autocomplete: "off", spellcheck: "false" }), all = h("input", { type: "checkbox", id: "image-all" }), allWord = h("label", { for: "image-all" });
  const head = h("div"), out = h("div");
  const repository = readQuery().get("repository") ?? "", opened = new Map();
  let doc, wrong, asked = "", timer, closed = false, running = false;
  const fetchNow = async () => {
    if (running) return;
    running = true;
    const want = key();
    try {
      const query = { sort: "newest", limit: mostImages, repository, contains: search.value.trim(), all: all.checked };
      doc = await ask("images?" + new URLSearchParams(query));
      wrong = undefined;
    } catch (e) { wrong = e.message; }
    running = false;
    asked = want;
    if (!closed) page.update();
  };
  // The catalog changes only with its revision, which is in the tree feed. The numbers of sites are read again when a site
  // begins or ceases to fail, and when the deliveries have ended.
  const key = () => {
    const groups = groupsOf(live.get("tree"));
    const sites = sitesOf(groups);
    const revision = groups.reduce((n, g) => Math.max(n, g.revision), 0);
    const failingCount = sites.filter((m) => m.state === "degraded").length;
    const isDelivering = sites.some((m) => m.state === "syncing");
    return [revision, failingCount, isDelivering, search.value.trim(), all.checked].join(" ");
  };
  const later = () => { clearTimeout(timer); timer = setTimeout(fetchNow, 150); };
  search.addEventListener("input", later);
  all.addEventListener("change", fetchNow);
  const page = {
    feeds: ["tree"], title: () => t("images.title"), el: h("div", { class: "page" }, head, h("div", { class: "tools" }, h("div", { class: "searching" }, search), h("span", { class: "check" }, all, allWord)), out),
    close() { closed = true; clearTimeout(timer); },
    key: (e) => { if (e.key === "/") { search.focus(); return true; } return false; },
    update() {
      if (live.get("tree") && asked !== key()) fetchNow();
      swap(head, h("div", { class: "headline" }, h("h1", {}, repository || t("images.title")),
        repository ? link("/images", t("images.repositories")) : null));
      search.setAttribute("placeholder", t("images.search"));
      search.setAttribute("aria-label", t("images.search"));
      allWord.textContent = t("images.all");
      if (wrong) return swap(out, h("p", { class: "callout" }, said(wrong)));
      if (!doc) return swap(out, loading());
      if (doc.images.length === 0) return swap(out, h("p", { class: "calm-note" }, search.value || repository ? t("images.none") : t("images.empty")));
      swap(out, doc.more ? h("p", { class: "quiet" }, t("images.more", mostImages)) : null, repositoryList(doc, opened, page.update));
    },
  };
  return page;
}

export function conflictsPage(live) {
  const el = h("div", { class: "page" });
  return {
    feeds: ["tree", "conflicts"], title: () => t("conflicts.title"), el,
    update() {
      const parts = live.get("conflicts"), error = live.error("conflicts");
      const pick = (p) => [...(parts || [])].filter(([k]) => k.startsWith(p)).map(([, v]) => v);
      const conflicts = pick("c/"), deletions = pick("d/"), held = [...new Set(deletions.filter((d) => d.state === "held").map((d) => d.ref))];
      swap(el, h("div", { class: "headline" }, h("h1", {}, t("conflicts.title"))),
        error ? h("p", { class: "callout" }, error.code === "FailedPrecondition" ? t("conflicts.hq") : said(error.message)) : null,
        !parts ? loading() : null, parts && !error && conflicts.length + deletions.length === 0 ? h("p", { class: "calm-note" }, glyph("synced"), " ", t("conflicts.none")) : null,
        conflicts.length + held.length > 0 ? hint() : null,
        conflicts.length > 0 ? section(t("conflicts.list"), h("ul", { class: "cards" }, conflicts.map(conflict))) : null,
        deletions.length > 0 ? section(t("deletions.list"), held.length > 1 ? h("p", { class: "buttons" }, ["restore", "allow"].map((verb) =>
          action(verb, { ref: held.join(" ") }, t("ask." + verb, t("deletions.tags", held.length)), t("act." + verb + ".all", held.length)))) : null, h("ul", { class: "cards" }, deletions.map(deletion))) : null);
    },
  };
}

const side = (ref, word, p, state) => h("div", { class: "side" }, stateWord(state, word),
  h("code", { class: "digest" }, versionWord(p.version), p.digest),
  h("span", { class: "quiet" }, [p.site ? t("images.at", p.site) : "", p.pushedAt ? t("conflicts.pushed", stamp(p.pushedAt)) : "", p.publishedBy ? t("rollouts.by", p.publishedBy) : ""].filter(Boolean).join(" · ")),
  h("div", {}, action("settle", { ref, keep: p.digest }, t("ask.settle", ref, p.version || short(p.digest))) || command(`fanoutctl conflicts settle ${ref} --keep ${p.digest}`)));

const conflict = (c) => h("li", { class: "item" }, h("div", { class: "item-head" }, refLink(c.ref), h("span", { class: "quiet" }, timeOfDay(c.notedAt))), c.reason ? h("p", {}, said(c.reason)) : null,
  h("div", { class: "sides" }, side(c.ref, t("conflicts.won"), c.winner, "succeeded"), side(c.ref, t("conflicts.lost"), c.loser, "conflict")));

const deletion = (d) => h("li", { class: "item" }, h("div", { class: "item-head" }, refLink(d.ref), stateWord(d.state === "held" ? "waiting" : "syncing", t("deletions.state." + d.state))),
  h("p", {}, t("deletions.gone"), " ", link("/site/" + d.site, d.site), " · ", t("deletions.seen"), " ", stamp(d.notedAt)),
  d.state === "held" ? h("p", { class: "buttons" }, ["restore", "allow"].map((verb) => action(verb, { ref: d.ref }, t("ask." + verb, d.ref)) || command(`fanoutctl deletions ${verb} ${d.ref}`))) : null);

export function eventsPage(live, me) {
  const search = h("input", { type: "search", id: "event-search", autocomplete: "off", spellcheck: "false" }), warn = h("input", { type: "checkbox", id: "event-warn" }), warnWord = h("label", { for: "event-warn" });
  const head = h("div"), out = h("div");
  const page = {
    feeds: ["tree", "events"], title: () => t("events.title"), el: h("div", { class: "page" }, head, h("div", { class: "tools" }, h("div", { class: "searching" }, search), h("span", { class: "check" }, warn, warnWord)), out),
    key: (e) => { if (e.key === "/") { search.focus(); return true; } return false; },
    update() {
      swap(head, h("div", { class: "headline" }, h("h1", {}, t("events.title"))), me().site ? h("p", { class: "quiet" }, t("events.of", me().site)) : null);
      search.setAttribute("placeholder", t("events.search"));
      search.setAttribute("aria-label", t("events.search"));
      warnWord.textContent = t("events.warnings");
      const parts = live.get("events"), error = live.error("events"), words = search.value.trim().toLowerCase();
      if (error) return swap(out, h("p", { class: "callout" }, said(error.message)));
      if (!parts) return swap(out, loading());
      const list = [...parts.values()].filter((e) => (!warn.checked || e.type === "Warning") && (!words || [e.reason, reasonName(e.reason), e.ref, e.message, textOf(e, "message")].join(" ").toLowerCase().includes(words)))
        .sort((a, b) => (a.time < b.time ? 1 : a.time > b.time ? -1 : 0));
      if (list.length === 0) return swap(out, h("p", { class: "calm-note" }, parts.size === 0 ? t("events.none") : t("events.nomatch")));
      swap(out, table([t("time"), t("reason"), t("ref"), t("message")], list.map((e) => [
        h("time", { datetime: e.time, title: stamp(e.time) }, timeOfDay(e.time)), h("span", { class: "state " + (e.type === "Warning" ? "bad" : "calm") }, glyph(e.type === "Warning" ? "failed" : "witness"), h("span", { title: e.reason }, reasonName(e.reason))),
        e.ref ? refLink(e.ref) : "–", [h("span", { title: original(e.message) }, textOf(e, "message")), e.count > 1 ? h("span", { class: "quiet" }, " ", t("events.count", e.count, timeOfDay(e.first))) : null]]), "events"));
    },
  };
  search.addEventListener("input", () => page.update());
  warn.addEventListener("change", () => page.update());
  return page;
}
