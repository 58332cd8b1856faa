// The page that explains why a site has or doesn't have a ref: the answer, what to do, and the route from
// headquarters group by group.

import { h, stateWord, swap, glyph } from "./dom.js";
import { ago, bytes, count, groupName, short, stamp, timeOfDay } from "./format.js";
import { answerOf, causeWords, fixOf, original, reasonOf, said } from "./sentences.js";
import { language, t, stateName } from "./words.js";
import { groupLink, link, loading, refLink, section, versionWord, whyLink, withCommands } from "./parts.js";
import { over, rolloutName, rolloutsOf } from "./steering.js";

const justAsked = 5000; // ms during which a requested blob may have no data yet

export function whyPage(live, site, ref) {
  const feed = "why:" + site + " " + ref, head = h("div"), way = h("div"), english = h("details", { class: "quiet" }, h("summary"), h("pre"));
  return {
    feeds: ["tree", "rollouts", feed], title: () => t("why.title", ref, site), el: h("div", { class: "page" }, head, way, english),
    update() {
      const doc = live.get(feed)?.get("why"), error = live.error(feed);
      const title = h("div", { class: "headline" }, h("h1", {}, refLink(ref), " ", h("span", { class: "quiet" }, "→"), " ", link("/site/" + site, site)), doc ? stateWord(doc.state, stateName(doc.state)) : null);
      const told = error ? h("p", { class: "callout" }, said(error.message)) : null;
      inEnglish(english, doc);
      if (!doc) { swap(way); return swap(head, title, told || loading()); }
      swap(head, title, told, h("p", { class: "answer" }, answerOf(doc)), doing(fixOf(doc)), h("p", {}, pageFor({ ...doc, group: doc.hops.at(-1)?.group }, activeRollout(live, ref))),
        doc.digest ? h("p", { class: "sum" }, h("code", { class: "digest" }, versionWord(doc.version), doc.digest), " ", h("span", { class: "quiet" }, t("ref.revision", count(doc.revision)))) : null,
        (doc.unpublished || []).map(unpublishedPush), doc.notes.map((n) => h("p", { class: "quiet" }, said(n))));
      swap(way, section(t("why.way"), h("ol", { class: "hops" }, doc.hops.map((x) => h("li", {}, h("div", { class: "hop" },
        stateWord(x.state, stateName(x.state)), h("b", {}, groupLink(x.group)), x.site ? link("/site/" + x.site, x.site) : null, h("span", { class: "quiet" }, x.revision < x.want ? t("why.behind", count(x.revision), count(x.want)) : t("ref.revision", count(x.revision)))),
      lines(x, live.now()).map((l) => h("p", {}, l)))))));
    },
  };
}

// inEnglish shows below a page in another language what the agents said, since people search for it, and send it to others.
function inEnglish(el, doc) {
  const texts = doc ? [doc.answer, doc.mend, ...doc.hops.flatMap((x) => [x.link, x.away, x.summary, x.reason, x.message]), ...doc.notes] : [];
  el.hidden = language() === "en" || texts.length === 0;
  el.firstChild.textContent = t("why.original");
  el.lastChild.textContent = [...new Set(texts.filter(Boolean))].join("\n");
}

// doing shows what to do.
export const doing = (fix) => (fix ? h("p", { class: "fix" }, h("b", {}, withCommands(t("ref.fix", fix)))) : null);

const activeRollout = (live, ref) => rolloutsOf(live, ref).find((r) => !over.has(r.phase));

// pageFor returns a link to the page that deals with the cause of x, or null. rollout is the active one of the ref.
function pageFor(x, rollout) {
  switch (x.exactCause || x.cause) {
    case "held-by-wave": case "moves-together": case "under-rollout": return rollout ? link("/rollout/" + rollout.id, t("see.rollout", rolloutName(rollout))) : null;
    case "frozen": return x.group ? link("/group/" + x.group, t("see.freeze")) : null;
    case "budget": return link("/links", t("see.links"));
    case "deletion-waits": return link("/conflicts", t("see.deletions"));
    case "sources-unreachable": return link("/", t("see.tree"));
    default: return null;
  }
}

// because shows the cause of a failure, and the page that deals with it, or else what to do.
export function because(x, rollout) {
  const page = pageFor(x, rollout);
  return [h("span", { title: original(x.summary || x.reason) }, reasonOf(x) || causeWords(x)?.[0] || "–"), page ? h("p", { class: "fix" }, page) : doing(fixOf(x))];
}

// unpublishedPush shows what was pushed, why it is not published, and what to do.
export const unpublishedPush = (x) => h("div", { class: "callout" },
  h("p", {}, x.unread ? t("unpublished.unread", x.site, stamp(x.since)) : x.referrers ? t("unpublished.referrers", x.site, stamp(x.since)) : x.digest ? t("unpublished.at", x.site, short(x.digest), stamp(x.since)) : t("unpublished.deleted", x.site, stamp(x.since))), because(x),
  x.attempts > 0 ? h("p", { class: "quiet" }, [t("ref.attempts", x.attempts), x.nextAttempt ? " · " + t("ref.next") + " " + timeOfDay(x.nextAttempt) : ""].join("")) : null);

// reasonCell is a table cell with the cause and a link to the details.
export const reasonCell = (x, site, ref, live) => [because(x, live && activeRollout(live, ref)), " ", whyLink(site, ref)];

// onlyAway reports whether the only problem of the hop is that it doesn't respond, which x.away says.
const onlyAway = (x) => x.away && (x.cause === "unreachable" || x.cause === "not-heard-of");

function lines(x, now) {
  const out = [], group = [];
  if (x.root) group.push(t("why.root", x.root));
  if (x.carrier && x.carrier !== x.root) group.push(t("why.carrier", x.carrier));
  if (x.detachedSince) group.push(t("why.detached", stamp(x.detachedSince)));
  else if (x.parent) group.push(t("why.parent", groupName(x.parent)));
  if (!x.live && (x.lastContact || !x.away)) group.push(t("why.reported", ago(x.lastContact, now)));
  if (group.length > 0) out.push(h("span", { class: "quiet" }, group.join(" · ")));
  if (x.link) out.push(t("why.link", said(x.link)));
  if (x.away) out.push(t("why.away", said(x.away)));
  if (x.receipt) out.push([glyph("delivered", 14), " ", t("why.receipt", stamp(x.receipt.at), bytes(x.receipt.bytes), x.receipt.sources.join(", ") || t("why.here"))]);
  if (x.receipt?.bytesSaved) out.push(t("saved", bytes(x.receipt.bytesSaved)));
  // With a summary, the reason only has the full error.
  if ((x.summary ? x.state !== "delivered" || x.cause === "no-platform" : x.reason) && !onlyAway(x)) out.push(reasonOf(x));
  if (x.attempts > 0) out.push([t("ref.attempts", x.attempts), x.nextAttempt ? " · " + t("ref.next") + " " + timeOfDay(x.nextAttempt) : ""].join(""));
  if (x.blob) out.push([h("code", {}, short(x.blob)), " ", t("why.blob", bytes(x.bytesDone), bytes(x.bytesTotal), x.source || "–"), " · ", x.rate > 0 ? t("rate", bytes(x.rate)) : t(x.blobSince && now - Date.parse(x.blobSince) < justAsked ? "why.asked" : "why.nothing")]);
  if (x.bytesLeft > 0) out.push(t("left", bytes(x.bytesLeft)));
  return out;
}
