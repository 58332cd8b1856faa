// The buttons that change a rollout, and the rollout that a ref waits for.

import { action } from "./actions.js";
import { fullName, short } from "./format.js";
import { t } from "./words.js";

export const over = new Set(["succeeded", "failed", "aborted", "rolled-back"]);

// verbOf maps phases of a rollout that wait for a person to the command that continues it.
export const verbOf = { "awaiting-approval": "approve", paused: "resume" };

const goesBack = (r) => [r.phase, r.resumePhase].includes("rolling-back");

// fits reports whether a rollout's state allows a verb.
function fits(verb, r) {
  switch (verb) {
    case "approve": case "reject": return r.phase === "awaiting-approval";
    case "resume": return r.phase === "paused";
    case "pause": return !over.has(r.phase) && r.phase !== "paused" && r.phase !== "rolling-back";
    case "abort": return !over.has(r.phase);
    default: return !r.settled && r.phase !== "rolling-back" && r.phase !== "rolled-back";
  }
}

// taken names the refs that do not go back with a rollout where another one has changed them since, or needs the same image.
export function taken(r) {
  const most = 5, refs = new Map();
  for (const x of r.refs) if (x.supersededBy) refs.set(x.supersededBy, [...(refs.get(x.supersededBy) ?? []), x.ref]);
  for (const [ref, by] of Object.entries(r.sharedWith ?? {})) refs.set(by, [...(refs.get(by) ?? []), ref]);
  return [...refs].map(([id, list]) => " " + t("ask.taken", id, list.slice(0, most).join(", ") + (list.length > most ? ", …" : "")));
}

// A title names at most this many of the versions that a rollout replaces.
const maxReplacedInTitle = 2;

/**
 * rolloutName returns the title of a rollout: its application, the versions that it replaces, and the one that it brings.
 * The application is the product of its release file, or else its first ref.
 * @param {any} r
 * @returns {string}
 */
export function rolloutName(r) {
  if (r.release) {
    const hasOtherVersion = r.previousRelease && r.previousRelease !== r.release.version;
    return `${r.release.name} ${hasOtherVersion ? r.previousRelease + " → " : ""}${r.release.version}`;
  }

  // An older agent sends no versions.
  if (!r.versions) {
    return r.refs.map((x) => x.ref + version(x)).join(", ");
  }
  return changeName(r.versions[0]) + (r.refs.length > 1 ? " +" + (r.refs.length - 1) : "");
}

// changeName names the change of one ref, such as "shop/web:live 2.4.1 → 2.5.0".
function changeName({ ref, now, to }) {
  const replaced = now.filter((x) => x.image.digest && !x.tag && x.image.digest !== to.digest).map((x) => x.image);
  if (replaced.length === 0) {
    const isNamedByRef = to.version === tagOf(ref) || ref.includes("@");
    return isNamedByRef ? ref : `${ref} → ${to.version || short(to.digest)}`;
  }

  // If two images have the same version, their digests tell them apart.
  const isAmbiguous = replaced.some((image) => image.version === to.version);
  const nameOf = (image) => (isAmbiguous || !image.version ? short(image.digest) : image.version);
  const names = replaced.slice(0, maxReplacedInTitle).map(nameOf);
  return `${ref} ${names.join(", ")}${replaced.length > names.length ? ", …" : ""} → ${nameOf(to)}`;
}

// sourceTag returns the tag from which a ref was promoted, unless that is the ref's own tag.
export const sourceTag = (x) => (x?.source && tagOf(x.source) !== tagOf(x.ref) && !x.source.includes("@") ? tagOf(x.source) : "");
const tagOf = (ref) => ref.slice(ref.lastIndexOf(":") + 1);
const version = (x) => (x.source && x.source !== ":" && x.source !== x.ref ? ` (${x.source.replace(x.ref.replace(/[^:]*$/, ""), "")})` : "");

// questionKey returns the key of the question that confirms a verb.
function questionKey(verb, r) {
  if (verb === "abort" && goesBack(r)) return "ask.abort.back";
  if (verb === "resume" && r.onResume) return "ask.resume." + r.onResume;
  return "ask." + verb;
}

// steer returns the button for a verb, or null if the rollout's state or the reader's roles do not allow it.
export function steer(verb, r) {
  const ask = questionKey(verb, r);
  const state = ["pause", "rollback", "abort"].includes(verb) ? ask : r.waveNumber + " " + r.since; // the next gate is another question
  const question = t(ask, rolloutName(r), r.wave) + (verb === "rollback" ? taken(r).join("") : "");
  const isDestructive = verb === "resume" && ["abort", "rollback"].includes(r.onResume);
  return fits(verb, r) ? action(verb, { rollout: r.id, state, isDestructive }, question) : null;
}

// retry returns the button for a group of the wave with this number, or null.
export const retry = (r, number, g) => ((g.phase === "failed" || g.phase === "skipped") && number >= r.waveNumber && !over.has(r.phase) && !goesBack(r)
  ? action("retry", { rollout: r.id, group: g.group }, t("ask.retry", fullName(g.group), rolloutName(r))) : null);

// skip returns the button that lets a rollout continue without a group of the wave with this number, or null.
export function skip(r, number, g) {
  const finished = ["succeeded", "rolled-back", "skipped"].includes(g.phase) && !r.awaited?.includes(g.group);
  const holdsLaterWaves = r.awaited?.includes(g.group) || (r.onResume && g.phase === "failed");
  const awaited = goesBack(r) ? g.phase !== "pending" : number >= r.waveNumber || holdsLaterWaves;
  if (over.has(r.phase) || finished || !awaited) return null;
  const ask = goesBack(r) ? "ask.skip.back" : "ask.skip";
  return action("skip", { rollout: r.id, group: g.group, state: ask }, t(ask, fullName(g.group), rolloutName(r)));
}

// rolloutsOf returns the rollouts of a ref, or all, newest first.
export const rolloutsOf = (live, ref) => [...(live.get("rollouts") || [])].filter(([k, r]) => !k.startsWith("!") && (!ref || r.refs.some((x) => x.ref === ref)))
  .map(([, r]) => r).sort((a, b) => Date.parse(b.started) - Date.parse(a.started));
