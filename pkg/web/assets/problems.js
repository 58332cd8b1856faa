// The texts of a problem in the language of the page. The table has the Chinese summary and fix by the cause, with the
// arguments in braces.

import { causeWords } from "./causes.js";
import { stamp } from "./format.js";
import { fixOf, reasonOf } from "./sentences.js";
import { language } from "./words.js";

/** @type {Record<string, string[]>} */
const zh = {
  "access-open": ["未启用角色，持有用户证书即可执行所有操作", ""],
  "account-expires": ["Harbor 机器人账户的有效期至 {end}", "在 Harbor 中延长该账户的有效期，或在该站点运行 fanoutctl harbor setup"],
  "authority-expires": ["CA 的有效期至 {end}", "在总部运行 fanoutctl ca rotate；如使用自有 CA，请将新 CA 加入所有 Agent 的 tls.ca"],
  "behind": ["尚未收到最新的变更", ""],
  "certificate-expires": ["站点证书的有效期至 {end}", "如证书应自动续期，请在该站点运行 fanoutctl doctor；否则将新证书放入 tls.cert 指定的文件"],
  "conflict": ["同一标签的两次推送冲突：请选择要保留的镜像", ""],
  "degraded": ["存在故障，或有事项待人工处理", ""],
  "deletion-waits": ["删除操作待确认：请全网删除或恢复标签", ""],
  "disk-low": ["磁盘仅剩 {free}", "扩容磁盘，或减少该站点保留的镜像"],
  "existing-images": ["安装 fanout 之前的存量镜像尚未发布", ""],
  "http-certificate-expires": ["网页证书的有效期至 {end}", "将新证书放入 http.tls.cert 指定的文件"],
  "no-parent": ["未连接到上级分组", ""],
  "registry-certificate-expires": ["镜像仓库证书的有效期至 {end}", "将新证书放入 registry.tls.cert 指定的文件"],
  "registry-disk-low": ["镜像仓库的磁盘仅剩 {free}", "扩容磁盘，或减少该站点保留的镜像"],
  "registry-open": ["任何人都可以向镜像仓库推送", "在其配置中设置 registry: {auth: {htpasswd: FILE}}，并运行 fanoutctl doctor"],
  "rollback-incomplete": ["可能仍在提供已回滚的 {title}", ""],
  "rollout-approval": ["上线单等待审批", ""],
  "rollout-canary": ["上线单等待至少一个分组完成验证", ""],
  "rollout-paused": ["上线单已暂停", ""],
  "settings-faulty": ["部分配置无法按预期生效：请修正", ""],
  "signing-key-expires": ["签名密钥的有效期至 {end}", "使用根密钥运行 fanoutctl trust renew，并将 trust.key 文件复制到总部的所有 Agent"],
  "subscription-waits": ["订阅变更待确认", ""],
};

/**
 * problemWords returns the summary and the fix.
 * @param {{cause: string, state?: string, summary: string, fix?: string, args: Record<string, string>}} p
 * @param {boolean} several means that they also stand for others with the same cause
 */
export function problemWords(p, several) {
  const reported = (p.state && p.summary) || !zh[p.cause]; // in the words of a site or a rollout
  if (reported || language() !== "zh") return (several && causeWords(p)) || [reasonOf(p), fixOf(p)];
  return zh[p.cause].map((text) => text.replace(/\{(\w+)\}/g, (_, name) => (name === "end" ? stamp(p.args.end) : p.args[name])));
}
