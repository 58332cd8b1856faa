// Reads the tree feed: groups and sites in order, and their counts.

import { bytes, count, span } from "./format.js";
import { severity } from "./states.js";
import { t, stateName } from "./words.js";

const byPath = (a, b) => (a.split("/").join("\u0001") < b.split("/").join("\u0001") ? -1 : 1);

export function groupsOf(parts) {
  const out = [];
  for (const [key, g] of parts || []) if (key[0] !== "!") out.push(g);
  return out.sort((a, b) => byPath(a.group, b.group));
}

export const labelsOf = (g) => Object.entries(g.labels).map(([key, value]) => key + "=" + value);

export const sitesOf = (groups) => groups.flatMap((g) => g.members.map((m) =>
  ({ ...m, group: g.group, labels: labelsOf(g), root: g.root === m.site, carrier: g.carrier === m.site })));

// agentVersion returns the version that a site runs, followed by that of its package if they differ.
export const agentVersion = (m) => (m.packageVersion ? t("site.version.package", m.version, m.packageVersion) : m.version);

// keywordsOf returns what the search finds a group by, besides the names.
export const keywordsOf = (g) => [...labelsOf(g), ...g.members.map(agentVersion)];

// bytesLeft says in a table how much a site still has to fetch.
export function bytesLeft(m) {
  if (m.stale) return stateName("unknown");
  return m.bytesLeft > 0 ? bytes(m.bytesLeft) : "–";
}

// remaining is the time left at the current rate, in seconds; 0 means unknown.
export const remaining = (m) => (m.bytesLeft > 0 && m.rate > 0 ? m.bytesLeft / m.rate : 0);

// inShadow reports whether a site is in shadow mode, in which it only compares.
export const inShadow = (m) => m.mode === "shadow";

// acceptedAt describes the tags that some sites lack or show with another image, and leave like that.
export function acceptedAt(members) {
  const sum = (key) => members.reduce((n, m) => n + (m[key] || 0), 0), missing = sum("acceptedMissing"), changed = sum("acceptedChanged");
  return [missing > 0 ? t("accepted.missing", count(missing)) : "", changed > 0 ? t("accepted.changed", count(changed)) : ""].filter(Boolean).join(" · ");
}

// noteOf summarizes a group in one line.
function noteOf(g) {
  const reporting = g.members.filter((m) => !m.stale);
  const left = reporting.reduce((n, m) => n + m.bytesLeft, 0), rate = reporting.reduce((n, m) => n + m.rate, 0);
  const parts = [g.state === "unreachable" && g.answers ? t("group.memberaway") : stateName(g.state)];
  if (acceptedAt(g.members)) parts.push(acceptedAt(g.members));
  if (g.freeze) parts.push(t("frozen"));
  const watching = g.members.filter(inShadow);
  if (watching.length > 0) parts.push(watching.length === g.members.length ? t("shadow") : t("shadow.some", watching.map((m) => m.site).join(", ")));
  if (left > 0) parts.push(t("left", bytes(left)));
  if (left > 0 && rate > 0) parts.push(t("rate", bytes(rate)));
  if (g.lag > 0 && left === 0) parts.push(t("lag", String(g.lag)));
  return parts.join(" · ");
}

// away reports whether a group's root doesn't respond. A group with a responding root is also "unreachable"
// if one of its members is.
export const away = (g) => g.state === "unreachable" && !g.answers;

// cut reports whether a group has no connection to its parent.
export const cut = (g) => away(g) || (g.tier > 0 && !g.parent);

// cards converts groups for the diagram.
export function cards(groups) {
  const list = groups.map((g) => ({
    path: g.group, state: g.state, note: noteOf(g), flows: g.members.some((m) => m.rate > 0 && m.bytesLeft > 0), cut: cut(g),
    sites: g.members.map((m) => ({ site: m.site, state: m.state, root: m.site === g.root })), keywords: keywordsOf(g),
  }));
  return withAbove(list);
}

// withAbove adds the parent of the topmost group if this agent doesn't know it.
export function withAbove(list) {
  const top = list[0];
  if (top && top.path.includes("/")) {
    const up = top.path.slice(0, top.path.lastIndexOf("/"));
    if (!list.some((g) => g.path === up)) list.unshift({ path: up, state: "unknown", sites: [], ghost: true, label: t("tree.above") });
  }
  return list;
}

export function counts(sites) {
  const out = new Map();
  for (const m of sites) out.set(m.state, (out.get(m.state) || 0) + 1);
  return [...out].sort((a, b) => (severity[b[0]] ?? 5) - (severity[a[0]] ?? 5));
}

export const eta = (m) => (remaining(m) > 0 ? t("eta", span(remaining(m))) : "");
