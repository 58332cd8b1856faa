// Provides the texts of a problem in the language of the page. The table maps each cause to its Chinese summary, in
// which a name in braces stands for an argument of the problem.

import { stamp } from "./format.js";
import { causeWords, fixOf, reasonOf } from "./sentences.js";
import { language } from "./words.js";

/** @type {Record<string, string>} */
const zh = {
  "access-open": "未启用角色，持有用户证书即可执行所有操作",
  "account-expires": "Harbor 机器人账户的有效期至 {end}",
  "authority-expires": "CA 的有效期至 {end}",
  "backup-missing": "最近一周没有任何成员做过备份",
  "behind": "尚未收到最新的变更",
  "certificate-expires": "站点证书的有效期至 {end}",
  "conflict": "同一标签的两次推送冲突：请选择要保留的镜像",
  "degraded": "存在故障，或有事项待人工处理",
  "deletion-waits": "删除操作待确认：请全网删除或恢复标签",
  "disk-low": "磁盘仅剩 {free}",
  "existing-images": "安装 fanout 之前的存量镜像尚未发布",
  "http-certificate-expires": "网页证书的有效期至 {end}",
  "no-parent": "未连接到上级分组",
  "not-heard-of": "尚未收到上报；如果刚选出新的主节点，请稍候",
  "private-open": "部分站点无需登录即可拉取私有项目：{projects}",
  "registry-certificate-expires": "镜像仓库证书的有效期至 {end}",
  "registry-disk-low": "镜像仓库的磁盘仅剩 {free}",
  "registry-open": "任何人都可以向镜像仓库推送",
  "rollback-incomplete": "可能仍在提供已回滚的 {title}",
  "rollback-kept": "{title} 已回滚，但这些分组在上线之前就有该镜像，因此仍在提供它",
  "rollback-still-runs": "可能仍在运行已回滚的 {title}",
  "rollout-approval": "上线单等待审批",
  "rollout-canary": "上线单等待至少一个分组完成验证",
  "rollout-paused": "上线单已暂停",
  "login-ignored": "部分登录要求未生效",
  "pulls-miss": "客户端反复拉取该组没有的镜像",
  "robot-differs": "Harbor 机器人账户与拉取账号不一致",
  "robot-not-verified": "Harbor 机器人账户未经核对",
  "too-many-public-projects": "公开项目过多，其中一部分需要登录",
  "root-key-online": "root.key 仍在 Agent 所在的机器上",
  "settings-faulty": "部分配置无法按预期生效：请修正",
  "signing-key-expires": "签名密钥的有效期至 {end}",
  "subscription-waits": "订阅变更待确认",
  "tags-lost": "镜像仓库丢失了总部其他镜像仓库仍有的标签",
  "unreachable": "无法取得联系",
  "members-differ": "总部各成员的配置不一致",
  "masters-differ": "总部各 Harbor 的机器人账户或规则不一致",
  "visibility-differs": "项目在总部的一个 Harbor 中是私有的，在另一个中是公开的",
};

// For these causes, the agent's summary only names the agent that misses the reports.
const missingReportCauses = ["unreachable", "not-heard-of"];

/**
 * A Problem is an entry in the operator's list of what needs attention.
 * @typedef {object} Problem
 * @property {string} cause
 * @property {string} [state] The state of the site or rollout that has the problem.
 * @property {string} [severity]
 * @property {string} summary
 * @property {string} [fix]
 * @property {Record<string, string>} args
 * @property {{summary?: object}} [sentences]
 */

/**
 * hasSpecificSummary reports whether the agent's summary is more informative than the text in the table.
 * @param {Problem} problem
 */
function hasSpecificSummary(problem) {
  if (problem.state) {
    const onlyNamesAgent = missingReportCauses.includes(problem.cause) && problem.severity !== "advice";
    return Boolean(problem.summary) && !onlyNamesAgent;
  }

  // The table has the better text for an expiry.
  const isExpiry = Boolean(problem.args?.end);
  return !isExpiry && Boolean(problem.sentences?.summary);
}

/**
 * problemWords returns the summary and the fix of a problem.
 * @param {Problem} problem
 * @param {boolean} general Requests texts that fit every problem with the same cause.
 */
export function problemWords(problem, general) {
  const template = zh[problem.cause];
  if (language() !== "zh" || !template) {
    const generalWords = general && causeWords(problem);
    return generalWords || [reasonOf(problem), fixOf(problem)];
  }

  if (!general && hasSpecificSummary(problem)) {
    // The cause is cleared because its text from causeWords describes a ref, and must not replace a text about a group.
    return [reasonOf({ ...problem, cause: "" }), fixOf(problem)];
  }

  const { args } = problem;
  const summary = template.replace(/\{(\w+)\}/g, (_, name) => (name === "end" ? stamp(args.end) : args[name]));
  return [summary, fixOf(problem)];
}
