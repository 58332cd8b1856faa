// The plot of a link's last day against its budget.

import { h, s } from "./dom.js";
import { bytes } from "./format.js";
import { table } from "./parts.js";
import { t } from "./words.js";

/**
 * A quarter of an hour. A budget of null means no limit.
 * @typedef {{start: string, bytes: number, budgetBitsPerSecond: number | null}} Sample
 */

const quarterSeconds = 900, height = 100;

/** @param {number} n bits per second */
export function bitRate(n) {
  const units = ["bps", "kbps", "Mbps", "Gbps"];
  let i = 0;
  while (n >= 999.5 && i < units.length - 1) { n /= 1000; i++; }
  return Number(n.toPrecision(3)) + "\u00a0" + units[i];
}

/** @param {number | null} rate a limit in bits per second */
export const limitName = (rate) => (rate === null ? t("links.unlimited") : rate === 0 ? t("links.closed") : bitRate(rate));

/** @param {number} ms */
const hourOf = (ms) => new Date(ms).toTimeString().slice(0, 5);

/**
 * meanRate returns the bits per second of a sample. The last quarter is not over yet.
 * @param {Sample} x
 * @param {number} asOf in ms
 */
const meanRate = (x, asOf) => 8 * x.bytes / Math.min(quarterSeconds, Math.max(10, (asOf - Date.parse(x.start)) / 1000));

/**
 * scale returns a round rate above the highest one, for the top of the plot.
 * @param {number} highest
 */
function scale(highest) {
  const least = Math.max(1000, highest * 1.05), power = 10 ** Math.floor(Math.log10(least));
  return power * ([1.2, 1.6, 2, 3, 4, 6, 8].find((x) => x * power >= least) ?? 10);
}

/**
 * plot draws a bar for each sample, and a line for the budget. The line has gaps where there was no limit.
 * @param {Sample[]} day
 * @param {number} asOf in ms
 */
export function plot(day, asOf) {
  const rates = day.map((x) => meanRate(x, asOf)), peak = Math.max(...rates);
  const top = scale(Math.max(peak, ...day.map((x) => x.budgetBitsPerSecond ?? 0)));
  /** @param {number} rate */
  const y = (rate) => Number((height * (1 - rate / top)).toFixed(2));
  const line = day.map(({ budgetBitsPerSecond: rate }, i) => {
    if (rate === null) return "";
    return (i > 0 && day[i - 1].budgetBitsPerSecond !== null ? `V${y(rate)}` : `M${i} ${y(rate)}`) + "h1";
  }).join("");
  const summary = t("links.summary", bytes(day.reduce((n, x) => n + x.bytes, 0)), bitRate(peak));
  const begin = Date.parse(day[0].start), ticks = [0, 1, 2, 3, 4].map((i) => i * day.length / 4);
  return h("figure", { class: "plot" },
    h("div", { class: "plot-rates", "aria-hidden": "true" }, [top, top / 2, 0].map((x) => h("span", {}, bitRate(x)))),
    s("svg", { viewBox: `0 0 ${day.length} ${height}`, preserveAspectRatio: "none", role: "img", "aria-label": summary },
      s("path", { class: "grid", d: [top, top / 2, 0].map((x) => `M0 ${y(x)}H${day.length}`).join("") + ticks.map((x) => `M${x} 0V${height}`).join("") }),
      day.map((x, i) => s("rect", { x: i + 0.1, width: 0.8, y: y(rates[i]), height: (height - y(rates[i])).toFixed(2) },
        s("title", {}, t("links.sample", hourOf(Date.parse(x.start)), bitRate(rates[i]), limitName(x.budgetBitsPerSecond))))),
      line ? s("path", { class: "limit", d: line }) : null),
    h("div", { class: "plot-times", "aria-hidden": "true" }, ticks.map((x) => h("span", {}, hourOf(begin + x * quarterSeconds * 1000)))),
    h("figcaption", {}, h("span", { class: "key-used" }, t("links.received")), h("span", { class: "key-limit" }, t("links.key")), h("span", {}, summary)));
}

/**
 * plotTable has the figures of the plot, for those who can't see it.
 * @param {Sample[]} day
 * @param {number} asOf in ms
 */
export const plotTable = (day, asOf) => table([t("time"), t("links.received"), t("links.mean"), t("links.budget")],
  day.map((x) => [hourOf(Date.parse(x.start)), bytes(x.bytes), bitRate(meanRate(x, asOf)), limitName(x.budgetBitsPerSecond)]));
