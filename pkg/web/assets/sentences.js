// Translates what agents say. Causes and waits come with an ID, and translations.js has their texts. Other texts are parsed:
// those of older agents, the texts of older rollouts, events, and errors. The list here and failures.js have the
// patterns, in which %s is any text. A test compares them with the sources of the agent. Add no patterns: new texts get IDs.

import { failures } from "./failures.js";
import { causes, translations } from "./translations.js";
import { language, stateName } from "./words.js";
import { inLocalZone } from "./zone.js";

const zh = [
  // rollouts: steps and reasons
  ["pause", "暂停"],
  ["resume", "继续"],
  ["approve", "批准"],
  ["reject", "驳回"],
  ["skip", "跳过"],
  ["retry", "重试"],
  ["abort", "终止"],
  ["rollback", "回滚"],
  ["to continue without that group, run: fanoutctl rollout skip %s %s", "如需跳过该分组，请运行：fanoutctl rollout skip {0} {1}"],
  ["waits because no group has tested the release: %s", "正在等待，因为尚无分组验证过该版本：{0}"],
  ["there is no baseline", "没有基线"],
  ["will be skipped, since there is no baseline", "将被跳过，因为没有基线"],
  ["will be skipped, too, if you continue without the baseline", "如果跳过基线继续上线，此项也将跳过"],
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
  ["the conditions compare %s bytes of the answer, more than %s; name single values", "条件所比较的响应内容有 {0} 字节，超过 {1}；请指定单个的值"],
  ["the baseline is not like the result", "基线与结果的格式不一致"],
  ["the condition does not fit the answer: %s", "条件与响应不符：{0}"],
  ["the answer is not valid JSON", "响应不是有效的 JSON"],
  ["the answer is not valid HTTP", "响应不是有效的 HTTP"],
  ["the answer is not that of a Prometheus server", "响应不是来自 Prometheus 服务器"],
  ["the answer has more than %s KiB", "响应超过 {0} KiB"],
  ["the address is not valid", "地址无效"],
  ["the query is not valid", "查询无效"],
  ["the query can't be evaluated", "查询无法求值"],
  ["the query took too long", "查询耗时过长"],
  ["the query returns no numbers", "查询返回的不是数值"],
  ["redirected from %s to %s", "从 {0} 重定向到 {1}"],
  ["redirected to a web page, probably a login: set rollouts.logins, or check the final address", "被重定向到一个网页，可能是登录页：请设置 rollouts.logins，或直接检查最终地址"],
  ["more than %s redirects", "重定向超过 {0} 次"],
  ["no answer within %s", "{0} 内无响应"],
  ["status %s", "状态 {0}"],
  ["status %s: %s", "状态 {0}：{1}"],
  ["status 401: it needs a login in rollouts.logins of headquarters' configuration", "状态 401：需要在总部配置的 rollouts.logins 中设置登录"],
  ["the condition names more values than there are", "条件所用的值多于响应中的值"],
  ["the condition can't compare or compute these values", "条件无法比较或计算这些值"],
  ["the answer is a list, and has no field %s", "响应是列表，没有字段 {0}"],
  ["the answer has no field %s", "响应没有字段 {0}"],
  ["the answer has no entry %s", "响应没有第 {0} 项"],
  ["the baseline is a list, and has no field %s", "基线是列表，没有字段 {0}"],
  ["the baseline has no field %s", "基线没有字段 {0}"],
  ["the baseline has no entry %s", "基线没有第 {0} 项"],
  ["%s is a list, and has no field %s", "{0} 是列表，没有字段 {1}"],
  ["%s has no field %s", "{0} 没有字段 {1}"],
  ["%s has no entry %s", "{0} 没有第 {1} 项"],
  ["no data: inconclusive", "没有数据，无法判定"],
  ["the answer has warnings or is partial: a store may be down", "响应带有警告或不完整：可能有存储不可用"],
  ["the query returned no value", "查询没有返回值"],
  ["the query returned no value; if that means 0, end it with: or vector(0)", "查询没有返回值；如果这表示 0，请在末尾加上：or vector(0)"],
  ["the query returned no value for the baseline; if that means 0, end it with: or vector(0)", "查询没有返回基线值；如果这表示 0，请在末尾加上：or vector(0)"],
  ["rejected by %s: %s", "被 {0} 驳回：{1}"],
  ["paused by %s: %s", "由 {0} 暂停：{1}"],
  ["aborted by %s: %s", "由 {0} 终止：{1}"],
  ["rolled back by %s: %s", "由 {0} 回滚：{1}"],
  ["%s: failed: %s", "{0}：失败：{1}"],
  ["failed: %s", "失败：{0}"],
  ["rolling back: %s", "回滚中：{0}"],
  ["paused: %s", "已暂停：{0}"],
  ["until rollout %s took it over", "直到上线单 {0} 接管"],
  ["rollout %s took it over before it got here", "轮到本分组之前已被上线单 {0} 接管"],
  ["rollout %s, which had taken over %s, ended as %s: resume to go on without it, or roll back", "接管 {1} 的上线单 {0} 已结束（{2}）：可继续上线其余镜像，或回滚"],
  ["rolled back without waiting by %s: %s", "由 {0} 回滚，不再等待：{1}"],
  ["rolled back without waiting", "已回滚，不再等待"],
  ["rollback past freezes", "回滚，包括已冻结的分组"],
  ["continue past check", "跳过检查并继续"],
  ["continue past window", "忽略变更窗口并继续"],
  ["continue past failures", "忽略失败并继续"],
  ["the group was forgotten", "该分组已注销"],
  ["more refs are pending there than the site lists", "该站点待处理的镜像过多，未全部列出"],
  ["more refs are held there than the site lists", "该站点待生效的镜像过多，未全部列出"],
  ["waits for the signed receipt of %s", "等待 {0} 的签名回执"],
  ["%s has not confirmed with its signature that it shows the release", "{0} 尚未通过签名回执确认已更新到该版本"],
  ["the agent of %s, or one on the route to it, is too old to sign receipts: upgrade it, or set trust.records: verify at headquarters", "{0} 的 Agent 或沿途某个 Agent 版本过旧，无法签署回执：请升级，或在总部设置 trust.records: verify"],
  ["no signed receipt of %s: %s", "没有 {0} 的签名回执：{1}"],
  ["%s is frozen until %s by %s: %s", "{0} 已由 {2} 冻结至 {1}：{3}"],
  ["%s budget", "{0} 个限速策略"],
  ["%s budgets", "{0} 个限速策略"],
  ["%s imported %s with %s from a disk", "{0} 从磁盘导入了 {1}，共 {2}"],
  ["its rate is %s until %s, set by %s", "{2} 已将速率临时调整为 {0}，有效期至 {1}"],
  ["%s, except for images that were rolled back: %s", "{0}，已回滚的镜像除外：{1}"],
  ["%s is no longer frozen: its tags change again", "{0} 已解冻：标签恢复变更"],
  ["it ended more than %s ago%s", "已结束超过 {0}{1}"],
  ["it released nothing", "未上线任何镜像"],
  ["promote what was shown before instead%s", "请改为重新上线之前的镜像{0}"],
  ["keeps this image of %s, which it had before the rollout", "保留 {0} 的当前镜像，因为上线前就是该镜像"],
  ["promote a fixed image instead", "请改为上线修复后的镜像"],
  ["remove what was new with 'fanoutctl unpublish'%s", "用 fanoutctl unpublish 移除新增的内容{0}"],
  ["it changed nothing: all groups had its images before; roll back %s instead", "未产生变更：所有分组此前已有这些镜像；请改为回滚 {0}"],
  ["it changed nothing: all groups had its images before; promote what was shown before instead%s", "未产生变更：所有分组此前已有这些镜像；请改为重新上线之前的镜像{0}"],
  ["rollout %s can't be rolled back: rollout %s needs the same images: roll that one back first", "上线单 {0} 无法回滚：上线单 {1} 依赖相同的镜像，请先回滚后者"],
  ["rolled back: rollout %s, which had brought its images, goes back", "已回滚：最初上线这些镜像的上线单 {0} 正在回滚"],
  ["rolling back: rollout %s had repeated it", "回滚中：上线单 {0} 重复上线了相同的镜像"],
  ["rollout %s took its place: roll that one back", "已被上线单 {0} 取代：请回滚该上线单"],
  ["rollout %s took its place: roll that one back, or promote what was shown before%s", "已被上线单 {0} 取代：请回滚该上线单，或重新上线之前的镜像{1}"],
  ["%s is under rollout %s, which is %s: wait for its end, abort it, or push a fix under another tag and run: fanoutctl promote %s:TAG --as %s --supersede --others finish", "{0} 正处于上线单 {1}（{2}）中：请等待其结束、终止它，或以另一标签推送修复并运行：fanoutctl promote {3}:TAG --as {4} --supersede --others finish"],
  ["%s is under rollout %s, which is %s and brings the same image: wait for its end", "{0} 正处于上线单 {1}（{2}）中，且镜像相同：请等待其结束"],
  ["more releases or a push have followed, or it is one of more than %s that ended%s", "此后已有多次上线或新的推送，或已结束的上线单超过 {0} 个{1}"],
  ["next attempt at %s UTC", "下次重试：{0} UTC"],
  // sites and groups
  ["the changed subscription waits for approval, because it selects more tags, and subscribe.keep may then remove the live release %s", "订阅变更待审批，因为它选中了更多标签，subscribe.keep 可能因此删除线上版本 {0}"],
  ["%s behind", "落后 {0}"],
  ["%s differ, such as %s: %s", "{0} 发生漂移，例如 {1}：{2}"],
  ["%s here lost conflicts that are not resolved: see 'fanoutctl conflicts'", "本站点有 {0} 因冲突未被采用，尚待处理：见 fanoutctl conflicts"],
  ["%s pushes", "{0} 个推送"],
  ["no report yet since %s became root", "{0} 成为主节点之后尚未收到上报"],
  ["only the root of %s knows the health of others", "其他站点的状态只能从 {0} 的主节点获取"],
  ["no report yet since %s became root of %s %s ago; agents that run report within seconds", "{0} 于 {2} 前成为 {1} 的主节点，尚未收到上报；运行中的 Agent 会在几秒内上报"],
  ["no contact with the root of %s", "与 {0} 的主节点失联"],
  ["no contact with %s, the root of its group", "与所在分组的主节点 {0} 失联"],
  ["%s; this root closed its stream: %s", "{0}；此主节点关闭了它的连接：{1}"],
  ["%s has attached again, and has no heartbeat of it yet", "{0} 已重新连接，但尚未收到该站点的心跳"],
  ["two members and no witness: while either is down, %s; a third member, such as a witness, ends that", "只有两个成员，没有仲裁节点：任一停止时，{0}；增加第三个成员（例如仲裁节点）即可避免"],
  ["two members with a vote: while either is down, %s; a third member ends that", "只有两个有投票权的成员：任一停止时，{0}；增加第三个成员即可避免"],
  ["no new record gets here", "无法同步新的记录"],
  ["nothing is published", "无法发布"],
  ["not attached to a parent", "未连接上级"],
  ["attached to the fallback parent %s: no parent answers", "已连接备用上级 {0}：上级无响应"],
  ["group %s has no root now", "分组 {0} 目前没有主节点"],
  ["an election is in progress", "正在选举"],
  // refs at sites
  ["the rollout ended before its turn", "上线单在轮到该分组之前已结束"],
  ["%s; its content is here", "{0}；数据已就绪"],
  ["its group is in no wave of rollout %s; its content is here", "该分组不在上线单 {0} 的任何批次中；数据已就绪"],
  ["waits for rollout %s, which took over a part of rollout %s; its content is here", "等待上线单 {0}：它接管了上线单 {1} 的一部分；数据已就绪"],
  ["rollout %s left out its group; its content is here", "上线单 {0} 未包括该分组；数据已就绪"],
  ["rollout %s ended before it got here; its content is here", "上线单 {0} 在轮到该分组之前已结束；数据已就绪"],
  ["headquarters has %s, of refs that are not known here", "总部有 {0}，对应的镜像尚未同步到本站点"],
  ["%s more unpublished pushes", "另外 {0} 个未发布的推送"],
  ["%s more unpublished push", "另外 {0} 个未发布的推送"],
  ["%s can't read it since %s, so newer pushes are not known: %s", "{0} 自 {1} 起无法读取该标签，无法确认是否有新推送：{2}"],
  ["%s has referrers of it, such as a signature, that are not published since %s: %s", "{0} 有该镜像的关联制品（如签名），自 {1} 起一直未发布：{2}"],
  ["it was deleted at %s by %s, and the deletion is not published: %s", "该标签已于 {1} 在 {0} 删除，但删除操作尚未发布：{2}"],
  ["%s shows %s since %s, which is not published: %s", "{0} 自 {2} 起为 {1}，尚未发布：{3}"],
  ["another push of it, at %s, lost a conflict that is not resolved: 'fanoutctl conflicts' shows both, and 'fanoutctl conflicts settle %s --keep DIGEST' resolves it", "该标签在 {0} 的另一次推送因冲突未被采用，尚待处理：可用 fanoutctl conflicts 查看，用 fanoutctl conflicts settle {1} --keep DIGEST 解决"],
  ["what to do: %s", "处理建议：{0}"],
  ["%s is not published: see publish.repositories and publish.exclude in the configuration of %s", "{0} 不发布：见 {1} 配置中的 publish.repositories 和 publish.exclude"],
  // the answer of why
  ["%s is not at %s: %s", "{0} 尚未分发到 {1}：{2}"],
  ["%s is deleted, but still at %s: %s", "{0} 已删除，但 {1} 上仍存在：{2}"],
  ["it is not known whether %s is at %s: %s", "无法确认 {0} 是否已分发到 {1}：{2}"],
  ["%s has nothing of %s that can be pulled: %s", "{0} 上没有 {1} 的可拉取内容：{2}"],
  ["Nothing is left to do", "无需处理"],
  ["But %s", "但是，{0}"],
  ["Of what is published: %s", "已发布的内容：{0}"],
  ["%s is at %s, but %s", "{0} 已分发到 {1}，但{2}"],
  ["%s is at %s, and %s", "{0} 已分发到 {1}，{2}"],
  ["%s is on its way to %s: %s", "{0} 正在分发到 {1}：{2}"],
  ["%s is on its way to %s, but %s", "{0} 正在分发到 {1}，但{2}"],
  ["%s are left, but %s", "剩余 {0}，但{1}"],
  ["blob %s comes from %s at %s/s, but %s", "层 {0} 来自 {1}，{2}/秒，但{3}"],
  ["shown without its foreign layers: %s", "已分发，但不含外部层：{0}"],
  ["%s is on its way to %s, but nothing arrives: %s", "{0} 正在分发到 {1}，但未收到数据：{2}"],
  ["%s is on its way to %s: %s, but nothing arrives: %s", "{0} 正在分发到 {1}：{2}，但未收到数据：{3}"],
  ["tried %s since %s, again in %s", "自 {1} 起已尝试 {0}，{2} 后重试"],
  ["tried %s since %s, and again now", "自 {1} 起已尝试 {0}，正在重试"],
  ["%s is attached to no parent since %s: what headquarters has published since is not known here", "{0} 自 {1} 起与上级断开，尚未同步总部此后的发布"],
  ["asked at %s; %s is attached to no parent since %s: what headquarters has published since is not known here", "结果来自 {0}；{1} 自 {2} 起与上级断开，尚未同步总部此后的发布"],
  ["asked at %s, which is attached to no parent since %s: newer revisions above are not known here", "结果来自 {0}，它自 {1} 起与上级断开，尚未同步此后的变更"],
  ["a client waits for this image at %s, so it goes before pushes on each link", "{0} 有客户端正在等待此镜像，因此它在每条链路上都优先于普通推送"],
  ["asked at %s: the groups above are not in the answer; for all of the route, ask an agent of %s", "结果来自 {0}，不含上级分组；如需完整路径，请连接 {1} 的 Agent"],
  ["%s: nothing is known of the groups above; %s", "{0}：上级分组的状态未知；{1}"],
  ["the site itself says that it %s", "站点自行上报：{0}"],
  ["shows another image than headquarters published", "镜像与总部发布的不同"],
  ["does not show the image that headquarters published", "没有总部发布的镜像"],
  // what a ref waits for
  ["it waits for a wave of rollout %s; its content is there", "等待上线单 {0} 执行到所在批次；数据已就绪"],
  ["its group is in no wave of rollout %s; its content is there", "该分组不在上线单 {0} 的任何批次中；数据已就绪"],
  ["it waits for rollout %s, which took over a part of rollout %s, and is %s; its content is there", "等待上线单 {0}（{2}）：它接管了上线单 {1} 的一部分；数据已就绪"],
  ["rollout %s left out its group; its content is there", "上线单 {0} 未包括该分组；数据已就绪"],
  ["rollout %s left out its group: %s; its content is there", "上线单 {0} 未包括该分组：{1}；数据已就绪"],
  ["rollout %s ended before it got there; its content is there", "上线单 {0} 在轮到该分组之前已结束；数据已就绪"],
  ["rollout %s, which is %s, ended before it got there; its content is there", "上线单 {0}（{1}）在轮到该分组之前已结束；数据已就绪"],
  ["it has not been promoted yet; its content is there", "尚未上线；数据已就绪"],
  ["it has not been promoted yet, or it was rolled back; its content is there", "尚未上线，或已被回滚；数据已就绪"],
  ["its newest image was rolled back by %s at %s", "最新镜像已由 {0} 于 {1} 回滚"],
  ["its newest image was refused by a gate of wave %s", "最新镜像未通过批次 {0} 的卡点"],
  ["frozen in %s until %s", "{0} 已冻结至 {1}"],
  ["frozen in %s by %s until %s", "{0} 已由 {1} 冻结至 {2}"],
  ["its tag is frozen in %s until %s", "其标签在 {0} 已冻结，至 {1}"],
  ["its tag is frozen in %s by %s until %s", "其标签在 {0} 已由 {1} 冻结，至 {2}"],
  ["%s; the site keeps an image that was rolled back by %s at %s", "{0}；该站点仍保留已由 {1} 于 {2} 回滚的镜像"],
  ["it is pinned", "摘要已固定"],
  ["it is pinned until %s", "摘要已固定，有效期至 {0}"],
  ["pinned as revision %s, by %s", "已由 {1} 固定，变更序号 {0}"],
  ["it was pushed without a tag, and can't be pinned: %s", "它在推送时没有标签，且无法固定：{0}"],
  ["%s; the likely cause is a retention rule that counts days or pulls, or that does not retain this tag: see 'fanoutctl doctor'", "{0}；原因很可能是按天数或拉取计算、或不保留此标签的保留规则：见 fanoutctl doctor"],
  ["it has expired", "已过期"],
  ["%s that the registries of headquarters have deleted", "总部的镜像仓库已删除：{0}"],
  ["%s that no site has any more", "已没有任何站点持有：{0}"],
  ["the tag was %s there, and drift is set to report", "此标签在该站点被{0}，而 drift 设为 report"],
  ["deleted with its image; both are held", "已随其镜像一起删除；两者均被保留"],
  ["changed", "改动"],
  ["deleted", "删除"],
  ["another image", "另一个镜像"],
  ["one of many, see 'fanoutctl why'", "众多镜像之一，详见 'fanoutctl why'"],
  ["it shows another image", "该站点上是另一个镜像"],
  ["it is missing there", "该站点缺少此镜像"],
  ["the tag is missing here", "本站点缺少该标签"],
  ["the tag is frozen in %s until %s", "标签在 {0} 已冻结，至 {1}"],
  ["the tag is frozen in %s by %s until %s", "标签在 {0} 已由 {1} 冻结，至 {2}"],
  // registries whose newer pushes are not known
  ["newer pushes to %s are not known: %s", "无法确认 {0} 是否有新推送：{1}"],
  ["the registry of %s shows %s now, which is not published yet", "{0} 的镜像仓库中现为 {1}，尚未发布"],
  ["its registry was last read at %s, and no notification has arrived since", "其镜像仓库上次读取是在 {0}，此后没有收到通知"],
  ["its registry can't be read", "其镜像仓库无法读取"],
  ["its registry can't be read since %s", "其镜像仓库自 {0} 起无法读取"],
  ["it doesn't respond", "无响应"],
  ["it doesn't respond since %s", "自 {0} 起无响应"],
  // decisions about a ref
  ["the registry was not checked", "尚未检查镜像仓库"],
  ["the catalog here is older than the content of this site", "本地的镜像目录落后于该站点的实际内容"],
  ["subscribe.tags does not select it", "subscribe.tags 未选中此标签"],
  ["newer tags are kept", "只保留更新的标签"],
  ["nothing has replaced it here", "本站点还没有可替代它的镜像"],
  ["set here before fanout was installed", "在安装 fanout 之前已在本站点设置"],
  ["the catalog has a newer version", "镜像目录中有更新的版本"],
  ["the registry was wiped or restored, and has a version that was never published", "镜像仓库曾被清空或恢复，其中的版本从未发布"],
  ["the registry was wiped or restored", "镜像仓库曾被清空或恢复"],
  ["neither here nor in the catalog", "本站点和镜像目录中都没有"],
  ["not in the catalog", "镜像目录中没有"],
  ["as the catalog says", "与镜像目录一致"],
  ["the registry was wiped or restored, so its tags are not published", "镜像仓库曾被清空或恢复，因此不发布其标签"],
  ["the repository is not published", "该仓库不在发布范围内"],
  ["the tag is older than the fanout installation", "该标签早于 fanout 的安装"],
  ["deleted at headquarters", "已在总部删除"],
  ["deleted at headquarters, before the registry was restored", "在恢复镜像仓库之前已在总部删除"],
  ["deleted at headquarters; the version here was never in the catalog", "已在总部删除；本站点的版本从未进入镜像目录"],
  ["set here after its deletion at headquarters", "在总部删除之后又在本站点设置"],
  ["pushed here after its deletion", "删除之后又在本站点推送"],
  ["pushed here, deleted elsewhere", "在本站点推送，在其他站点删除"],
  ["%s was purged, but stays as long as this tag has it; to remove it, run: fanoutctl unpublish %s --purge", "{0} 已被清除，但只要此标签仍使用它就会保留；要移除它，请运行：fanoutctl unpublish {1} --purge"],
  ["an earlier image of it was purged; to see each site, run: fanoutctl where %s", "它之前的一个镜像已被清除；要查看各站点的情况，请运行：fanoutctl where {0}"],
  ["what this site delivered before is not known", "无法确认该站点此前分发过哪些镜像"],
  ["changed here and at headquarters", "本站点和总部都有改动"],
  ["changed here", "在本站点改动"],
  ["%s: repaired", "{0}：已修复"],
  ["%s: accepted", "{0}：已接受"],
  ["missing here", "本站点缺少"],
  ["an older version is here", "本站点为旧版本"],
  ["set here, in a repository that is not published", "在本站点设置，但该仓库不在发布范围内"],
  ["the version here was pushed earlier", "本站点的版本推送较早"],
  ["pushed here and elsewhere, in an unknown order", "在本站点和其他站点推送，先后顺序未知"],
  ["pushed here and elsewhere at about the same time", "几乎同时在本站点和其他站点推送"],
  ["deleted here only, because deletions are not propagated: unpublish it, or push it again", "仅在本站点删除，因为删除不会传播：请取消发布，或重新推送"],
  ["changed here, in a repository that is not published", "在本站点改动，但该仓库不在发布范围内"],
  ["deleted here, pushed elsewhere", "在本站点删除，在其他站点推送"],
  ["changed here, in a repository that is not published, and published elsewhere", "在本站点改动，但该仓库不在发布范围内，且已由其他站点发布"],
  ["pushed here later than elsewhere", "在本站点推送晚于其他站点"],
  ["pushed elsewhere later than here", "在其他站点推送晚于本站点"],
  ["%s; this site showed %s", "{0}；此站点当时为 {1}"],
  // fixes of older agents
  ["projects %s and %s more", "项目 {0}，以及另外 {1} 个"],
  ["the project %s is private now, since its repositories need a login", "项目 {0} 已设为私有，因为其仓库需要登录"],
  ["repositories %s and %s more", "仓库 {0}，以及另外 {1} 个"],
  ["run fanoutctl verify --deep --repair", "运行 fanoutctl verify --deep --repair"],
  ["synchronise the clock of %s with NTP", "用 NTP 同步 {0} 的时钟"],
  ["raise subscribe.keep in the Group document for %s, or, if the configuration of its agents sets it, change that and restart them", "在 {0} 的 Group 文档中提高 subscribe.keep；若其 Agent 的配置文件设置了该项，则修改配置文件并重启 Agent"],
  // events
  ["%s of %s does not respond any more", "{1} 的 {0} 已无响应"],
  ["%s of %s responds again", "{1} 的 {0} 恢复响应"],
  ["%s is not attached to %s any more", "{0} 已与 {1} 断开"],
  ["%s is attached to %s again", "{0} 已重新连接 {1}"],
  ["%s is the root of %s, in term %s", "{0} 是 {1} 的主节点，任期 {2}"],
  ["the group is attached to no parent: %s", "该分组没有连接上级：{0}"],
  ["to the fallback parent %s, by %s", "已通过 {1} 连接备用上级 {0}"],
  ["to %s, by %s", "已通过 {1} 连接 {0}"],
  ["%s is kept, by %s", "保留 {0}，操作人 {1}"],
  ["the tag stays deleted, by %s", "该标签保持已删除状态，操作人 {0}"],
  ["%s may join %s, by %s", "{0} 可加入 {1}，操作人 {2}"],
  ["of %s, by %s", "属于 {0}，操作人 {1}"],
  ["%s restored a catalog of %s, %s and %s, saved in epoch %s; it continues from revision %s in epoch %s", "{0} 恢复了镜像目录（{1}、{2}、{3}），保存于纪元 {4}；从纪元 {6} 的变更序号 {5} 继续"],
  ["%s accepted the clock of %s", "{0} 确认了 {1} 的时钟"],
  ["%s accepted epoch %s in place of epoch %s, which was held up to revision %s", "{0} 接受纪元 {1}，取代纪元 {2}（至变更序号 {3}）"],
  ["%s and %s, by %s", "{0} 和 {1}，操作人 {2}"],
  ["%s at %s may join %s, by %s", "{1} 的 {0} 可加入 {2}，操作人 {3}"],
  ["%s was removed from %s, by %s", "{0} 已从 {1} 移除，操作人 {2}"],
  ["%s leads %s in place of %s, by %s", "{0} 接替 {2} 成为 {1} 的主节点，操作人 {3}"],
  ["%s as revision %s, by %s", "{0}，变更序号 {1}，操作人 {2}"],
  ["%s, with %s, by %s", "{0}，含 {1}，操作人 {2}"],
  ["%s; delivering all images of the catalog again", "{0}；重新分发镜像目录中的所有镜像"],
  ["%s of %s: the registry shows the tag, but lost a part of the image; delivered again", "{1}（{0}）：镜像仓库有该标签，但丢失了镜像的一部分；已重新分发"],
  ["%s was pushed here during another delivery, and the registry no longer has it; push it again", "{0} 在另一次分发期间推送，镜像仓库中已不存在；请重新推送"],
  ["%s, pushed here during another delivery", "{0}，在另一次分发期间推送"],
  ["%s, revision %s", "{0}，变更序号 {1}"],
  ["revision %s, by %s", "变更序号 {0}，操作人 {1}"],
  ["%s that the registry no longer listed", "{0}，镜像仓库不再列出"],
  ["referrer %s %s", "关联制品 {0} {1}"],
  ["referrer %s: %s", "关联制品 {0}：{1}"],
  ["%s that differed from the catalog, by %s", "{0} 与镜像目录不同，操作人 {1}"],
  ["%s: %s, and no other site has it", "{0}：{1}，其他站点也没有"],
  ["%s for %s of %s: %s", "{2} 的 {1} 的令牌 {0}：{3}"],
  ["%s of %s got its certificate, with a token of %s", "{1} 的 {0} 已凭 {2} 的令牌取得证书"],
  ["%s again, since rollout %s was rolled back", "恢复为 {0}，因为上线单 {1} 已回滚"],
  ["taken back by rollout %s", "已由上线单 {0} 撤回"],
  ["%s, revision %s, by rollout %s", "{0}，变更序号 {1}，来自上线单 {2}"],
  ["all content of revision %s is here", "变更序号 {0} 的数据已全部就绪"],
  ["many tags vanished from this registry; their deletion waits for approval: see 'fanoutctl deletions list' and publish.deleteLimit", "此镜像仓库中有许多标签消失；其删除等待确认：见 fanoutctl deletions list 和 publish.deleteLimit"],
  ["a live release or many tags vanished from this registry; their deletion waits for approval: see 'fanoutctl deletions list' and publish.deleteLimit", "此镜像仓库中有线上版本或许多标签消失；其删除等待确认：见 fanoutctl deletions list 和 publish.deleteLimit"],
  ["tags may change again", "标签恢复变更"],
  ["a rule in %s makes the tags %s* of %s immutable, so that the content of deleted images stays: let the rule exclude these tags", "{0} 的规则使 {2} 的标签 {1}* 不可变，已删除镜像的内容因此留存：请让规则排除这些标签"],
  ["%s with %s, and %s of repositories", "{0}（{1}），以及仓库的 {2}"],
  ["registry.names has changed: images are delivered under their new names; what is under the old ones stays, and can be deleted in the registry", "registry.names 已更改：镜像以新名称分发；旧名称下的内容保留，可在镜像仓库中删除"],
  ["%s, by %s", "{0}，操作人 {1}"],
  ["to Harbor's replication", "交还 Harbor 的复制"],
  ["to Harbor's replication (rule %s), by %s", "交还给 Harbor 复制（规则 {0}），操作人 {1}"],
  ["%s at %s (rule %s), by %s", "{1} 的 {0}（规则 {2}），操作人 {3}"],
  // numbers
  ["%s record", "{0} 条记录"],
  ["%s records", "{0} 条记录"],
  ["%s policy", "{0} 条策略"],
  ["%s policies", "{0} 条策略"],
  ["%s rollout", "{0} 个上线单"],
  ["%s rollouts", "{0} 个上线单"],
  ["%s binding", "{0} 条角色绑定"],
  ["%s bindings", "{0} 条角色绑定"],
  ["%s grant", "{0} 项授权"],
  ["%s grants", "{0} 项授权"],
  ["%s site", "{0} 个站点"],
  ["%s sites", "{0} 个站点"],
  ["%s ref", "{0} 个镜像"],
  ["%s refs", "{0} 个镜像"],
  ["%s referrer", "{0} 个关联制品"],
  ["%s referrers", "{0} 个关联制品"],
  ["%s new referrer", "{0} 个新关联制品"],
  ["%s new referrers", "{0} 个新关联制品"],
  ["%s blob", "{0} 个层"],
  ["%s blobs", "{0} 个层"],
  ["%s manifest", "{0} 个清单"],
  ["%s manifests", "{0} 个清单"],
];

// listed returns the sentences that can begin with each word, those with more words of their own first. The list for "" is
// for all other words. In some places of a sentence stands another one; any tells which. In all others stands a name or a
// number.
function listed() {
  const withID = Object.values(translations).filter(([, en]) => en).map(([own, en]) => [en, own]);
  const all = [...zh, ...withID, ...failures].map(([en, own]) => {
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
  if (!text) return text;
  if (language() !== "zh") return inLocalZone(text);
  return inLocalZone(quoted(parsed(text), instead));
}

// parsed translates a text that has no ID.
function parsed(text) {
  told = 0;
  const found = tell(text);
  if (kept.size > mostKept || told > mostTold) { // parts of a text that was given up may mean something in another one
    kept.clear();
    kept.set(text, found);
  }
  return found.own;
}

// byID returns the translation of a sentence of a document. It returns undefined if the page is in English, if there is no
// sentence, or if a newer agent has sent an ID that is not known here.
function byID(sentence) {
  const own = sentence && language() === "zh" ? filled(sentence) : undefined;
  return own && inLocalZone(quoted(own));
}

function filled(sentence) {
  if (typeof sentence === "string") return sentence; // a name, a number, or the words of a person
  const args = (sentence.args || []).map(filled);
  if (args.includes(undefined)) return undefined;
  if (sentence.id === "quote") return parsed(args[0] ?? "");
  if (sentence.id === "state") return stateName(args[0]);
  return translations[sentence.id]?.[0]?.replace(/\{(\d)\}/g, (_, i) => args[i] ?? "");
}

// answerOf returns the answer of why, which has one or more sentences.
export function answerOf(doc) {
  const text = doc.answer, instead = causeWords(doc)?.[0], own = byID(doc.sentences?.answer);
  if (own) return own;
  if (language() !== "zh" || !text.endsWith(".")) return said(text, instead);
  return text.slice(0, -1).split(/\. (?=But |Of what |Nothing )/).map((x) => said(x, instead)).join("。") + "。";
}

// textOf returns one text of a document, such as the message of an event or of an error.
export const textOf = (x, key) => byID(x.sentences?.[key]) ?? said(x[key]);

// reasonOf says what is wrong with a group, a site, a ref or a problem.
export function reasonOf(x) {
  const key = x.summary ? "summary" : "reason";
  return byID(x.sentences?.[key]) ?? said(x[key], causeWords(x)?.[0]);
}

// fixOf says what to do about it.
export function fixOf(x) {
  const key = x.fix ? "fix" : "mend";
  return byID(x.sentences?.[key]) ?? said(x[key], causeWords(x)?.[1]);
}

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

// causeWords returns the texts for the cause of x in the language of the page, or undefined if the agent's English texts
// are enough.
export const causeWords = (x) => (language() === "zh" ? causes[`cause.${x.exactCause || x.cause}`] : undefined);
