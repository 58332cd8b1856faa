// What waits for a person: one row for each cause, with what it is about, since when, and a button, a link
// or the command.

import { h, stateWord } from "./dom.js";
import { hint } from "./actions.js";
import { causeWords } from "./causes.js";
import { inShadow } from "./fabric.js";
import { count, moment, stamp, timeOfDay } from "./format.js";
import { command, groupLink, link, refLink, siteLink, withCommands } from "./parts.js";
import { fixOf, reasonOf, said } from "./sentences.js";
import { severity } from "./states.js";
import { rolloutName, steer, verbOf } from "./steering.js";
import { t, stateName } from "./words.js";

const aboutShown = 4; // names in a row
const certificateSoon = 14 * 86400e3; // ms before its end that a certificate is listed

const valuesOf = (parts, prefix) => [...(parts || [])].filter(([k]) => k !== "!" && k.startsWith(prefix)).map(([, v]) => v);
const first = (times) => times.filter(Boolean).sort()[0];

// needs returns the list, or null if nothing waits.
export function needs(live, groups, sites) {
  const conflicts = valuesOf(live.get("conflicts"), "c/"), deletions = valuesOf(live.get("conflicts"), "d/").filter((d) => d.state === "held");
  const rows = [
    ...valuesOf(live.get("rollouts"), "").filter((r) => verbOf[r.phase]).map((r) => ({
      state: r.phase, about: r.refs.map((x) => refLink(x.ref)), since: r.since || r.started, why: r.reason ? said(r.reason) : t("rollout.title", r.id), to: "/rollout/" + r.id, button: steer(verbOf[r.phase], r), command: `fanoutctl rollout ${verbOf[r.phase]} ${r.id}`,
    })),
    ...valuesOf(live.get("rollouts"), "").map((r) => missing(r, groups)),
    conflicts.length > 0 ? { state: "conflict", about: conflicts.map((c) => refLink(c.ref)), since: first(conflicts.map((c) => c.notedAt)), why: t("needs.conflicts", count(conflicts.length)), to: "/conflicts" } : null,
    deletions.length > 0 ? { state: "waiting", about: deletions.map((d) => refLink(d.ref)), since: first(deletions.map((d) => d.notedAt)), why: t("needs.deletions", count(deletions.length)), to: "/conflicts" } : null,
    ...failing(groups, sites, conflicts, deletions), ...settings(sites, live.now(), live.get("tree")?.get("!access")),
  ].filter(Boolean);
  return rows.length === 0 ? null : h("section", { class: "needs" }, h("h2", {}, t("tree.worst")), h("ul", {}, rows.map(row)), rows.some((r) => r.to) ? hint() : null);
}

const row = (r) => h("li", {}, stateWord(r.state, stateName(r.state)),
  h("span", { class: "who" }, r.about.slice(0, aboutShown).map((x) => h("span", { class: "one" }, x)), r.about.length > aboutShown ? h("span", { class: "quiet" }, "+ " + count(r.about.length - aboutShown)) : null),
  h("span", { class: "why" }, r.to ? link(r.to, r.why) : r.why, r.fix ? h("span", { class: "todo" }, withCommands(t("ref.fix", r.fix))) : null,
    r.command ? h("span", { class: "todo" }, r.button || command(r.command)) : null),
  h("span", { class: "since quiet" }, r.since ? t("needs.since", timeOfDay(r.since)) : ""));

// missing has a row for the canaries that a rollout waits for, or for the groups that its rollback has not reached.
function missing(r, groups) {
  const to = "/rollout/" + r.id;
  if (r.awaited) return { state: "waiting", about: r.refs.map((x) => refLink(x.ref)), since: r.since, why: said(r.reason), to };
  const behind = groups.filter((g) => r.leftBehind?.includes(g.group) && g.members.some((m) => !inShadow(m) || m.takenOver));
  if (behind.length === 0) return null;
  return { state: "waiting", about: behind.map((g) => groupLink(g.group)), since: r.since, why: t("needs.behind", rolloutName(r)), to };
}

// failing has a row for each cause for which sites or groups are not well, the worst first.
function failing(groups, sites, conflicts, deletions) {
  const bad = (x) => (severity[x.state] ?? 5) >= 5;
  // A group can be in a worse state than its sites, for example without a root.
  const alone = groups.filter((g) => bad(g) && !g.members.some((m) => (severity[m.state] ?? 5) >= (severity[g.state] ?? 5))).map((g) => ({ state: g.state, reason: g.reason, group: g.group, since: g.detachedSince }));
  const causes = new Map();
  for (const m of [...sites.filter(bad), ...alone]) {
    if ((m.state === "conflict" && conflicts.length > 0) || ((m.exactCause || m.cause) === "deletion-waits" && deletions.length > 0)) continue; // they have rows of their own
    const key = m.state + " " + (m.exactCause || m.cause || m.reason);
    causes.set(key, [...(causes.get(key) || []), m]);
  }
  return [...causes.values()].sort((a, b) => (severity[b[0].state] ?? 5) - (severity[a[0].state] ?? 5) || b.length - a.length).map((list) => {
    const m = list[0], [cause, fix] = (list.length > 1 && causeWords(m)) || [reasonOf(m), fixOf(m)];
    return {
      state: m.state, about: list.map((x) => (x.site ? siteLink(x) : groupLink(x.group))), since: first(list.map((x) => x.since)),
      why: cause || stateName(m.state), fix,
    };
  });
}

// settings has rows for faults, for certificates that end, for what is open to everybody, and for images from before
// fanout. access says since when no roles apply; undefined: they do.
function settings(sites, now, access) {
  const ending = sites.filter((m) => m.certificateExpires && !m.certificateRenews && moment(m.certificateExpires) > now && moment(m.certificateExpires) - now < certificateSoon);
  const open = sites.filter((m) => m.registryOpen), ends = first(ending.map((m) => m.certificateExpires));
  const before = sites.filter((m) => m.existingImages > 0), faulty = sites.filter((m) => m.faults);
  return [
    faulty.length > 0 ? { state: "waiting", about: faulty.map(siteLink), why: t("needs.faults") } : null,
    ending.length > 0 ? { state: "waiting", about: ending.map(siteLink), since: new Date(moment(ends).getTime() - certificateSoon).toISOString(), why: t("needs.certificate", stamp(ends)), command: `fanoutctl ca issue --ca-dir DIR --out DIR --group ${ending[0].group} --site ${ending[0].site}` } : null,
    open.length > 0 ? { state: "waiting", about: open.map(siteLink), since: first(open.map((m) => m.registryOpenSince)), why: t("needs.open"), fix: "registry: {auth: {htpasswd: FILE}}", command: "fanoutctl doctor" } : null,
    access ? { state: "waiting", about: [t("needs.everybody")], since: access.since, why: t("needs.access"), command: "fanoutctl access apply -f FILE" } : null,
    before.length > 0 ? { state: "waiting", about: before.map((m) => [link("/site/" + m.site, m.site), " ", h("span", { class: "quiet" }, t("site.existing.value", m.existingImages))]), since: first(before.map((m) => m.existingSince)), why: t("needs.existing"), command: "fanoutctl publish --existing" } : null,
  ];
}
