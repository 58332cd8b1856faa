// Plots the traffic of a link during the last day against its budget.

import { h, s } from "./dom.js";
import { bytes } from "./format.js";
import { table } from "./parts.js";
import { t } from "./words.js";

/**
 * A Sample is the traffic of a quarter of an hour. A budget of null means that there was no limit.
 * @typedef {{start: string, bytes: number, budgetBitsPerSecond: number | null}} Sample
 */

const sampleSeconds = 900;
const minSampleSeconds = 10;

// In the coordinates of the plot, each sample is one unit wide.
const plotHeight = 100;

/**
 * bitRate formats a rate with three significant digits.
 * @param {number} bitsPerSecond
 */
export function bitRate(bitsPerSecond) {
  const units = ["bps", "kbps", "Mbps", "Gbps"];
  let value = bitsPerSecond;
  let unit = 0;
  while (value >= 999.5 && unit < units.length - 1) {
    value /= 1000;
    unit++;
  }
  return Number(value.toPrecision(3)) + "\u00a0" + units[unit];
}

/**
 * limitName formats the limit of a budget.
 * @param {number | null} bitsPerSecond
 */
export function limitName(bitsPerSecond) {
  if (bitsPerSecond === null) {
    return t("links.unlimited");
  }
  return bitsPerSecond === 0 ? t("links.closed") : bitRate(bitsPerSecond);
}

/** @param {number} ms */
const hourAndMinute = (ms) => new Date(ms).toTimeString().slice(0, 5);

/**
 * meanRate returns the bits per second of a sample. The last sample is not complete yet, so only its elapsed time counts.
 * @param {Sample} sample
 * @param {number} asOf The time of the measurement in ms.
 */
function meanRate(sample, asOf) {
  const elapsedSeconds = (asOf - Date.parse(sample.start)) / 1000;
  const seconds = Math.min(sampleSeconds, Math.max(minSampleSeconds, elapsedSeconds));
  return (8 * sample.bytes) / seconds;
}

/**
 * topOfScale returns a round rate above the highest rate, for the top of the plot.
 * @param {number} highestRate
 */
function topOfScale(highestRate) {
  const minTop = Math.max(1000, highestRate * 1.05);
  const powerOfTen = 10 ** Math.floor(Math.log10(minTop));
  const factor = [1.2, 1.6, 2, 3, 4, 6, 8].find((candidate) => candidate * powerOfTen >= minTop) ?? 10;
  return powerOfTen * factor;
}

/**
 * budgetPath returns the SVG path of the budget. The path has gaps where there was no limit.
 * @param {Sample[]} day
 * @param {(rate: number) => number} yOf
 */
function budgetPath(day, yOf) {
  const steps = day.map(({ budgetBitsPerSecond: rate }, i) => {
    if (rate === null) {
      return "";
    }
    const continuesLine = i > 0 && day[i - 1].budgetBitsPerSecond !== null;
    return continuesLine ? `V${yOf(rate)}h1` : `M${i} ${yOf(rate)}h1`;
  });
  return steps.join("");
}

/**
 * plot draws a bar for each sample, and a line for the budget.
 * @param {Sample[]} day
 * @param {number} asOf The time of the measurement in ms.
 */
export function plot(day, asOf) {
  const rates = day.map((sample) => meanRate(sample, asOf));
  const peakRate = Math.max(...rates);
  const totalBytes = day.reduce((sum, sample) => sum + sample.bytes, 0);
  const summary = t("links.summary", bytes(totalBytes), bitRate(peakRate));

  const budgets = day.map((sample) => sample.budgetBitsPerSecond ?? 0);
  const topRate = topOfScale(Math.max(peakRate, ...budgets));
  /** @param {number} rate */
  const yOf = (rate) => Number((plotHeight * (1 - rate / topRate)).toFixed(2));

  const rateTicks = [topRate, topRate / 2, 0];
  const timeTicks = [0, 1, 2, 3, 4].map((i) => (i * day.length) / 4);
  const horizontalLines = rateTicks.map((rate) => `M0 ${yOf(rate)}H${day.length}`).join("");
  const verticalLines = timeTicks.map((x) => `M${x} 0V${plotHeight}`).join("");

  const bars = day.map((sample, i) => {
    const start = hourAndMinute(Date.parse(sample.start));
    const tooltip = t("links.sample", start, bitRate(rates[i]), limitName(sample.budgetBitsPerSecond));
    const y = yOf(rates[i]);
    return s("rect", { x: i + 0.1, width: 0.8, y, height: (plotHeight - y).toFixed(2) }, s("title", {}, tooltip));
  });
  const budgetLine = budgetPath(day, yOf);
  const chart = s(
    "svg",
    { viewBox: `0 0 ${day.length} ${plotHeight}`, preserveAspectRatio: "none", role: "img", "aria-label": summary },
    s("path", { class: "grid", d: horizontalLines + verticalLines }),
    bars,
    budgetLine ? s("path", { class: "limit", d: budgetLine }) : null,
  );

  const dayStart = Date.parse(day[0].start);
  const rateLabels = rateTicks.map((rate) => h("span", {}, bitRate(rate)));
  const timeLabels = timeTicks.map((x) => h("span", {}, hourAndMinute(dayStart + x * sampleSeconds * 1000)));
  const caption = [
    h("span", { class: "key-used" }, t("links.received")),
    h("span", { class: "key-limit" }, t("links.key")),
    h("span", {}, summary),
  ];
  return h(
    "figure",
    { class: "plot" },
    h("div", { class: "plot-rates", "aria-hidden": "true" }, rateLabels),
    chart,
    h("div", { class: "plot-times", "aria-hidden": "true" }, timeLabels),
    h("figcaption", {}, caption),
  );
}

/**
 * plotTable lists the figures of the plot, for users who can't see it.
 * @param {Sample[]} day
 * @param {number} asOf The time of the measurement in ms.
 */
export function plotTable(day, asOf) {
  const headings = [t("time"), t("links.received"), t("links.mean"), t("links.budget")];
  const rows = day.map((sample) => [
    hourAndMinute(Date.parse(sample.start)),
    bytes(sample.bytes),
    bitRate(meanRate(sample, asOf)),
    limitName(sample.budgetBitsPerSecond),
  ]);
  return table(headings, rows);
}
