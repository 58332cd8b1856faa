// A list of images, grouped by repository.

import { addressOf } from "./address.js";
import { h } from "./dom.js";
import { bytes, count, timeOfDay } from "./format.js";
import { image, link, table } from "./parts.js";
import { t } from "./words.js";

/**
 * @typedef {{ref: string, digest: string, version?: string, held?: string, heldVersion?: string, deleted: boolean,
 *   referrers: number, delivered: number, sites: number, size: number, revision: number, publishedAt?: string,
 *   publishedBy: string, origin: string}} Image
 */

const fewImages = 20; // up to this many, all repositories begin open

/** @param {Image} x */
const repositoryOf = (x) => x.ref.split(/[:@]/)[0];

/**
 * tagOf returns the tag of an image, or the start of the digest of a pin.
 * @param {Image} x
 */
const tagOf = (x) => x.ref.slice(repositoryOf(x).length).replace(/^:/, "").replace(/^(@\w+:\w{12})\w+$/, "$1");

/**
 * repositoryList shows the repositories by name. Each opens to a table of its tags.
 * @param {{images: Image[], more: boolean}} doc has the newest image first
 * @param {Map<string, boolean>} opened has what the reader has opened or closed
 * @param {() => void} changed
 */
export function repositoryList(doc, opened, changed) {
  /** @type {Map<string, Image[]>} */
  const repositories = new Map(doc.images.map((x) => [repositoryOf(x), []]));
  for (const x of doc.images) repositories.get(repositoryOf(x))?.push(x);
  const beginsOpen = doc.images.length <= fewImages || repositories.size === 1;
  const byName = [...repositories].sort(([a], [b]) => (a < b ? -1 : 1));
  return h("ul", { class: "repositories" }, byName.map(([name, images]) => {
    const isOpen = opened.get(name) ?? beginsOpen;
    const toggle = () => {
      opened.set(name, !isOpen);
      changed();
    };
    const mayHaveOlder = doc.more && repositories.size > 1;
    const older = h("p", {}, h("a", { href: addressOf("/images", { repository: name }) }, t("images.older")));
    return h("li", {},
      h("button", { type: "button", class: "repository", "aria-expanded": String(isOpen), "data-key": name, onclick: toggle },
        h("b", {}, name),
        h("span", { class: "quiet" }, t(doc.more ? "images.tags.least" : "images.tags", count(images.length))),
        h("span", { class: "quiet" }, t("images.newest", tagOf(images[0]))),
        h("span", { class: "quiet" }, timeOfDay(images[0].publishedAt))),
      isOpen ? [tagTable(images), mayHaveOlder ? older : null] : null);
  }));
}

/** @param {Image[]} images */
function tagTable(images) {
  const heads = ["images.tag", "ref.digest", "images.sites", "images.size", "images.revision", "images.published", "images.by"];
  return table(heads.map((key) => t(key)), images.map((x) => [
    [link("/ref/" + x.ref, h("span", { class: "mono" }, tagOf(x))),
      x.deleted ? h("span", { class: "tag" }, t("images.deleted")) : null,
      x.referrers > 0 ? h("span", { class: "quiet" }, " ", t("images.referrers", x.referrers)) : null],
    [x.digest || !x.held ? image(x.digest, x.version) : t("ref.nothing"), x.held ? [" → ", image(x.held, x.heldVersion)] : null],
    x.sites > 0 ? t("images.of", count(x.delivered), count(x.sites)) : "–",
    x.size > 0 ? bytes(x.size) : "–",
    count(x.revision),
    timeOfDay(x.publishedAt),
    [x.publishedBy, x.origin ? h("span", { class: "quiet" }, " ", t("images.at", x.origin)) : null],
  ]));
}
