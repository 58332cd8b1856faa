// Elements that several pages use.

import { h, s } from "./dom.js";
import { groupName, short } from "./format.js";
import { t } from "./words.js";

export const link = (to, ...text) => h("a", { href: "#" + encodeURI(to) }, text);
export const groupLink = (path, page = "/group/") => h("a", { href: "#" + encodeURI(page + path), title: path }, groupName(path));
export const siteLink = (x) => [link("/site/" + x.site, x.site), " ", h("span", { class: "quiet", title: x.group }, groupName(x.group))];
export const refLink = (ref) => h("a", { href: "#/ref/" + encodeURI(ref), class: "mono" }, ref);
export const whyLink = (site, ref) => h("a", { href: "#/why/" + encodeURI(site + "/" + ref), class: "more", "data-key": "why " + site + " " + ref }, t("why.link.label"));
export const loading = () => h("p", { class: "quiet", role: "status" }, t("loading"));
export const section = (title, ...children) => h("section", {}, h("h2", {}, title), children);

// image names an image by its version, if that is known, and the start of its digest.
export const image = (digest, version) => [versionWord(version), h("code", { class: version ? "quiet" : undefined, title: digest }, short(digest))];
export const versionWord = (version) => (version ? [h("b", { class: "version" }, version), " "] : null);

// command shows a command with a button that copies it.
export const command = (text) => h("span", { class: "command" }, h("code", {}, text),
  h("button", { type: "button", class: "copy", "aria-label": t("copy"), title: t("copy"), "data-key": "copy " + text, onclick: copy },
    s("svg", { viewBox: "0 0 16 16", width: 14, height: 14, "aria-hidden": "true" }, s("path", { d: "M5.5 5.5h9v9h-9zM2.5 10.5h-1v-9h9v1" }))));

async function copy({ currentTarget: button }) {
  getSelection().selectAllChildren(button.previousSibling);
  // Browsers have no navigator.clipboard on pages without TLS.
  const done = await (navigator.clipboard?.writeText(button.previousSibling.textContent).then(() => true, () => false) ?? document.execCommand("copy"));
  button.classList.toggle("good", done);
}

// A command in a sentence ends at punctuation, at Chinese, or at a word that continues the sentence.
const commandInText = /(fanoutctl(?: (?!(?:to|at|or|and|for|with|there|names|lists)(?: |$))[\w./:@=*+-]+)+)/;

// withCommands shows a text, with a copy button for each command in it.
export const withCommands = (text) => text.split(commandInText).map((part, i) => (i % 2 === 1 ? command(part) : part));

// facts is a list of names and values; empty values are omitted.
export const facts = (list) => h("dl", { class: "facts" }, list.filter(([, v]) => v !== null && v !== undefined && v !== "" && !(Array.isArray(v) && v.length === 0)).map(([k, v]) => h("div", {}, h("dt", {}, k), h("dd", {}, v))));

// table shows rows. On a narrow screen, each row becomes a card whose cells have the name of their column.
export const table = (heads, rows, cls = "") => h("div", { class: "table-wrap" }, h("table", { class: cls },
  h("thead", {}, h("tr", {}, heads.map((x) => h("th", { scope: "col" }, x)))),
  h("tbody", {}, rows.map((r) => h("tr", {}, r.map((c, i) => h("td", { "data-label": heads[i], class: c === "–" ? "empty" : undefined }, h("div", {}, c))))))));
