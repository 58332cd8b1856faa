// Translates what agents say. It has the Chinese texts for steps and reasons of rollouts, the state of groups and sites,
// decisions about a ref, and events; summaries.js, fixes.js and failures.js have the others. %s is any text. A test
// compares the lists with the sources of the agent.

import { causeWords } from "./causes.js";
import { failures } from "./failures.js";
import { fixes } from "./fixes.js";
import { summaries } from "./summaries.js";
import { language, stateName } from "./words.js";

const zh = [
  // rollouts: steps and reasons
  ["started", "已开始"],
  ["pause", "暂停"],
  ["resume", "继续"],
  ["approve", "批准"],
  ["reject", "拒绝"],
  ["skip", "跳过"],
  ["retry", "重试"],
  ["abort", "中止"],
  ["rollback", "回退"],
  ["frozen", "已冻结"],
  ["%s: not waited for: %s", "{0}：不再等待：{1}"],
  ["%s: waited for no more: %s", "{0}：不再等待：{1}"],
  ["check %s: no answer of 2xx within %s: %s", "检查 {0}：{1} 内没有 2xx 应答：{2}"],
  ["check %s passed: %s", "检查 {0} 已通过：{1}"],
  ["check %s failed: %s", "检查 {0} 失败：{1}"],
  ["check %s: not passed within %s: %s", "检查 {0}：{1} 内未通过：{2}"],
  ["check %s: no baseline within %s: %s", "检查 {0}：{1} 内没有测得基线：{2}"],
  ["check %s skipped: there is no baseline", "检查 {0} 已跳过：没有基线"],
  ["there is no baseline", "没有基线"],
  ["will be skipped, since there is no baseline", "将被跳过，因为没有基线"],
  ["will be skipped, too, if you continue without the baseline", "如果不等基线就继续，也将被跳过"],
  ["result %s, baseline %s: %s", "结果 {0}，基线 {1}：{2}"],
  ["result %s, baseline %s", "结果 {0}，基线 {1}"],
  ["result %s: %s", "结果 {0}：{1}"],
  ["result %s", "结果 {0}"],
  ["the success condition does not hold", "不满足成功条件"],
  ["the failure condition holds", "满足失败条件"],
  ["neither condition holds", "两个条件都不满足"],
  ["baseline %s", "基线 {0}"],
  ["baseline %s: %s", "基线 {0}：{1}"],
  ["the baseline: %s", "基线：{0}"],
  ["it was not measured", "未测得"],
  ["the conditions compare %s bytes of the answer, more than %s; name single values", "条件所比较的应答内容有 {0} 字节，超过 {1}；请写明单个的值"],
  ["the baseline is not like the result", "基线与结果的形式不同"],
  ["the condition does not fit the answer: %s", "条件与应答不符：{0}"],
  ["the answer is not valid JSON", "应答不是有效的 JSON"],
  ["the answer is not valid HTTP", "应答不是有效的 HTTP"],
  ["the answer is not that of a Prometheus server", "应答不是来自 Prometheus 服务器"],
  ["the answer has more than %s KiB", "应答超过 {0} KiB"],
  ["the address is not valid", "地址无效"],
  ["the query is not valid", "查询无效"],
  ["the query can't be evaluated", "查询无法求值"],
  ["the query took too long", "查询耗时过长"],
  ["the query returns no numbers", "查询返回的不是数值"],
  ["redirected from %s to %s", "从 {0} 重定向到 {1}"],
  ["more than %s redirects", "重定向超过 {0} 次"],
  ["no answer within %s", "{0} 内没有应答"],
  ["status %s", "状态 {0}"],
  ["status %s: %s", "状态 {0}：{1}"],
  ["status 401: it needs a login in rollouts.logins of headquarters' configuration", "状态 401：需要在总部配置的 rollouts.logins 中设置登录"],
  ["the condition names more values than there are", "条件所用的值多于应答中的值"],
  ["the condition can't compare or compute these values", "条件无法比较或计算这些值"],
  ["the answer is a list, and has no field %s", "应答是列表，没有字段 {0}"],
  ["the answer has no field %s", "应答没有字段 {0}"],
  ["the answer has no entry %s", "应答没有第 {0} 项"],
  ["the baseline is a list, and has no field %s", "基线是列表，没有字段 {0}"],
  ["the baseline has no field %s", "基线没有字段 {0}"],
  ["the baseline has no entry %s", "基线没有第 {0} 项"],
  ["%s is a list, and has no field %s", "{0} 是列表，没有字段 {1}"],
  ["%s has no field %s", "{0} 没有字段 {1}"],
  ["%s has no entry %s", "{0} 没有第 {1} 项"],
  ["no data: inconclusive", "没有数据，无法判定"],
  ["the answer has warnings or is partial: a store may be down", "应答带有警告或不完整：可能有存储不可用"],
  ["the query returned no value; if that means 0, end it with: or vector(0)", "查询没有返回值；如果这表示 0，请在末尾加上：or vector(0)"],
  ["the query returned no value for the baseline; if that means 0, end it with: or vector(0)", "查询没有返回基线值；如果这表示 0，请在末尾加上：or vector(0)"],
  ["rejected by %s: %s", "被 {0} 拒绝：{1}"],
  ["rejected by %s", "被 {0} 拒绝"],
  ["paused by %s: %s", "由 {0} 暂停：{1}"],
  ["paused by %s", "由 {0} 暂停"],
  ["aborted by %s: %s", "由 {0} 中止：{1}"],
  ["aborted by %s", "由 {0} 中止"],
  ["rolled back by %s: %s", "由 {0} 回退：{1}"],
  ["rolled back by %s", "由 {0} 回退"],
  ["not delivered within %s", "{0} 内未送达"],
  ["could not be given the release within %s", "{0} 内未能得到此次发布"],
  ["content not there within %s", "{0} 内内容未到齐"],
  ["not rolled back within %s", "{0} 内未能回退"],
  ["%s: failed: %s", "{0}：失败：{1}"],
  ["%s: failed", "{0}：失败"],
  ["failed are %s of at most %s groups: %s", "已有 {0} 个组失败，最多允许 {1} 个：{2}"],
  ["wave %s: %s", "波次 {0}：{1}"],
  ["failed: %s", "失败：{0}"],
  ["rolling back: %s", "回退中：{0}"],
  ["paused: %s", "已暂停：{0}"],
  ["back: %s: shows again what it did", "{0} 已恢复原状"],
  ["back: %s: no longer shows the release", "{0} 不再显示此次发布"],
  ["back: %s: shows the release", "{0} 已更新为此次发布"],
  ["headquarters' catalog was restored: look at what the groups show now, then resume, abort or roll back", "总部的目录已恢复：请查看各组现在的内容，再继续、中止或回退"],
  ["headquarters' catalog was restored without the records of this rollout", "总部的目录已恢复，而其中没有此次分批发布的记录"],
  ["superseded by %s", "被 {0} 取代"],
  ["waits for rollout %s, which took over a part of this one", "等待分批发布 {0}：它接管了本次发布的一部分"],
  ["started although images were rolled back: %s", "已启动，尽管其中有镜像曾被回退：{0}"],
  ["until rollout %s took it over", "直到分批发布 {0} 接管"],
  ["rollout %s took it over before it got here", "在到达此处之前已由分批发布 {0} 接管"],
  ["superseded by %s for %s", "{1} 已由 {0} 接管"],
  ["back: %s: part of this rollout again", "{0} 重新属于此次分批发布"],
  ["back: %s: rollout %s, which had taken it over, was rolled back", "{0}：接管它的分批发布 {1} 已回退"],
  ["rollout %s, which had taken over %s, was rolled back: resume to go on with all refs, or roll back", "接管 {1} 的分批发布 {0} 已回退：可带着全部引用继续，或者回退"],
  ["rollout %s, which had taken over %s, ended as %s: resume to go on without it, or roll back", "接管 {1} 的分批发布 {0} 已结束（{2}）：可不带它继续，或者回退"],
  ["rollout %s, which had taken over %s, ended as %s", "接管 {1} 的分批发布 {0} 已结束（{2}）"],
  ["%s: gets %s of this rollout, since rollout %s left the group out", "{0} 得到此次分批发布的 {1}：分批发布 {2} 未包括该组"],
  ["rolled back without waiting by %s: %s", "由 {0} 回退，不再等待：{1}"],
  ["rolled back without waiting by %s", "由 {0} 回退，不再等待"],
  ["rolled back without waiting", "已回退，不再等待"],
  ["joined: %s: wave %s", "{0} 新加入波次 {1}"],
  ["rollback past freezes", "回退，包括已冻结的组"],
  ["continue past check", "越过检查继续"],
  ["continue past window", "不等时间窗继续"],
  ["continue past failures", "不计失败继续"],
  ["the group is no longer known", "该组已不存在"],
  ["the group was forgotten", "该组已遗忘"],
  ["it shows something newer than this rollout", "它的内容比此次分批发布更新"],
  ["%s is unreachable: %s", "{0} 失联：{1}"],
  ["%s is unreachable", "{0} 失联"],
  ["no report since the root of headquarters was elected", "总部选出新的根之后尚无报告"],
  ["the group has the catalog of another history, and must accept this one first", "该组的目录属于另一段历史，须先接受现在的目录"],
  ["has not received the record yet", "尚未收到此记录"],
  ["more refs are pending there than the site lists", "待处理的引用多于站点所列"],
  ["more refs are held there than the site lists", "暂缓的引用多于站点所列"],
  ["%s was changed there meanwhile, and shows %s: push the release there again, or continue without it", "{0} 在那里被改动，现为 {1}：在那里重新推送此次发布，或跳过它"],
  ["%s was changed there, and that is not reverted: %s", "{0} 在那里被改动，且不会还原：{1}"],
  ["waits for the signed receipt of %s", "等待 {0} 的签名回执"],
  ["waits for a signature: %s", "等待签名：{0}"],
  ["%s has not confirmed with its signature that it shows the release", "{0} 尚未用签名确认已更新为此次发布"],
  ["the agent of %s, or one on the route to it, is too old to sign receipts: upgrade it, or set trust.records: verify at headquarters", "{0} 的代理或途中某个代理版本过旧，无法签署回执：请升级，或在总部设置 trust.records: verify"],
  ["no signed receipt of %s: %s", "没有 {0} 的签名回执：{1}"],
  ["%s is frozen until %s by %s: %s", "{0} 已冻结至 {1}，由 {2}：{3}"],
  ["in spite of the freeze %s", "不受冻结限制：{0}"],
  ["%s, except for images that were rolled back: %s", "{0}，已回退的镜像除外：{1}"],
  ["%s is no longer frozen: its tags change again", "{0} 已解冻：标签恢复变更"],
  ["rollout %s: %s, by %s", "分批发布 {0}：{1}，由 {2}"],
  ["it ended more than %s ago%s", "它在 {0} 之前已结束{1}"],
  ["it released nothing", "它没有发布任何内容"],
  ["promote what was shown before instead%s", "请改为发布此前的内容{0}"],
  ["keeps this image of %s, which it had before the rollout", "保留 {0} 的此镜像，因为分批发布之前就是它"],
  ["promote a fixed image instead", "请改为发布修复后的镜像"],
  ["remove what was new with 'fanoutctl unpublish'%s", "用 fanoutctl unpublish 移除新增的内容{0}"],
  ["it changed nothing: all groups had its images before", "它没有变更任何内容：所有组此前已有这些镜像"],
  ["it changed nothing: all groups had its images before; roll back %s instead", "它没有变更任何内容：所有组此前已有这些镜像；请改为回退 {0}"],
  ["it changed nothing: all groups had its images before; promote what was shown before instead%s", "它没有变更任何内容：所有组此前已有这些镜像；请改为发布此前的内容{0}"],
  ["rollout %s can't be rolled back: rollout %s needs the same images: roll that one back first", "分批发布 {0} 无法回退：分批发布 {1} 需要相同的镜像，请先回退那一次"],
  ["%s: taken over from rollout %s, which goes back", "{0}：从正在回退的分批发布 {1} 接管"],
  ["rolled back: rollout %s, which had brought its images, goes back", "已回退：带来其镜像的分批发布 {0} 正在回退"],
  ["rolling back: rollout %s had repeated it", "正在回退：分批发布 {0} 重复了它"],
  ["rollout %s took its place: roll that one back", "已被分批发布 {0} 取代：请回退那一次"],
  ["rollout %s took its place: roll that one back, or promote what was shown before%s", "已被分批发布 {0} 取代：请回退那一次，或发布此前的内容{1}"],
  ["%s is under rollout %s, which is %s: wait for its end, abort it, or push a fix under another tag and run: fanoutctl promote %s:TAG --as %s --supersede --others finish", "{0} 正处于分批发布 {1}（{2}）中：请等待其结束、中止它，或以另一标签推送修复并运行：fanoutctl promote {3}:TAG --as {4} --supersede --others finish"],
  ["%s is under rollout %s, which is %s and brings the same image: wait for its end", "{0} 正处于分批发布 {1}（{2}）中，且镜像相同：请等待其结束"],
  ["more releases or a push have followed, or it is one of more than %s that ended%s", "此后又有多次发布或推送，或已结束的超过 {0} 次{1}"],
  ["next attempt at %s UTC", "下次尝试：{0} UTC"],
  // sites and groups
  ["the group subscribes to more repositories, and has not received all their records yet", "该组订阅了更多仓库，尚未收到全部记录"],
  ["next try at %s", "下次尝试：{0}"],
  ["next attempt at %s", "下次尝试：{0}"],
  ["asked again every second", "每秒重试"],
  ["raft log: %s; written again every second", "raft 日志：{0}；每秒重试写入"],
  ["the configuration differs from the group's settings in %s; set it to the same at all members, and restart them", "配置与组设置不同：{0}；请在所有成员上设为相同，并重启代理"],
  ["sweep: %s; next attempt at %s", "扫描：{0}；下次尝试：{1}"],
  ["deletions here that wait for approval: %s; see 'fanoutctl deletions list' and publish.deleteLimit", "此处等待裁定的删除：{0} 个；见 fanoutctl deletions list 和 publish.deleteLimit"],
  ["the agent has just started, and reads the log of its group", "代理刚启动，正在读取组的日志"],
  ["refs to deliver: %s", "待传送的引用：{0} 个"],
  ["%s revision behind", "落后 {0} 个修订"],
  ["%s revisions behind", "落后 {0} 个修订"],
  ["%s behind", "落后 {0}"],
  ["tried again now", "正在重试"],
  ["%s more fail", "另有 {0} 个失败"],
  ["%s refs differ, such as %s: %s", "{0} 个引用有偏离，例如 {1}：{2}"],
  ["%s differ, such as %s: %s", "{0} 有偏离，例如 {1}：{2}"],
  ["%s differs: %s", "{0} 有偏离：{1}"],
  ["a push here lost a conflict that is not resolved: see 'fanoutctl conflicts'", "此处的一个推送在冲突中落败，尚待裁定：见 fanoutctl conflicts"],
  ["%s here lost conflicts that are not resolved: see 'fanoutctl conflicts'", "此处有 {0} 在冲突中落败，尚待裁定：见 fanoutctl conflicts"],
  ["%s pushes", "{0} 个推送"],
  ["no report yet since %s became root", "{0} 成为根之后尚无报告"],
  ["only the root of %s knows the health of others", "只有 {0} 的根知道其他站点的状况"],
  ["no report yet since %s became root of %s %s ago; agents that run report within seconds", "{0} 于 {2} 前成为 {1} 的根，尚无报告；运行中的代理会在几秒内报告"],
  ["no contact with the root of %s", "与 {0} 的根没有联系"],
  ["no contact with %s, the root of its group", "与其组的根 {0} 没有联系"],
  ["%s; this root closed its stream: %s", "{0}；此根关闭了它的连接：{1}"],
  ["%s has attached again, and has no heartbeat of it yet", "{0} 已重新连接，尚未收到它的心跳"],
  ["two members and no witness: while either is down, %s; a third member, such as a witness, ends that", "只有两个成员，没有见证者：任一停止时，{0}；增加第三个成员（例如见证者）即可避免"],
  ["two members with a vote: while either is down, %s; a third member ends that", "只有两个有投票权的成员：任一停止时，{0}；增加第三个成员即可避免"],
  ["no new record gets here", "新的记录无法到达这里"],
  ["nothing is published", "无法发布"],
  ["not attached to a parent", "没有连接上级"],
  ["attached to the fallback parent %s: no parent answers", "已连接备用上级 {0}：上级没有应答"],
  ["group %s has no root now", "组 {0} 目前没有根"],
  ["an election is in progress", "正在选举"],
  ["frozen %s", "已冻结 {0}"],
  // refs at sites
  ["only this site is known to have the content, and it does not answer", "已知只有此站点有该内容，而它没有应答"],
  ["only at %s, which does not answer", "只有 {0} 有，而它没有应答"],
  ["the site does not answer; last known: %s, %s", "站点没有应答；最后所知：{0}，{1}"],
  ["the site does not answer; last known: %s", "站点没有应答；最后所知：{0}"],
  ["the site leaves more refs as they are than it reports one by one, so it may show another image; fanoutctl why asks the site itself", "站点保留原状的引用多于它逐一报告的数量，因此镜像可能不同；fanoutctl why 会直接询问站点"],
  ["%s refs are pending there, more than the site reports one by one, so this one may be delivered; fanoutctl why asks the site itself", "那里有 {0} 个待处理的引用，多于站点逐一报告的数量，因此它可能已送达；fanoutctl why 会直接询问站点"],
  ["the site has not reported yet", "站点尚未报告"],
  ["the site is unreachable", "站点失联"],
  ["the site has not received the record yet", "站点尚未收到此记录"],
  ["the rollout ended before its turn", "分批发布在轮到它之前已结束"],
  ["%s; its content is here", "{0}；内容已就位"],
  ["waits for a promotion; its content is here", "等待分批发布；内容已就位"],
  ["waits for a wave of rollout %s; its content is here", "等待分批发布 {0} 的波次；内容已就位"],
  ["its group is in no wave of rollout %s; its content is here", "该组不在分批发布 {0} 的任何波次中；内容已就位"],
  ["waits for rollout %s, which took over a part of rollout %s; its content is here", "等待分批发布 {0}：它接管了分批发布 {1} 的一部分；内容已就位"],
  ["rollout %s left out its group; its content is here", "分批发布 {0} 未包括该组；内容已就位"],
  ["rollout %s ended before it got here; its content is here", "分批发布 {0} 在到达这里之前已结束；内容已就位"],
  ["the tag was set there after its deletion", "该标签在删除之后又被设置"],
  ["headquarters has %s, of refs that are not known here", "总部有 {0}，其引用这里尚不知道"],
  ["%s more unpublished pushes", "另外 {0} 个未发布的推送"],
  ["%s more unpublished push", "另外 {0} 个未发布的推送"],
  ["%s can't read it since %s, so newer pushes are not known: %s", "{0} 自 {1} 起无法读取它，因此其后的推送尚不知道：{2}"],
  ["%s has referrers of it, such as a signature, that are not published since %s: %s", "{0} 有它的引用者（例如签名），自 {1} 起尚未发布：{2}"],
  ["it was deleted at %s by %s, and the deletion is not published: %s", "它于 {1} 已在 {0} 被删除，而该删除尚未发布：{2}"],
  ["%s shows %s since %s, which is not published: %s", "{0} 自 {2} 起为 {1}，尚未发布：{3}"],
  ["%s can't read it since %s, so newer pushes are not known", "{0} 自 {1} 起无法读取它，因此其后的推送尚不知道"],
  ["%s has referrers of it, such as a signature, that are not published since %s", "{0} 有它的引用者（例如签名），自 {1} 起尚未发布"],
  ["it was deleted at %s by %s, and the deletion is not published", "它于 {1} 已在 {0} 被删除，而该删除尚未发布"],
  ["%s shows %s since %s, which is not published", "{0} 自 {2} 起为 {1}，尚未发布"],
  ["another push of it, at %s, lost a conflict that is not resolved: 'fanoutctl conflicts' shows both, and 'fanoutctl conflicts settle %s --keep DIGEST' resolves it", "它在 {0} 的另一个推送在冲突中落败，尚待裁定：fanoutctl conflicts 列出两者，fanoutctl conflicts settle {1} --keep DIGEST 作出裁定"],
  ["what to do: %s", "处理办法：{0}"],
  ["%s is not published: see publish.repositories and publish.exclude in the configuration of %s", "{0} 不发布：见 {1} 配置中的 publish.repositories 和 publish.exclude"],
  ["it is being read", "正在读取"],
  ["the registry has reported it, and does not show it yet", "镜像仓库已通知，但尚未显示"],
  ["a deletion waits some seconds, in case the registry is losing more than this tag", "删除会等待几秒，以防镜像仓库正在丢失更多内容"],
  ["it is being published", "正在发布"],
  ["a push to %s is not published", "对 {0} 的推送尚未发布"],
  ["newer pushes to %s are not known", "对 {0} 的新推送尚不知道"],
  ["new referrers of %s are not published", "{0} 的新引用者尚未发布"],
  ["the deletion of %s is not published", "{0} 的删除尚未发布"],
  ["%s more", "另有 {0} 个"],
  // the answer of why
  ["%s is not at %s", "{0} 不在 {1}"],
  ["%s is not at %s: %s", "{0} 不在 {1}：{2}"],
  ["%s is deleted, but still at %s", "{0} 已删除，但仍在 {1}"],
  ["%s is deleted, but still at %s: %s", "{0} 已删除，但仍在 {1}：{2}"],
  ["%s is deleted, and no longer at %s", "{0} 已删除，也已不在 {1}"],
  ["%s is deleted, but it is not known whether it is still at %s", "{0} 已删除，但不知道是否仍在 {1}"],
  ["it is not known whether %s is at %s", "不知道 {0} 是否在 {1}"],
  ["it is not known whether %s is at %s: %s", "不知道 {0} 是否在 {1}：{2}"],
  ["it is not known here whether %s is at %s: %s", "这里不知道 {0} 是否在 {1}：{2}"],
  ["it is not known whether %s should be at %s: %s", "不知道 {0} 是否应在 {1}：{2}"],
  ["%s is not delivered to %s: %s", "{0} 不传送到 {1}：{2}"],
  ["%s is a witness: it has no registry, so nothing is delivered to it", "{0} 是见证者，没有镜像仓库，因此不向它传送"],
  ["%s has nothing of %s that can be pulled: %s", "{0} 没有 {1} 中可拉取的内容：{2}"],
  ["Nothing is left to do", "无需处理"],
  ["But %s", "但是，{0}"],
  ["Of what is published: %s", "已发布的内容：{0}"],
  ["%s is at %s", "{0} 已在 {1}"],
  ["%s is at %s, but %s", "{0} 已在 {1}，但{2}"],
  ["%s is at %s, and %s", "{0} 已在 {1}，{2}"],
  ["%s since %s: all its content was there already", "{0}（自 {1} 起）：其全部内容此前已在那里"],
  ["%s since %s: %s came from %s", "{0}（自 {1} 起）：{2} 来自 {3}"],
  ["%s, where it was pushed", "{0}，即推送之处"],
  ["%s, by its last report", "{0}（据其最近的报告）"],
  ["%s, by its last report at %s", "{0}（据其 {1} 的报告）"],
  ["%s, but that can't be checked now: %s", "{0}，但目前无法检查：{1}"],
  ["%s is on its way to %s", "{0} 正在传往 {1}"],
  ["%s is on its way to %s: %s", "{0} 正在传往 {1}：{2}"],
  ["%s is on its way to %s, but %s", "{0} 正在传往 {1}，但{2}"],
  ["%s are left", "剩余 {0}"],
  ["%s are left, but %s", "剩余 {0}，但{1}"],
  ["blob %s comes from %s at %s/s", "层 {0} 来自 {1}，{2}/秒"],
  ["blob %s comes from %s at %s/s, but %s", "层 {0} 来自 {1}，{2}/秒，但{3}"],
  ["%s, requested from %s", "{0}，已向 {1} 请求"],
  ["%s, but nothing arrives: %s", "{0}，但没有数据到来：{1}"],
  ["%s is on its way to %s, but nothing arrives: %s", "{0} 正在传往 {1}，但没有数据到来：{2}"],
  ["%s is on its way to %s: %s, but nothing arrives: %s", "{0} 正在传往 {1}：{2}，但没有数据到来：{3}"],
  ["it failed %s before: %s", "此前已失败 {0}：{1}"],
  ["tried %s since %s", "自 {1} 起已尝试 {0}"],
  ["tried %s since %s, again in %s", "自 {1} 起已尝试 {0}，{2} 后重试"],
  ["tried %s since %s, and again now", "自 {1} 起已尝试 {0}，正在重试"],
  ["once", "1 次"],
  ["%s times", "{0} 次"],
  ["it is queued there", "正在那里排队"],
  ["its record has not reached %s, which is unreachable since %s", "其记录尚未到达 {0}，该处自 {1} 起失联"],
  ["it is not known whether its record has reached %s", "不知道其记录是否已到达 {0}"],
  ["its record is on the way to %s, which is at revision %s of %s", "其记录正在传往 {0}，那里为修订 {1}，应为 {2}"],
  ["%s is unreachable since %s", "{0} 自 {1} 起失联"],
  ["%s is attached to no parent since %s", "{0} 自 {1} 起没有上级"],
  ["%s is attached to no parent since %s: what headquarters has published since is not known here", "{0} 自 {1} 起没有上级：此后总部发布的内容这里尚不知道"],
  ["asked at %s; %s is attached to no parent since %s: what headquarters has published since is not known here", "询问的是 {0}；{1} 自 {2} 起没有上级：此后总部发布的内容这里尚不知道"],
  ["asked at %s, which is attached to no parent since %s: newer revisions above are not known here", "询问的是 {0}，它自 {1} 起没有上级：此后上级的修订这里尚不知道"],
  ["asked at %s: the groups above are not in the answer; for all of the route, ask an agent of %s", "询问的是 {0}：答复不含上级各组；要查看完整路径，请询问 {1} 的代理"],
  ["%s: nothing is known of the groups above; %s", "{0}：不知道上级各组的情况；{1}"],
  ["only the root of %s would know", "只有 {0} 的根知道"],
  ["the agent has just started, and a root must confirm its log first", "代理刚启动，须先由根确认其日志"],
  ["no report yet", "尚无报告"],
  ["%s does not answer", "{0} 没有应答"],
  ["%s has it and does not answer", "{0} 有该内容，但没有应答"],
  ["%s has not reported to the new root yet", "{0} 尚未向新的根报告"],
  ["%s has not received the record yet", "{0} 尚未收到此记录"],
  ["%s has the catalog of another epoch", "{0} 沿用另一纪元的目录"],
  ["%s has the catalog of another history, so it is not known here what its sites show", "{0} 的目录属于另一段历史，因此这里不知道其站点的内容"],
  ["the certificate of %s was revoked by %s at %s", "{0} 的证书已被 {1} 吊销，时间 {2}"],
  ["the certificate of %s ended at %s", "{0} 的证书已于 {1} 到期"],
  ["the image has none of the platforms that %s subscribes to (%s), so only its index is there", "该镜像没有 {0} 所订阅的平台（{1}），因此那里只有它的索引"],
  ["%s does not subscribe to %s", "{0} 未订阅 {1}"],
  ["headquarters does not grant %s to %s", "总部未向 {1} 授权 {0}"],
  ["%s keeps only the newest tags of the repository, and this is not one of them", "{0} 只保留该仓库最新的标签，此标签不在其中"],
  ["the site itself says that it %s", "站点自己报告：{0}"],
  ["shows another image than headquarters published", "镜像与总部发布的不同"],
  ["does not show the image that headquarters published", "没有总部发布的镜像"],
  ["its registry shows %s now, which the agent is about to check", "其镜像仓库中现为 {0}，代理即将检查"],
  ["its registry does not have it now, which the agent is about to check", "其镜像仓库中现在没有它，代理即将检查"],
  // what a ref waits for
  ["%s; its content is there", "{0}；内容已就位"],
  ["it waits for wave %s of rollout %s, which is %s", "等待分批发布 {1} 的波次 {0}，该发布的状态为{2}"],
  ["wave %s is %s", "波次 {0} 的状态为{1}"],
  ["the window %s is shut", "时间窗 {0} 未打开"],
  ["the window %s is shut until %s", "时间窗 {0} 未打开，直到 {1}"],
  ["it waits for a wave of rollout %s; its content is there", "等待分批发布 {0} 的波次；内容已就位"],
  ["its group is in no wave of rollout %s; its content is there", "该组不在分批发布 {0} 的任何波次中；内容已就位"],
  ["it waits for rollout %s, which took over a part of rollout %s, and is %s; its content is there", "等待分批发布 {0}（{2}）：它接管了分批发布 {1} 的一部分；内容已就位"],
  ["rollout %s left out its group; its content is there", "分批发布 {0} 未包括该组；内容已就位"],
  ["rollout %s left out its group: %s; its content is there", "分批发布 {0} 未包括该组：{1}；内容已就位"],
  ["rollout %s ended before it got there; its content is there", "分批发布 {0} 在到达那里之前已结束；内容已就位"],
  ["rollout %s, which is %s, ended before it got there; its content is there", "分批发布 {0}（{1}）在到达那里之前已结束；内容已就位"],
  ["it has not been promoted yet; its content is there", "尚未发布；内容已就位"],
  ["it has not been promoted yet, or it was rolled back; its content is there", "尚未发布，或已被回退；内容已就位"],
  ["its newest image was %s", "其最新的镜像：{0}"],
  ["its newest image was rolled back by %s at %s", "其最新的镜像已被 {0} 回退，时间 {1}"],
  ["its newest image was refused by a gate of wave %s", "其最新的镜像未通过关卡，波次 {0}"],
  ["frozen in %s until %s", "在 {0} 已冻结，至 {1}"],
  ["frozen in %s by %s until %s", "在 {0} 已由 {1} 冻结，至 {2}"],
  ["its tag is frozen %s", "其标签已冻结：{0}"],
  ["its tag is frozen in %s until %s", "其标签在 {0} 已冻结，至 {1}"],
  ["its tag is frozen in %s by %s until %s", "其标签在 {0} 已由 {1} 冻结，至 {2}"],
  ["%s; the site keeps an image that was %s", "{0}；该站点仍保留的镜像：{1}"],
  ["%s; the site keeps an image that was rolled back by %s at %s", "{0}；该站点仍保留已被 {1} 回退的镜像，时间 {2}"],
  ["its tag changes together with other refs of the rollout, which are not ready there", "它与同一次分批发布的其他引用一起变更，而后者在那里尚未就绪"],
  ["its tag moves after the content of %s has arrived, which a later rollout changed", "待 {0} 的内容到齐后，其标签才变更；后来的分批发布改动了它"],
  ["it was %s while a rollout changes it", "分批发布正在变更它，其间：{0}"],
  ["%s delivers to the storage that this site shares with it", "{0} 正在向与此站点共用的存储传送"],
  ["%s passes on nothing new that headquarters signed", "{0} 没有转发总部签名的任何新内容"],
  ["it is a witness: it has no registry", "它是见证者，没有镜像仓库"],
  ["it disappeared from that registry with many others, and the deletion waits for approval", "它与许多其他标签一同从该镜像仓库消失，其删除等待裁定"],
  ["headquarters has deleted the tag, so only the sites that have the image keep it", "总部已删除该标签，因此只有已有该镜像的站点会保留它"],
  ["that registry has deleted the tag, and other sites still get the image", "该镜像仓库已删除此标签，其他站点仍会获得该镜像"],
  ["it has expired", "它已过期"],
  ["%s that the registries of headquarters have deleted", "总部的镜像仓库已删除：{0}"],
  ["%s that no site has any more", "已没有任何站点持有：{0}"],
  ["it was deleted in that registry, and by publish.deletes such a deletion is not published", "它在该镜像仓库中被删除，而按 publish.deletes 的设置，这种删除不发布"],
  ["the tag was %s there, and drift is set to report", "该标签在那里被{0}，而 drift 设为 report"],
  ["the tag was changed there, and drift is set to accept", "该标签在那里被改动，而 drift 设为 accept"],
  ["changed", "改动"],
  ["deleted", "删除"],
  ["the site is in shadow mode; otherwise it %s: %s", "该站点处于影子模式；否则它{0}：{1}"],
  ["its sites are in shadow mode: fanout changes no tags there", "其站点处于影子模式：fanout 不改动那里的标签"],
  ["does not know yet that fanout took over %s", "尚不知道 fanout 已接管 {0}"],
  ["%s shows an image that is not published", "{0} 有一个尚未发布的镜像"],
  ["another image", "另一个镜像"],
  ["the tag shows another image", "该标签指向另一个镜像"],
  ["the registry is being compared with the catalog", "正在将镜像仓库与目录进行比对"],
  ["one of many, see 'fanoutctl why'", "众多引用之一，详见 'fanoutctl why'"],
  ["it stays as it is, also after the shadow mode: %s", "影子模式结束后它也保持不变：{0}"],
  ["would deliver %s", "会传送 {0}"],
  ["would delete the tag", "会删除该标签"],
  ["would leave the tag as it is", "会保留该标签"],
  ["it shows another image", "那里是另一个镜像"],
  ["it is missing there", "那里缺少它"],
  ["the tag is missing here", "此处缺少该标签"],
  ["only the content for now", "目前只传送内容"],
  ["the tag waits for a promotion", "标签等待发布"],
  ["the tag waits for its wave of rollout %s", "标签等待分批发布 {0} 轮到它的波次"],
  ["the tag is frozen %s", "标签已冻结：{0}"],
  ["the tag is frozen in %s until %s", "标签在 {0} 已冻结，至 {1}"],
  ["the tag is frozen in %s by %s until %s", "标签在 {0} 已由 {1} 冻结，至 {2}"],
  ["its content is here; its tag moves together with %s, whose content is not here yet", "内容已就位；其标签与 {0} 一起变更，而后者的内容尚未到齐"],
  ["put back: another ref that moves together with it failed", "已恢复原状：与它一起变更的另一个引用失败"],
  // registries whose newer pushes are not known
  ["newer pushes to %s are not known: %s", "对 {0} 的新推送尚不知道：{1}"],
  ["the registry of %s shows %s now, which is not published yet", "{0} 的镜像仓库中现为 {1}，尚未发布"],
  ["its registry was last read at %s, and no notification has arrived since", "其镜像仓库上次读取是在 {0}，此后没有收到通知"],
  ["its registry can't be read", "其镜像仓库无法读取"],
  ["its registry can't be read since %s", "其镜像仓库自 {0} 起无法读取"],
  ["it doesn't respond", "它没有应答"],
  ["it doesn't respond since %s", "它自 {0} 起没有应答"],
  // decisions about a ref
  ["the registry was not checked", "尚未检查镜像仓库"],
  ["the catalog here is older than the content of this site", "此处的目录比该站点的内容旧"],
  ["subscribe.tags of %s does not select the tag %s", "{0} 的 subscribe.tags 未选中标签 {1}"],
  ["change subscribe.tags in the configuration of all agents of %s, and restart them", "请在 {0} 所有代理的配置中修改 subscribe.tags，并重启代理"],
  ["%s does not keep the image that this tag signs", "{0} 不保留此标签所签名的镜像"],
  ["pin the image, or change subscribe.keep or subscribe.tags of %s", "请固定该镜像，或修改 {0} 的 subscribe.keep 或 subscribe.tags"],
  ["subscribe.tags is set, but the agent of %s is too old for it, so the group may get all tags; upgrade that agent", "已设置 subscribe.tags，但 {0} 的代理版本过旧，该组可能收到所有标签；请升级该代理"],
  ["subscribe.tags does not select it", "subscribe.tags 未选中此标签"],
  ["newer tags are kept", "只保留更新的标签"],
  ["set here before fanout was installed", "在安装 fanout 之前已在此设置"],
  ["the catalog has a newer version", "目录中有更新的版本"],
  ["the registry was wiped or restored, and has a version that was never published", "镜像仓库曾被清空或恢复，其中的版本从未发布"],
  ["the registry was wiped or restored", "镜像仓库曾被清空或恢复"],
  ["neither here nor in the catalog", "此处和目录中都没有"],
  ["not in the catalog", "目录中没有"],
  ["pushed here", "在此推送"],
  ["as the catalog says", "与目录一致"],
  ["the registry was wiped or restored, so its tags are not published", "镜像仓库曾被清空或恢复，因此不发布其标签"],
  ["the repository is not published", "该仓库不发布"],
  ["the tag is older than the fanout installation", "该标签早于 fanout 的安装"],
  ["deleted at headquarters", "已在总部删除"],
  ["deleted at headquarters, before the registry was restored", "在恢复镜像仓库之前已在总部删除"],
  ["deleted at headquarters; the version here was never in the catalog", "已在总部删除；此处的版本从未进入目录"],
  ["set here after its deletion at headquarters", "在总部删除之后又在此设置"],
  ["pushed here after its deletion", "删除之后又在此推送"],
  ["pushed here, deleted elsewhere", "在此推送，在别处删除"],
  ["what this site delivered before is not known", "不知道该站点此前送达了什么"],
  ["changed here and at headquarters", "此处和总部都有改动"],
  ["deleted here", "在此删除"],
  ["changed here", "在此改动"],
  ["%s: repaired", "{0}：已修复"],
  ["%s: accepted", "{0}：已接受"],
  ["missing here", "此处缺少"],
  ["an older version is here", "此处为旧版本"],
  ["set here, in a repository that is not published", "在不发布的仓库中设置"],
  ["the version here was pushed earlier", "此处的版本推送较早"],
  ["pushed here and elsewhere, in an unknown order", "在此处和别处推送，先后顺序未知"],
  ["pushed here and elsewhere at about the same time", "几乎同时在此处和别处推送"],
  ["deleted here only, because deletions are not propagated: unpublish it, or push it again", "仅在此删除，因为删除不会传播：请取消发布，或重新推送"],
  ["changed here, in a repository that is not published", "在不发布的仓库中改动"],
  ["deleted here, pushed elsewhere", "在此删除，在别处推送"],
  ["changed here, in a repository that is not published, and published elsewhere", "在不发布的仓库中改动，并在别处发布"],
  ["pushed here later than elsewhere", "在此推送晚于别处"],
  ["pushed elsewhere later than here", "在别处推送晚于此处"],
  ["%s; this site showed %s", "{0}；此站点当时为 {1}"],
  ["%s; it is published when the rollout has ended: %s", "{0}；分批发布结束后发布：{1}"],
  // events
  ["%s of %s does not respond any more", "{1} 的 {0} 不再应答"],
  ["%s of %s responds again", "{1} 的 {0} 恢复应答"],
  ["%s is not attached to %s any more", "{0} 已脱离 {1}"],
  ["%s is attached to %s again", "{0} 已重新连接 {1}"],
  ["%s is the root of %s, in term %s", "{0} 是 {1} 的根，任期 {2}"],
  ["the group is attached to no parent: %s", "该组没有连接上级：{0}"],
  ["to the fallback parent %s, by %s", "到备用上级 {0}，经由 {1}"],
  ["to %s, by %s", "到 {0}，经由 {1}"],
  ["%s is kept, by %s", "保留 {0}，由 {1}"],
  ["%s may join %s, by %s", "{0} 可加入 {1}，由 {2}"],
  ["of %s, by %s", "属于 {0}，由 {1}"],
  ["%s restored a catalog of %s, %s and %s, saved in epoch %s; it continues from revision %s in epoch %s", "{0} 恢复了目录（{1}、{2}、{3}），保存于纪元 {4}；从纪元 {6} 的修订 {5} 继续"],
  ["%s accepted epoch %s in place of epoch %s, which was held up to revision %s", "{0} 接受纪元 {1}，取代纪元 {2}（至修订 {3}）"],
  ["%s and %s, by %s", "{0} 和 {1}，由 {2}"],
  ["%s at %s may join %s, by %s", "{1} 的 {0} 可加入 {2}，由 {3}"],
  ["%s was removed from %s, by %s", "{0} 已从 {1} 移除，由 {2}"],
  ["%s leads %s in place of %s, by %s", "{0} 取代 {2} 成为 {1} 的根，由 {3}"],
  ["%s as revision %s, by %s", "{0}，修订 {1}，由 {2}"],
  ["%s, with %s, by %s", "{0}，含 {1}，由 {2}"],
  ["%s; delivering all images of the catalog again", "{0}；重新传送目录中的所有镜像"],
  ["%s of %s: the registry shows the tag, but lost a part of the image; delivered again", "{1}（{0}）：镜像仓库有该标签，但丢失了镜像的一部分；已重新传送"],
  ["%s was pushed here during another delivery, and the registry no longer has it; push it again", "{0} 在另一次传送期间推送，镜像仓库中已不存在；请重新推送"],
  ["%s, pushed here during another delivery", "{0}，在另一次传送期间推送"],
  ["%s, revision %s", "{0}，修订 {1}"],
  ["revision %s, by %s", "修订 {0}，由 {1}"],
  ["%s that the registry no longer listed", "{0}，镜像仓库不再列出"],
  ["referrer %s %s", "引用者 {0} {1}"],
  ["referrer %s: %s", "引用者 {0}：{1}"],
  ["%s that differed from the catalog, by %s", "{0} 与目录不同，由 {1}"],
  ["%s: %s, and no other site has it", "{0}：{1}，其他站点也没有"],
  ["%s for %s of %s: %s", "{2} 的 {1} 的令牌 {0}：{3}"],
  ["%s of %s got its certificate, with a token of %s", "{1} 的 {0} 已凭 {2} 的令牌取得证书"],
  ["%s again, since rollout %s was rolled back", "恢复为 {0}，因为分批发布 {1} 已回退"],
  ["taken back by rollout %s", "由分批发布 {0} 收回"],
  ["%s, revision %s, by rollout %s", "{0}，修订 {1}，由分批发布 {2}"],
  ["all content of revision %s is here", "修订 {0} 的全部内容已就位"],
  ["many tags vanished from this registry; their deletion waits for approval: see 'fanoutctl deletions list' and publish.deleteLimit", "此镜像仓库中有许多标签消失；其删除等待裁定：见 fanoutctl deletions list 和 publish.deleteLimit"],
  ["tags may change again", "标签恢复变更"],
  ["a rule in %s makes the tags %s* of %s immutable, so that the content of deleted images stays: let the rule exclude these tags", "{0} 的规则使 {2} 的标签 {1}* 不可变，已删除镜像的内容因此留存：请让规则排除这些标签"],
  ["%s with %s, and %s of repositories", "{0}（{1}），以及仓库的 {2}"],
  ["registry.names has changed: images are delivered under their new names; what is under the old ones stays, and can be deleted in the registry", "registry.names 已更改：镜像以新名称传送；旧名称下的内容保留，可在镜像仓库中删除"],
  ["%s, by %s", "{0}，由 {1}"],
  ["to Harbor's replication", "交还 Harbor 的复制"],
  ["to Harbor's replication (rule %s), by %s", "交还给 Harbor 复制（规则 {0}），由 {1}"],
  ["%s at %s (rule %s), by %s", "{1} 的 {0}（规则 {2}），由 {3}"],
  // numbers
  ["%s record", "{0} 条记录"],
  ["%s records", "{0} 条记录"],
  ["%s policy", "{0} 条策略"],
  ["%s policies", "{0} 条策略"],
  ["%s rollout", "{0} 次分批发布"],
  ["%s rollouts", "{0} 次分批发布"],
  ["%s binding", "{0} 项角色"],
  ["%s bindings", "{0} 项角色"],
  ["%s grant", "{0} 项授权"],
  ["%s grants", "{0} 项授权"],
  ["%s site", "{0} 个站点"],
  ["%s sites", "{0} 个站点"],
  ["%s ref", "{0} 个引用"],
  ["%s refs", "{0} 个引用"],
  ["%s referrer", "{0} 个引用者"],
  ["%s referrers", "{0} 个引用者"],
  ["%s new referrer", "{0} 个新引用者"],
  ["%s new referrers", "{0} 个新引用者"],
  ["%s blob", "{0} 个层"],
  ["%s blobs", "{0} 个层"],
  ["%s manifest", "{0} 个清单"],
  ["%s manifests", "{0} 个清单"],
];

// listed returns the sentences that can begin with each word, those with more words of their own first. The list for "" is
// for all other words. In some places of a sentence stands another one; any tells which. In all others stands a name or a
// number.
function listed() {
  const all = [...zh, ...summaries, ...fixes, ...failures].map(([en, own]) => {
    const parts = en.split("%s");
    const any = parts.slice(1).map((after, i) => /([:;] |, (but|and) |^, )$/.test(parts[i]) || (i === 0 && parts[0] === "" && /^[:;,]/.test(after)));
    return { own, parts, any, words: parts.join("").length, first: firstWord(parts[0]) };
  }).sort((a, b) => b.words - a.words);
  return new Map([...new Set(["", ...all.map((s) => s.first)])].map((word) => [word, all.filter((s) => s.first === "" || s.first === word)]));
}
const firstWord = (text) => /^\w*/.exec(text)[0];
let sentences;

// match returns what stands in the places of a sentence, or undefined if the text is another one. It looks for each part
// once, so that no text takes long. Only at the end can stand a sentence with several parts.
function match({ parts, any, words }, text) {
  const last = parts.length - 1, end = text.length - parts[last].length, found = [];
  if (words > text.length || !text.startsWith(parts[0]) || !text.endsWith(parts[last])) return undefined;
  if (last === 0) return words === text.length ? found : undefined;
  let from = parts[0].length;
  for (let i = 1; i <= last; i++) {
    const at = i === last ? end : text.indexOf(parts[i], from), place = text.slice(from, at);
    if (at < from || (place.includes("; ") && !(i === last && any[i - 1]))) return undefined;
    found.push(place);
    from = at + parts[i].length;
  }
  return found;
}

const mostKept = 5000, mostTold = 200;
const kept = new Map(); // what tell returned
let told; // how many texts tell has translated for said; a text with more parts than that is not a sentence

// said returns what an agent said in the language of the page. Names stay. Words that have no translation, such as those
// of a person or of another program, are quoted; if they describe a problem, instead is said, which is known of it.
export function said(text, instead) {
  if (language() !== "zh" || !text) return text;
  told = 0;
  const found = tell(text);
  if (kept.size > mostKept || told > mostTold) { // parts of a text that was given up may mean something in another one
    kept.clear();
    kept.set(text, found);
  }
  return quoted(found.own, instead);
}

// answered is said for an answer, which has one or more sentences.
export function answered(text, instead) {
  if (language() !== "zh" || !text.endsWith(".")) return said(text, instead);
  return text.slice(0, -1).split(/\. (?=But |Of what |Nothing )/).map((x) => said(x, instead)).join("。") + "。";
}

// reasonOf says what is wrong with a site or a ref, and fixOf what to do about it.
export const reasonOf = (x) => said(x.summary || x.reason, causeWords(x)?.[0]);
export const fixOf = (x) => said(x.mend, causeWords(x)?.[1]);

// original is the text that a translation is from, for its title: people search for it, and send it to others.
export const original = (text) => (language() === "zh" && text ? text : undefined);

// Words without a translation stand between these marks.
const open = "\u0001", close = "\u0002";

function quoted(text, instead) {
  let out = text.replaceAll(close + "：" + open, ": ").replaceAll(close + "；" + open, "; ");
  if (instead) out = out.replace(/\u0001[^\u0002]*\u0002/, () => instead);
  else if (/^\u0001[^\u0002]*\u0002$/.test(out)) out = "原文：" + out;
  return out.replaceAll(open, "“").replaceAll(close, "”").replace(/([一-龥）]) (?=[一-龥（])/g, "$1"); // between a text and a name
}

// tell returns the translation that leaves the least in English, and how much that is.
function tell(text) {
  if (!kept.has(text)) kept.set(text, ++told > mostTold ? { own: open + text + close, left: text.length } : translate(text));
  return kept.get(text);
}

function translate(text) {
  if (/^(".*"|\{.*\}|\[.*\]|fanoutctl ([^:;]|:(?! ))*|\S+:\S+( \S+:\S+)*( --plan \S+)?)$/.test(text)) return { own: text, left: 0 }; // data, a command or its refs
  const state = stateName(text), http = /^([1-5]\d\d) [A-Z][a-z][A-Za-z' -]*?( [A-Z_]{4,})?$/.exec(text);
  if (state !== text) return { own: state, left: 0 };
  if (http) return { own: "状态 " + http[1] + (http[2] || ""), left: 0 };
  let best;
  const offer = (own, ...parts) => {
    const left = parts.reduce((n, x) => n + x.left, 0);
    if (!best || left < best.left) best = { own: own(parts.map((x) => x.own)), left };
    return left === 0;
  };
  sentences ??= listed();
  for (const s of sentences.get(firstWord(text)) || sentences.get("")) {
    const parts = match(s, text)?.map(tell);
    if (parts?.every((x, i) => s.any[i] || x.left === 0) && offer((list) => s.own.replace(/\{(\d)\}/g, (_, i) => list[i]), ...parts)) return best;
  }
  const details = /^(.+) \(((?:[^()]|\([^()]*\))*)\)$/.exec(text);
  if (details && offer(([x]) => x + "（" + quoted(tell(details[2]).own).replace(/^原文：/, "") + "）", tell(details[1]))) return best;
  const plain = text.replace(/\([^()]*\)/g, (x) => "_".repeat(x.length)); // a mark in brackets divides nothing
  for (const [at, own] of [[plain.lastIndexOf("; "), "；"], [plain.indexOf(": "), "："]]) {
    if (at > 0 && offer((list) => list.join(own), tell(text.slice(0, at)), tell(text.slice(at + 2)))) return best;
  }
  if (!/[A-Za-z]{2,},? [A-Za-z]{2,}/.test(text)) return { own: text, left: 0 }; // a name or a number
  return best?.left < text.length ? best : { own: open + text + close, left: text.length };
}
