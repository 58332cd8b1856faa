// A list of images, grouped by repository.

import { addressOf } from "./address.js";
import { h, stateWord } from "./dom.js";
import { bytes, count, timeOfDay } from "./format.js";
import { image, link, table } from "./parts.js";
import { releaseButton } from "./release.js";
import { stateName, t } from "./words.js";

/**
 * @typedef {object} Image
 * @property {string} ref
 * @property {string} digest
 * @property {string} [version]
 * @property {string} [held] The digest of a newer image to which the tag has not moved yet.
 * @property {string} [heldVersion]
 * @property {boolean} deleted
 * @property {boolean} [expired]
 * @property {boolean} [followsVersions]
 * @property {number} referrers
 * @property {number} delivered
 * @property {number} [ready] The number of sites that have the content, with or without the tag.
 * @property {number} [failed]
 * @property {number} sites
 * @property {string} [staging] It is "staged", "promoted" or "rolled-back" for a staged push.
 * @property {number} size
 * @property {number} revision
 * @property {string} [publishedAt]
 * @property {string} publishedBy
 * @property {string} origin
 */

// If the list has at most this many images, all repositories are open at first.
const maxImagesOfShortList = 20;

/** @param {Image} entry */
const repositoryOf = (entry) => entry.ref.split(/[:@]/)[0];

/**
 * tagOf returns the tag of an image. For a ref that is pinned by digest, it returns the start of the digest.
 * @param {Image} entry
 */
function tagOf(entry) {
  const suffix = entry.ref.slice(repositoryOf(entry).length);
  return suffix.replace(/^:/, "").replace(/^(@\w+:\w{12})\w+$/, "$1");
}

/**
 * repositoryList lists the repositories by name. Each repository opens to a table of its tags.
 * @param {{images: Image[], more: boolean}} doc The newest image is first. more is true if older images are left out.
 * @param {Map<string, boolean>} opened Records which repositories the user has opened or closed.
 * @param {() => void} onChange
 */
export function repositoryList(doc, opened, onChange) {
  /** @type {Map<string, Image[]>} */
  const repositories = new Map(doc.images.map((entry) => [repositoryOf(entry), []]));
  for (const entry of doc.images) {
    repositories.get(repositoryOf(entry))?.push(entry);
  }

  const isOpenByDefault = doc.images.length <= maxImagesOfShortList || repositories.size === 1;
  const linksToOlder = doc.more && repositories.size > 1;
  const byName = [...repositories].sort(([a], [b]) => (a < b ? -1 : 1));

  const items = byName.map(([name, images]) => {
    const isOpen = opened.get(name) ?? isOpenByDefault;
    const toggle = () => {
      opened.set(name, !isOpen);
      onChange();
    };
    const button = h(
      "button",
      { type: "button", class: "repository", "aria-expanded": String(isOpen), "data-key": name, onclick: toggle },
      h("span", {}, h("b", {}, name), repositoryMarks(images)),
      h("span", { class: "quiet" }, t(doc.more ? "images.tags.least" : "images.tags", count(images.length))),
      h("span", { class: "quiet" }, t("images.newest", tagOf(images[0]))),
      h("span", { class: "quiet" }, timeOfDay(images[0].publishedAt)),
    );

    if (!isOpen) {
      return h("li", {}, button);
    }
    const release = releaseButton(name, "");
    const buttons = release && h("p", { class: "buttons" }, release);
    return h("li", {}, button, buttons, tagTable(images), linksToOlder ? olderImagesLink(name) : null);
  });
  return h("ul", { class: "repositories" }, items);
}

/**
 * repositoryMarks counts the staged and the failing images of a repository, so that they show while it is closed.
 * @param {Image[]} images
 */
function repositoryMarks(images) {
  const stagedCount = images.filter((entry) => entry.staging === "staged").length;
  const failingCount = images.filter((entry) => entry.failed).length;
  return [
    stagedCount > 0 ? [" ", stateWord("held", t("images.staged", count(stagedCount)))] : null,
    failingCount > 0 ? [" ", stateWord("failed", t("images.failing", count(failingCount)))] : null,
  ];
}

/**
 * sitesCell says how many sites have an image, and marks it if it is staged or fails.
 * @param {Image} entry
 */
function sitesCell(entry) {
  /** @type {Record<string, string>} */
  const shapes = { staged: "held", promoted: "succeeded", "rolled-back": "failed" };
  const marks = [
    entry.staging && stateWord(shapes[entry.staging], stateName(entry.staging)),
    entry.failed && stateWord("failed", t("images.failed", count(entry.failed))),
  ].filter(Boolean);

  if (!entry.sites) {
    return marks.length > 0 ? marks : "–";
  }

  // Below headquarters, a staged image has no tag. So it matters how many sites have its content.
  const sites = entry.staging
    ? t("images.ready", count(entry.ready ?? 0), count(entry.sites))
    : t("images.of", count(entry.delivered), count(entry.sites));
  return [marks.map((mark) => h("div", {}, mark)), sites];
}

/** @param {string} repository */
function olderImagesLink(repository) {
  const href = addressOf("/images", { repository });
  return h("p", {}, h("a", { href }, t("images.older")));
}

/** @param {Image[]} images */
function tagTable(images) {
  const headings = [
    t("images.tag"),
    t("ref.digest"),
    t("images.sites"),
    t("images.size"),
    t("images.revision"),
    t("images.published"),
    t("images.by"),
  ];
  return table(headings, images.map(tagRow));
}

/**
 * tagRow returns the cells of an image in tagTable.
 * @param {Image} entry
 */
function tagRow(entry) {
  const tag = [
    link("/ref/" + entry.ref, h("span", { class: "mono" }, tagOf(entry))),
    entry.deleted ? h("span", { class: "tag" }, t("images.deleted")) : null,
    entry.referrers > 0 ? h("span", { class: "quiet" }, " ", t("images.referrers", entry.referrers)) : null,
  ];
  const digests = [
    entry.digest || !entry.held ? image(entry.digest, entry.version) : t("ref.nothing"),
    entry.held ? [" → ", image(entry.held, entry.heldVersion)] : null,
  ];
  const origin = entry.origin ? h("span", { class: "quiet" }, " ", t("images.at", entry.origin)) : null;

  return [
    tag,
    digests,
    sitesCell(entry),
    entry.size > 0 ? bytes(entry.size) : "–",
    count(entry.revision),
    timeOfDay(entry.publishedAt),
    [entry.publishedBy, origin],
  ];
}
