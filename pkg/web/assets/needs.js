// Shows the feed of problems: one row for each cause, with what it is about, since when, and a button, a link or the
// command. What counts as a problem is decided in pkg/view.

import { h, stateWord } from "./dom.js";
import { hint } from "./actions.js";
import { count, timeOfDay } from "./format.js";
import { command, groupLink, link, loading, refLink, siteLink, withCommands } from "./parts.js";
import { problemWords } from "./problems.js";
import { said } from "./sentences.js";
import { rolloutName, steer, verbOf } from "./steering.js";
import { t, stateName } from "./words.js";

const namesShown = 4; // in a row
const severityWords = { error: "needs.error", warning: "needs.warning", decision: "needs.decision", advice: "needs.advice" };
const order = Object.keys(severityWords);
const looksLike = { error: "failed", warning: "waiting", decision: "waiting" };

// needs returns the list, or null if there are no problems. concerns can select some of them.
export function needs(live, concerns = () => true) {
  if (!live.get("problems")) return loading();
  const problems = [...live.get("problems")].filter(([key]) => key !== "!").map(([, p]) => p).filter(concerns);
  const error = live.get("problems").get("!"), outdated = error && !live.error("tree") ? h("p", { class: "quiet" }, said(error.message)) : null;
  if (problems.length === 0) return outdated;
  problems.sort((a, b) => order.indexOf(a.severity) - order.indexOf(b.severity) || (a.id < b.id ? -1 : 1));
  const rows = new Map();
  for (const p of problems) {
    const key = [p.cause, p.severity, p.state, p.subject.rollout].join(" ");
    if (!rows.has(key)) rows.set(key, []);
    rows.get(key).push(p);
  }
  return h("section", { class: "needs" }, h("h2", {}, t("tree.worst")), h("ul", {}, [...rows.values()].map((alike) => row(live, alike))),
    outdated, problems.some(pageOf) ? hint() : null);
}

// pageOf returns the page on which a person decides about a problem, if there is one.
const pageOf = ({ subject }) => (subject.rollout ? "/rollout/" + subject.rollout : subject.ref && "/conflicts");

function subjectLink({ subject, args }, live) {
  if (subject.site) return siteLink(subject);
  if (subject.group) return groupLink(subject.group);
  if (subject.ref) return refLink(subject.ref);
  if (!subject.rollout) return t("needs.everybody");

  const rollout = live.get("rollouts")?.get(subject.rollout);
  return link("/rollout/" + subject.rollout, rollout?.versions ? rolloutName(rollout) : args.title);
}

const names = (list, show) => [list.slice(0, namesShown).map((x) => [h("span", { class: "one" }, show(x)), " "]),
  list.length > namesShown ? h("span", { class: "quiet" }, "+ " + count(list.length - namesShown)) : null];

function row(live, alike) {
  const p = alike[0], [summary, fix] = problemWords(p, false);
  const othersDiffer = alike.some((x) => x.summary !== p.summary || x.fix !== p.fix || x.command !== p.command);
  const words = summary || stateName(p.state);
  const why = othersDiffer ? t("needs.example", p.subject.site || p.subject.group || p.subject.ref, words) : words;
  const affected = alike.flatMap((x) => x.affected || []), since = alike.map((x) => x.since).filter(Boolean).sort()[0];
  const rollout = live.get("rollouts")?.get(p.subject.rollout), button = rollout && verbOf[p.state] && steer(verbOf[p.state], rollout);
  return h("li", {}, p.state ? stateWord(p.state, stateName(p.state)) : stateWord(looksLike[p.severity] || p.severity, t(severityWords[p.severity])),
    h("span", { class: "who" }, names(alike, (x) => subjectLink(x, live))),
    h("span", { class: "why" }, pageOf(p) ? link(pageOf(p), why) : why,
      affected.length > 0 ? h("span", { class: "todo" }, t("needs.affected"), " ", names(affected, groupLink)) : null,
      fix ? h("span", { class: "todo" }, withCommands(t("ref.fix", fix))) : null,
      p.command ? h("span", { class: "todo" }, button || command(p.command)) : null,
      h("span", { class: "todo quiet" }, t("needs.manual"), " ",
        h("a", { href: "/assets/causes.html#" + encodeURIComponent(p.cause), target: "_blank" }, h("code", {}, p.manual)))),
    h("span", { class: "since quiet" }, since ? t("needs.since", timeOfDay(since)) : ""));
}
