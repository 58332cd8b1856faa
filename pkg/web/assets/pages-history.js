// The history page has a bar for each group over the last day or week. A click on a bar lists the group's problems.

import { h, swap } from "./dom.js";
import { groupsOf } from "./fabric.js";
import { focusOnSlash } from "./finder.js";
import { count, fullName, groupName, span, timeOfDay } from "./format.js";
import { axis, bar, kindOf, legend } from "./history-bar.js";
import { groupLink, link, loading, refLink } from "./parts.js";
import { problemWords } from "./problems.js";
import { said } from "./sentences.js";
import { stateName, t } from "./words.js";

/** @typedef {import("./history-bar.js").Episode} Episode */
/** @typedef {import("./history-bar.js").Period} Period */

const dayMs = 86400000;
const maxEpisodesPerGroup = 50;

// In a tree with more groups than this, the groups that had no problem of their own are hidden at first.
const maxGroupsOfSmallTree = 30;

/**
 * episodeSummary describes the problem of an episode.
 * @param {Episode} episode
 */
function episodeSummary(episode) {
  if (episode.cause === "not-recorded") {
    return t("history.gap");
  }
  const [summary] = problemWords(episode, true);
  return [episode.state && stateName(episode.state), summary].filter(Boolean).join(" · ");
}

/**
 * episodeTimes describes when an episode began and ended, and how long its problem lasted.
 * @param {Episode} episode
 */
function episodeTimes(episode) {
  const end = episode.end ? timeOfDay(episode.end) : t("history.ongoing");
  const duration = span(episode.seconds);
  const length = episode.count > 1 ? t("history.times", count(episode.count), duration) : duration;
  return `${timeOfDay(episode.start)} – ${end} · ${length}`;
}

/**
 * subjectLink links to the rollout, ref, site or group that had the problem.
 * @param {Episode} episode
 * @param {string} group The group in whose list the episode appears.
 */
function subjectLink({ subject }, group) {
  if (subject.rollout) {
    return link("/rollout/" + subject.rollout, subject.rollout);
  }
  if (subject.ref) {
    return refLink(subject.ref);
  }
  if (subject.site && subject.group === group) {
    return link("/site/" + subject.site, subject.site);
  }
  return groupLink(subject.group);
}

/**
 * episodeList lists the latest episodes of a group, the newest first.
 * @param {Episode[]} episodes
 * @param {string} group
 */
function episodeList(episodes, group) {
  const newestFirst = episodes.toSorted((a, b) => Date.parse(b.start) - Date.parse(a.start));
  const items = newestFirst.slice(0, maxEpisodesPerGroup).map((episode) => {
    const times = h("div", { class: "quiet" }, episodeTimes(episode));
    return h("li", {}, times, subjectLink(episode, group), " ", episodeSummary(episode));
  });

  if (episodes.length > maxEpisodesPerGroup) {
    items.push(h("li", { class: "quiet" }, "+ " + count(episodes.length - maxEpisodesPerGroup)));
  }
  if (episodes.length === 0) {
    items.push(h("li", { class: "quiet" }, t("history.well")));
  }
  return h("ul", { class: "history-details" }, items);
}

/**
 * episodesByGroup returns, for each group, its own episodes and the episodes of other groups that affected it. A gap
 * in the recording affects all groups.
 * @param {Episode[]} episodes
 * @param {string[]} groups
 */
function episodesByGroup(episodes, groups) {
  /** @type {Map<string, Episode[]>} */
  const byGroup = new Map(groups.map((group) => [group, []]));
  for (const episode of episodes) {
    const affected = episode.cause === "not-recorded" ? groups : [episode.subject.group, ...(episode.affected || [])];
    for (const group of affected) {
      byGroup.get(group)?.push(episode);
    }
  }
  return byGroup;
}

/**
 * episodesIn returns the episodes of the history feed that had not ended when the period began.
 * @param {Map<string, any>} parts
 * @param {Period} period
 * @returns {Episode[]}
 */
function episodesIn(parts, period) {
  return [...parts]
    .filter(([key]) => key.startsWith("e/"))
    .map(([, episode]) => episode)
    .filter((episode) => !episode.end || Date.parse(episode.end) > period.from);
}

/**
 * groupBar draws the episodes of a group. The time before the recording began is marked as unknown.
 * @param {string} group
 * @param {Episode[]} episodes
 * @param {Period} period
 * @param {number} recordedSince The time in ms.
 */
function groupBar(group, episodes, period, recordedSince) {
  const segments = episodes.map((episode) => ({
    from: Date.parse(episode.start),
    to: episode.end ? Date.parse(episode.end) : period.to,
    kind: kindOf(episode, group),
    title: episodeSummary(episode),
  }));
  if (recordedSince > period.from) {
    segments.push({ from: period.from, to: recordedSince, kind: "unknown", title: t("history.unknown") });
  }
  return bar(period, segments);
}

/** @param {{code: string, message: string}} error */
function errorCallout(error) {
  const text = error.code === "Unimplemented" ? t("history.old") : said(error.message);
  return h("p", { class: "callout" }, text);
}

/**
 * historyPage returns the history page.
 * @param {import("./live.js").Live} live
 */
export function historyPage(live) {
  const view = { days: 1, showsAllGroups: false, expandedGroup: "" };
  const header = h("div");
  const content = h("div");
  const search = h("input", {
    type: "search",
    id: "history-search",
    autocomplete: "off",
    spellcheck: "false",
    oninput: update,
  });

  /** @param {Partial<typeof view>} changes */
  function changeView(changes) {
    Object.assign(view, changes);
    update();
  }

  /** @type {(key: string, isPressed: boolean, onclick: () => void) => HTMLElement} */
  const chip = (key, isPressed, onclick) =>
    h("button", { type: "button", class: "chip", "aria-pressed": String(isPressed), "data-key": key, onclick }, t(key));

  /** @type {(group: string, episodes: Episode[], period: Period, recordedSince: number) => HTMLElement} */
  const groupRow = (group, episodes, period, recordedSince) => {
    const isExpanded = view.expandedGroup === group;
    const problemCount = episodes
      .filter((episode) => episode.cause !== "not-recorded")
      .reduce((sum, episode) => sum + episode.count, 0);

    const button = h(
      "button",
      {
        type: "button",
        class: "history-row",
        "aria-expanded": String(isExpanded),
        "data-key": "history " + group,
        onclick: () => changeView({ expandedGroup: view.expandedGroup === group ? "" : group }),
      },
      h("span", { title: group }, groupName(group)),
      groupBar(group, episodes, period, recordedSince),
      h("span", { class: "quiet" }, problemCount > 0 ? t("history.count", count(problemCount)) : ""),
    );
    return h("li", {}, button, isExpanded ? episodeList(episodes, group) : null);
  };

  /** @param {boolean} isLargeTree */
  function updateControls(isLargeTree) {
    const toggleAllGroups = () => changeView({ showsAllGroups: !view.showsAllGroups });
    const chips = [
      chip("history.day", view.days === 1, () => changeView({ days: 1 })),
      chip("history.week", view.days === 7, () => changeView({ days: 7 })),
      isLargeTree ? chip("history.all", view.showsAllGroups, toggleAllGroups) : null,
    ];
    const headline = h("div", { class: "headline" }, h("h1", {}, t("history.title")));
    swap(header, headline, h("div", { class: "chips" }, chips));

    search.setAttribute("placeholder", t("history.search"));
    search.setAttribute("aria-label", t("history.search"));
  }

  function update() {
    const groups = groupsOf(live.get("tree")).map((entry) => entry.group);
    const isLargeTree = groups.length > maxGroupsOfSmallTree;
    updateControls(isLargeTree);

    const parts = live.get("history");
    const doc = parts?.get("history");
    const error = live.error("history");
    const errorNote = error && errorCallout(error);
    if (!doc) {
      swap(content, errorNote || loading());
      return;
    }

    const period = { from: Date.parse(doc.asOf) - view.days * dayMs, to: Date.parse(doc.asOf) };
    const byGroup = episodesByGroup(episodesIn(parts, period), groups);
    const searchText = search.value.trim().toLowerCase();
    const visible = [...byGroup].filter(([group, episodes], i) => {
      if (searchText) {
        return fullName(group).toLowerCase().includes(searchText);
      }
      if (!isLargeTree || view.showsAllGroups) {
        return true;
      }
      return i === 0 || episodes.some((episode) => episode.subject.group === group);
    });

    const rows = visible.map(([group, episodes]) => {
      const recordedSince = Date.parse(parts.get("recorded")?.[group] || doc.asOf);
      return groupRow(group, episodes, period, recordedSince);
    });
    const axisRow = h("div", { class: "history-row history-head" }, axis(period));
    const hiddenCount = groups.length - visible.length;
    const hiddenKey = searchText ? "history.unmatched" : "history.hidden";
    swap(
      content,
      errorNote,
      doc.volatile ? h("p", { class: "callout" }, t("history.volatile")) : null,
      legend(),
      h("div", { class: "history" }, axisRow, h("ul", {}, rows)),
      hiddenCount > 0 ? h("p", { class: "quiet" }, t(hiddenKey, count(hiddenCount))) : null,
    );
  }

  const tools = h("div", { class: "tools" }, h("div", { class: "searching" }, search));
  return {
    feeds: ["tree", "history"],
    title: () => t("history.title"),
    update,
    el: h("div", { class: "page" }, header, tools, content),
    key: (/** @type {KeyboardEvent} */ event) => focusOnSlash(event, search),
  };
}
