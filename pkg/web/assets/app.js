// The frame of the page: routing, language, theme, and a note if the data is out of date.

import { h, swap, glyph } from "./dom.js";
import { listen, withdraw } from "./actions.js";
import { Live, ask, useKey } from "./live.js";
import { groupsOf } from "./fabric.js";
import { groupName, span, stamp, takeNamesFrom } from "./format.js";
import { said } from "./sentences.js";
import { language, speak, t } from "./words.js";
import { groupPage, sitePage, treePage } from "./pages-tree.js";
import { boardPage } from "./pages-board.js";
import { refPage } from "./pages-ref.js";
import { sitesPage } from "./pages-sites.js";
import { whyPage } from "./pages-why.js";
import { rolloutPage, rolloutsPage } from "./pages-rollouts.js";
import { conflictsPage, eventsPage, imagesPage } from "./pages-lists.js";
import { historyPage } from "./pages-history.js";
import { linkPage, linksPage } from "./pages-links.js";
import { command, link } from "./parts.js";
import { unpublishedNote } from "./unpublished.js";
import { zoneName } from "./zone.js";

// Settings are stored in the browser if it allows that.
const kept = {
  get: (key) => { try { return localStorage.getItem("fanout." + key); } catch { return null; } },
  set: (key, value) => { try { localStorage.setItem("fanout." + key, value); } catch { /* kept until the page is closed */ } },
};

const main = document.getElementById("main"), top = document.getElementById("top"), notices = document.getElementById("notices"), skip = document.getElementById("skip");
let me = {}, page, where = "", theme = kept.get("theme") || "auto", drawing = false, due = 0;

// Where readers log in, the agent writes "in" or "out" into the page, and "fanoutctl ui" writes "key".
const withKey = document.documentElement.dataset.login === "key";
let login = document.documentElement.dataset.login;
let user = "", teamsOmitted = false;

const live = new Live(() => page && later());
const go = (to) => { location.hash = "#" + encodeURI(to); };

const routes = [
  [/^\/?$/, () => treePage(live, go), "tree"], [/^\/group\/(.+)$/, (p) => groupPage(live, p, go), "tree"],
  [/^\/sites$/, () => sitesPage(live), "sites"], [/^\/site\/(.+)$/, (n) => sitePage(live, n), "sites"],
  [/^\/versions$/, () => boardPage(live), "versions"],
  [/^\/images$/, () => imagesPage(live), "images"], [/^\/ref\/(.+)$/, (r) => refPage(live, r, go), "images"],
  [/^\/why\/([^/]+)\/(.+)$/, (site, ref) => whyPage(live, site, ref), "images"],
  [/^\/rollouts$/, () => rolloutsPage(live), "rollouts"], [/^\/rollout\/(.+)$/, (id) => rolloutPage(live, id), "rollouts"],
  [/^\/links$/, () => linksPage(live), "links"], [/^\/link\/(.+)$/, (group) => linkPage(live, group), "links"],
  [/^\/history$/, () => historyPage(live), "history"],
  [/^\/conflicts$/, () => conflictsPage(live), "conflicts"], [/^\/events$/, () => eventsPage(live, () => me), "events"],
];

// loginPage is all that readers see who are not logged in. The place where they wanted to go is kept meanwhile.
const loginPage = () => ({ feeds: [], title: () => t("login"), el: h("div", { class: "page" }), update() {
  swap(this.el, h("h1", {}, "fanout"), h("p", {}, t(withKey ? "login.used" : "login.why")),
    h("p", {}, withKey ? command("fanoutctl ui") : h("a", { class: "button", href: "/login", "data-key": "login" }, t("login"))));
} });

const missing = () => ({ feeds: ["tree"], title: () => t("title"), el: h("div", { class: "page" }), update() { swap(this.el, h("h1", {}, t("notfound")), link("/", t("back"))); } });

function route() {
  if (withKey && location.hash.startsWith("#login=")) return location.reload(); // a new address was pasted into this tab
  let path = location.hash.slice(1).split("?")[0];
  try { path = decodeURI(path); } catch { /* as it is */ }
  const first = page === undefined;
  page?.close?.();
  const found = routes.map(([re, make, tab]) => [re.exec(path), make, tab]).find(([m]) => m);
  where = found ? found[2] : "";
  page = login === "out" ? loginPage() : found ? found[1](...found[0].slice(1)) : missing();
  main.replaceChildren(page.el);
  if (login === "out") kept.set("place", location.hash);
  else live.watch(page.feeds);
  draw();
  if (!first) { main.focus({ preventScroll: true }); scrollTo(0, 0); }
}

// later schedules a redraw. The slower the last one was, the longer it waits.
function later() {
  if (drawing) return;
  drawing = true;
  setTimeout(() => {
    drawing = false;
    const began = performance.now();
    draw();
    due = performance.now() + 4 * (performance.now() - began);
  }, Math.max(0, due - performance.now()));
}

function draw() {
  document.documentElement.lang = language() === "zh" ? "zh-CN" : "en";
  document.documentElement.dataset.theme = theme;
  document.title = page.title() + " · fanout";
  skip.textContent = t("skip");
  swap(document.getElementById("zone"), t("zone", zoneName()));
  takeNamesFrom(live.get("tree"));
  bar();
  swap(notices, notes());
  page.update();
  withdraw();
}

function bar() {
  const on = live.connected() && !live.error("tree");
  const tab = (name, to) => h("a", { href: "#" + to, "aria-current": where === name ? "page" : undefined, "data-key": "nav " + name }, t("nav." + name));
  if (login === "out") return swap(top, h("span", { class: "brand" }, "fanout"), h("div", { class: "corner" }, settings()));
  const status = !live.heard ? t("connecting") : live.connected() ? t(on ? "live" : "notlive") : t("stale", span(live.age()));
  swap(top,
    h("a", { class: "brand", href: "#/", "data-key": "brand" }, "fanout"),
    h("nav", { "aria-label": t("nav") }, tab("tree", "/"), tab("sites", "/sites"), tab("versions", "/versions"), tab("images", "/images"), tab("rollouts", "/rollouts"), tab("links", "/links"), tab("conflicts", "/conflicts"), tab("history", "/history"), tab("events", "/events")),
    h("div", { class: "corner" },
      h("span", { class: "status" }, user ? h("span", { class: "served" }, user) : null, me.site && live.connected() ? h("span", { class: "served" }, t("served", me.site)) : null, h("span", { class: "state " + (on ? "good" : "bad"), title: on ? t("live.label") : "" }, glyph(on ? "synced" : "degraded", 14), h("span", {}, status))),
      login && !withKey ? h("button", { type: "button", "data-do": "logout", "data-key": "logout", "aria-label": t("logout.label", user) }, t("logout")) : null,
      settings()));
}

const settings = () => [
  h("button", { type: "button", "data-do": "theme", "data-key": "theme", "aria-label": t("theme." + theme), title: t("theme." + theme) }, { auto: "◐", light: "☀", dark: "☾" }[theme]),
  h("button", { type: "button", "data-do": "language", "data-key": "language", "aria-label": t("language.label"), lang: language() === "zh" ? "en" : "zh-CN" }, t("language")),
];

// notes returns the notices above every page, such as a lost connection.
function notes() {
  const out = [], groups = groupsOf(live.get("tree")), first = groups[0], error = live.error("tree");
  if (live.heard && !live.connected()) out.push(h("p", { class: "callout" }, t(withKey && !live.streaming ? "outdated.ui" : "outdated.age", span(live.age()))));
  else if (error) out.push(h("p", { class: "callout" }, t("outdated", said(error.message))));
  if (teamsOmitted) out.push(h("p", { class: "callout" }, t("login.teams")));
  const limits = live.get("tree")?.get("!limits") || {};
  if (limits.noRoot) out.push(h("p", { class: "callout" }, t("noroot", said(limits.noRoot))));
  if (limits.cutOff) out.push(h("p", { class: "callout" }, t("cutoff", groupName(limits.cutOff.group), stamp(limits.cutOff.since))));
  for (const r of limits.unread || []) out.push(h("p", { class: "callout" }, t(r.silent ? "unread.silent" : r.polled ? "unread.polled" : "unread", r.site, stamp(r.since))));
  out.push(...unpublishedNote(live.get("tree")));
  if (first && first.tier > 0) out.push(h("p", { class: "info" }, t("cut", groupName(first.group))));
  return out;
}

top.addEventListener("click", (e) => {
  const what = e.target.closest("[data-do]")?.dataset.do;
  if (what === "theme") {
    theme = { auto: "light", light: "dark", dark: "auto" }[theme];
    kept.set("theme", theme);
  } else if (what === "language") {
    speak(language() === "en" ? "zh" : "en");
    kept.set("language", language());
  } else if (what === "logout") {
    fetch("/logout", { method: "POST" }).finally(() => location.reload());
    return;
  } else {
    return;
  }
  draw();
});

skip.addEventListener("click", (e) => { e.preventDefault(); main.focus(); });
addEventListener("keydown", (e) => {
  if (e.target.matches?.("input, textarea, select, dialog *") || e.altKey || e.ctrlKey || e.metaKey) {
    if (e.key === "Escape" && !e.target.closest?.("dialog")) e.target.blur?.();
    return;
  }
  if (page?.key?.(e)) e.preventDefault();
});

speak(kept.get("language") || (navigator.language.toLowerCase().startsWith("zh") ? "zh" : "en"));
const introduce = () => ask("version").then((v) => { me = v; later(); }, () => setTimeout(introduce, 3000));
const known = () => ask("session").then((s) => { user = s.user; teamsOmitted = s.teamsOmitted; later(); }, (e) => { if (e.code === "Unauthenticated") location.reload(); });

// enter trades the secret in the address for a key, and fails unless this browser then has a valid one.
async function enter() {
  const secret = /^#login=(\w+)$/.exec(location.hash)?.[1];
  let key = kept.get("key") || "";
  if (location.hash.startsWith("#login=")) history.replaceState(null, "", "/");
  const answer = secret && await fetch("/login", { method: "POST", headers: { "Fanout-Key": secret } });
  if (answer?.ok) kept.set("key", key = await answer.text());
  useKey(key);
  return ask("session");
}

function start(state) {
  login = state;
  if (login === "in") {
    if (!location.hash && kept.get("place")) history.replaceState(null, "", "/" + kept.get("place"));
    kept.set("place", "");
    live.lost = known; // perhaps the login has ended
    known();
  }
  if (login !== "out") introduce();
  listen(later);
  addEventListener("hashchange", route);
  route();
}

if (withKey) enter().then(() => "in", () => "out").then(start);
else start(login);
