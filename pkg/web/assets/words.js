// All texts of the page, in English and Chinese. sentences.js translates what agents say. A test checks that both
// languages have every key that is used.

export const words = {
  en: {
    "login": "Log in", "login.why": "Log in to see this page.", "logout": "Log out", "logout.label": "Log out {0}",
    "login.teams": "The login server left out your groups, so their roles do not apply. Microsoft Entra does that above 200 groups. An administrator can let it report only the groups that are assigned to the application, or give you the roles by name.",
    "act.approve": "Approve", "act.reject": "Reject", "act.pause": "Pause", "act.resume": "Resume", "act.rollback": "Roll back", "act.cancel": "Cancel", "act.title": "Change this rollout",
    "ask.approve": "Approve the gate that rollout {0} waits for? The rollout then continues.", "ask.reject": "Reject the gate that rollout {0} waits for? The gate fails, and the plan decides what happens then.",
    "ask.pause": "Pause rollout {0}? Groups that have started are completed, and no other group starts.", "ask.resume": "Resume rollout {0}? Failures that caused the pause are accepted.",
    "ask.rollback": "Roll back rollout {0}? All groups return to their previous images.", "ask.taken": "Groups that have rollout {0} keep its {1}.",
    "act.busy": "Sending…", "act.done": "{0}: done. The rollout is now: {1}.", "act.unchanged": "{0}: nothing was changed: {1}", "act.failed": "{0}: refused: {1}",
    "title": "fanout", "skip": "Skip to content", "nav": "Pages", "nav.tree": "Tree", "nav.images": "Images", "nav.rollouts": "Rollouts", "nav.conflicts": "Conflicts", "nav.events": "Events",
    "language": "中文", "language.label": "Switch the language to Chinese", "theme": "Theme", "theme.auto": "Theme: system", "theme.light": "Theme: light", "theme.dark": "Theme: dark",
    "served": "connected to {0}", "live": "live", "live.label": "Live: changes appear immediately", "stale": "no contact for {0}", "connecting": "connecting…",
    "outdated": "This page may be out of date: {0}", "outdated.age": "The agent doesn't respond. The data on this page is {0} old. The page reconnects automatically.",
    "unpublished.total": "{0|push at headquarters is|pushes at headquarters are} not published:", "unpublished.at": "{0} has had {1} since {2}, but it is not published.", "unpublished.deleted": "The tag was deleted at {0} at {1}, but the deletion is not published.", "unpublished.more": "and {0} more",
    "unpublished.unread": "{0} has not been able to read it since {1}; newer pushes are not known.",
    "unpublished.referrers": "{0} has new referrers, such as a signature, that have not been published since {1}.",
    "unread": "The registry of {0} has been unreadable since {1}; newer pushes to it are not known.", "unread.silent": "{0} has not responded since {1}; newer pushes to its registry are not known.",
    "unread.polled": "The registry of {0} was last read at {1}, and no notification has arrived since; newer pushes to it are not known.",
    "noroot": "This page shows only what this agent knows itself: {0}.", "cutoff": "{0} has not been attached to a parent since {1}. Newer revisions from headquarters are missing here.",
    "cut": "This agent knows only {0} and the groups below it.",
   
    "state.synced": "synced", "state.syncing": "syncing", "state.behind": "behind", "state.degraded": "degraded", "state.conflict": "conflict", "state.unreachable": "unreachable",
    "state.witness": "witness", "state.unknown": "unknown", "state.delivered": "delivered", "state.delivering": "delivering", "state.waiting": "waiting", "state.failed": "failed",
    "state.held": "held", "state.expired": "expired", "state.drifted": "drifted", "state.unpublished": "not published", "state.accepted": "accepted", "state.unsubscribed": "unsubscribed", "state.pending": "pending", "state.staging": "staging",
    "state.staged": "staged", "state.running": "running", "state.soaking": "soaking", "state.checking": "checking", "state.awaiting-approval": "awaiting approval", "state.awaiting-window": "awaiting window",
    "state.paused": "paused", "state.succeeded": "succeeded", "state.aborted": "aborted", "state.rolling-back": "rolling back", "state.rolled-back": "rolled back", "state.skipped": "skipped",
    "state.offline": "offline", "state.passed": "passed",
    "tree.title": "Tree", "tree.sites": "{0|site|sites} in {1|group|groups}", "tree.search": "Find a group or site", "tree.search.none": "No match.", "tree.search.found": "{0} found",
    "tree.fold": "Collapse healthy", "tree.unfold": "Expand all", "tree.in": "Zoom in", "tree.out": "Zoom out", "tree.fit": "Fit", "tree.zoom": "Zoom", "tree.diagram": "Tree of groups",
    "tree.keys": "Arrow keys move between groups, Enter opens a group, Space collapses it, / searches, + and − zoom.",
    "tree.worst": "Waiting for a person", "needs.since": "since {0}", "needs.conflicts": "{0|conflicting push|conflicting pushes}: choose which one stays", "needs.deletions": "{0|deletion|deletions}: allow them everywhere, or restore the tags", "needs.certificate": "certificates that don't renew themselves; the first ends {0}", "needs.faults": "settings that can't do what their author meant: correct them", "needs.open": "everybody can push to these registries: set registry.auth in their configuration", "needs.everybody": "users", "needs.access": "everybody with a user certificate may do everything: give people roles at headquarters", "needs.existing": "images from before fanout are not published: publish them if other sites need them", "tree.filter": "Show only {0}: {1|site|sites}", "tree.empty": "No groups are known yet.",
    "tree.below": "{0|group|groups} below", "tree.node": "{0}, {1}, {2|site|sites}", "tree.nodebelow": "worst state below: {0}", "tree.above": "not visible from here",
    "root": "root", "carrier": "carrier", "left": "{0} left", "rate": "{0}/s", "eta": "about {0}", "lag": "{0} behind", "lag.label": "Lag", "lag.none": "none", "lag.value": "{0|revision|revisions}, {1}", "lag.revisions": "{0|revision|revisions}", "frozen": "frozen", "shadow": "shadow mode", "shadow.some": "shadow mode: {0}",
    "group.title": "Group {0}", "group": "Group", "group.parent": "Attached to", "group.parent.was": "Last attached to", "group.root": "Root", "group.term": "term {0}", "group.carrier": "Carrier", "group.revision": "Revision", "group.labels": "Labels",
    "group.contact": "Last contact", "group.freeze": "Freeze", "group.freeze.value": "until {0}, by {1}: {2}", "group.members": "Members", "group.children": "Groups below", "group.none": "This agent doesn't know a group with this name.", "group.hq": "none (headquarters)",
    "group.answers": "The root {0} responds. A group has the worst state of its members.", "group.memberaway": "a member is unreachable",
    "site": "Site", "site.title": "Site {0}", "site.state": "State", "site.registry": "Registry", "site.version": "Agent", "site.bytes": "Bytes left", "site.rate": "Rate", "site.eta": "Time left", "site.refs": "Pending refs", "site.existing": "Unpublished images from before fanout", "site.platforms": "Platforms", "site.mode": "Mode", "site.mode.shadow": "shadow mode: fanout changes nothing in this registry", "site.mode.except": "shadow mode: fanout changes only what it took over from the rules {0}", "site.open": "Warning", "site.open.value": "everybody can push to this registry; set registry.auth in its configuration", "site.existing.value": "{0|image|images}",
    "site.contact": "Last contact", "site.revision": "Revision", "site.roles": "Role", "site.member": "member", "site.none": "This agent doesn't know a site with this name.", "site.pending": "Pending refs", "site.pending.none": "The site is up to date.", "site.pending.unheard": "The site is not reporting. In its last report, it was up to date with the revision above.",
    "accepted.missing": "{0|tag|tags} missing", "accepted.changed": "{0|tag|tags} changed",
    "site.pending.more": "{0} more are not listed.", "site.pending.unknown": "The pending refs are not known: {0}", "site.noregistry": "none; a witness only stores the catalog and votes",
    "site.disk": "Disk", "site.registrydisk": "Registry disk", "site.disk.value": "{0} of {1} free", "site.certificate": "Certificate", "site.certificate.value": "expires {0}", "ref.fix": "What to do: {0}", "away.fix": "start the agent of {0}, or fix the network to it", "away.fix.link": "start the agent of {0}, or fix the network from {0} to {1}",
    "ref": "Ref", "ref.title": "Where is {0}", "ref.digest": "Digest", "ref.revision": "revision {0}", "ref.delivered": "{0} of {1|site|sites}", "ref.path": "Route", "ref.path.diagram": "Route of {0} from headquarters to each site", "ref.matrix": "All sites", "ref.list": "Not delivered", "ref.all": "Sites, worst state first",
    "ref.deleted": "Deleted; sites remove the tag.", "ref.shows": "Digest at site", "ref.since": "Since", "ref.next": "Next attempt", "ref.attempts": "{0|attempt|attempts}", "ref.why": "Reason", "ref.left": "Bytes left", "ref.none": "{0} is not in the catalog.",
    "ref.cell": "{0}: {1}", "ref.allthere": "All sites have this image.", "ref.noplatform": "Delivered without any platform that the site subscribes to", "ref.nothing": "none", "ref.more": "Show all {0}", "ref.progress": "{0} % has arrived", "ref.timeleft": "about {0} left", "ref.still": "{0|site|sites} without a transfer now",
    "why.title": "{0} at {1}", "why.link.label": "details", "why.way": "Route from the top", "why.behind": "revision {0} of {1}", "why.root": "root {0}", "why.carrier": "carrier {0}", "why.detached": "not attached to a parent since {0}", "why.parent": "attached to {0}",
    "why.reported": "last report {0}", "why.link": "link: {0}", "why.away": "no response: {0}", "why.receipt": "delivered {0}: {1} from {2}", "why.here": "content that was already there", "why.original": "In English", "why.blob": "{0} of {1} from {2}", "why.nothing": "no data received", "why.asked": "just requested",
    "images.title": "Images", "images.search": "Find a repository, tag or digest", "images.all": "Include signatures and deleted tags", "images.published": "Published", "images.by": "By", "images.size": "Size", "images.revision": "Revision", "images.none": "No published image matches.", "images.empty": "No images are published yet.",
    "images.more": "Only the first {0} images are shown. Use the search to find others.", "images.referrers": "{0|referrer|referrers}", "images.deleted": "deleted", "images.at": "at {0}", "images.sites": "Sites", "images.of": "{0} of {1}",
    "rollouts.title": "Rollouts", "rollouts.none": "No rollouts. To start one, run: fanoutctl promote REF…", "rollouts.wave": "wave {0} of {1}", "rollouts.over": "all {0} waves", "rollouts.started": "Started", "rollouts.ended": "Ended", "rollouts.by": "by {0}", "rollouts.plan": "plan {0}", "rollout.plan": "Plan", "rollout.release": "Release", "rollouts.hq": "Rollouts are known at headquarters only.",
    "rollout.title": "Rollout {0}", "rollout.moves": "Updates", "rollout.from": "from {0}", "rollout.waves": "Waves", "rollout.soak.left": "{0} left of {1}", "rollout.soak.then": "then soak time {0}", "rollout.soak.done": "soak time {0} complete",
    "rollout.groups": "{0} of {1|group|groups}", "rollout.nowave": "in no wave", "rollout.gate.before": "before the wave", "rollout.gate.after": "after the wave", "rollout.gate.approval": "approval", "rollout.gate.check": "check", "rollout.gate.baseline": "baseline", "rollout.gate.success": "success if", "rollout.gate.failure": "failure if", "rollout.window.open": "the window is open", "rollout.window.next": "the window opens {0}", "rollout.window.never": "the window never opens",
    "rollout.limits": "{0} at a time · {1|failure|failures} allowed, then {2} · offline: {3}", "rollout.skipped": "skipped: {0}", "rollout.deadline": "deadline {0}", "then.pause": "pause", "then.abort": "abort", "then.rollback": "rollback", "offline.wait": "wait", "offline.skip": "skip", "offline.fail": "fail", "rollout.history": "History", "rollout.receipt": "Sites", "rollout.none": "Rollout {0} does not exist.", "rollout.settled": "can't be rolled back any more", "rollout.superseded": "superseded by {0}",
    "rollout.needs": "Waiting for an operator: {0}", "rollout.opened": "opened {0}", "rollout.now": "now",
    "conflicts.title": "Conflicts", "conflicts.none": "No conflicts, and no deletions that need a decision.", "conflicts.lost": "lost", "conflicts.won": "won", "conflicts.pushed": "pushed {0}", "conflicts.settle": "To resolve the conflict, run", "conflicts.hq": "Conflicts are known at headquarters only.", "conflicts.list": "Conflicting pushes",
    "deletions.list": "Deletions", "deletions.gone": "deleted at", "deletions.seen": "seen", "deletions.state.held": "needs a decision", "deletions.state.noted": "will be applied to all sites shortly", "deletions.state.restoring": "being restored", "deletions.state.expiring": "is not applied to other sites", "deletions.allow": "To delete the tag at every site, or to restore it, run",
    "events.title": "Events", "events.none": "No events yet.", "events.of": "Events at {0}, newest first. Each agent keeps its own events.", "events.search": "Search events", "events.warnings": "Warnings only", "events.count": "{0|time|times} since {1}", "events.nomatch": "No event matches.",
    "time": "Time", "reason": "Reason", "message": "Message", "never": "never", "just-now": "just now", "ago": "{0} ago", "loading": "Loading…", "span.s": "{0} s", "span.m": "{0} min", "span.h": "{0} h", "span.d": "{0} d", "span.ms": "{0} min {1} s", "span.hm": "{0} h {1} min", "span.dh": "{0} d {1} h", "notfound": "Page not found.", "back": "Back to the tree", "none": "none",
  },
  zh: {
    "login": "登录", "login.why": "请登录后查看此页面。", "logout": "退出", "logout.label": "退出 {0}",
    "login.teams": "登录服务器未提供您所属的用户组，因此这些用户组的角色不生效。用户组超过 200 个时，Microsoft Entra 会这样处理。管理员可以让它只提供分配给此应用的用户组，或按用户名为您授予角色。",
    "act.approve": "批准", "act.reject": "拒绝", "act.pause": "暂停", "act.resume": "继续", "act.rollback": "回滚", "act.cancel": "取消", "act.title": "变更此分批发布",
    "ask.approve": "批准分批发布 {0} 正在等待的关卡？批准后分批发布继续。", "ask.reject": "拒绝分批发布 {0} 正在等待的关卡？该关卡将失败，后续由计划决定。",
    "ask.pause": "暂停分批发布 {0}？已开始的组会完成，其他组不再开始。", "ask.resume": "继续分批发布 {0}？导致暂停的失败将被接受。",
    "ask.rollback": "回滚分批发布 {0}？所有组都恢复到之前的镜像。", "ask.taken": "已有分批发布 {0} 的组保留其 {1}。",
    "act.busy": "正在发送…", "act.done": "{0}：已完成。分批发布现在的状态：{1}。", "act.unchanged": "{0}：没有改变：{1}", "act.failed": "{0}：被拒绝：{1}",
    "title": "fanout", "skip": "跳到正文", "nav": "页面", "nav.tree": "树", "nav.images": "镜像", "nav.rollouts": "分批发布", "nav.conflicts": "冲突", "nav.events": "事件",
    "language": "English", "language.label": "切换为英文", "theme": "主题", "theme.auto": "主题：跟随系统", "theme.light": "主题：浅色", "theme.dark": "主题：深色",
    "served": "由 {0} 提供", "live": "实时", "live.label": "实时：变化即刻显示", "stale": "已失去联系 {0}", "connecting": "连接中…",
    "outdated": "页面内容可能已过时：{0}", "outdated.age": "代理没有应答。所示内容为 {0} 前；页面会自动重试。",
    "unpublished.total": "总部有 {0} 个推送尚未发布：", "unpublished.at": "{0} 自 {2} 起显示 {1}，但尚未发布。", "unpublished.deleted": "它于 {1} 已在 {0} 被删除，但该删除尚未发布。", "unpublished.more": "另有 {0} 个",
    "unpublished.unread": "{0} 自 {1} 起无法读取它：其后的新推送尚不知道。",
    "unpublished.referrers": "{0} 有它的新引用者（例如签名），自 {1} 起尚未发布。",
    "unread": "{0} 的仓库自 {1} 起无法读取：其后的新推送这里尚不知道。", "unread.silent": "{0} 自 {1} 起没有应答：其仓库的新推送这里尚不知道。",
    "unread.polled": "{0} 的仓库上次读取是在 {1}，此后没有收到通知：其后的新推送尚不知道。",
    "noroot": "仅显示本代理自身所知：{0}。", "cutoff": "{0} 自 {1} 起未连接到任何上级。此后总部发布的内容这里尚不知道。",
    "cut": "本代理负责 {0} 及其下级。从这里看不到上级。",
   
    "state.synced": "已同步", "state.syncing": "同步中", "state.behind": "落后", "state.degraded": "异常", "state.conflict": "冲突", "state.unreachable": "失联",
    "state.witness": "见证者", "state.unknown": "未知", "state.delivered": "已送达", "state.delivering": "传送中", "state.waiting": "等待", "state.failed": "失败",
    "state.held": "暂缓", "state.expired": "已过期", "state.drifted": "有偏离", "state.unpublished": "未发布", "state.accepted": "已接受的差异", "state.unsubscribed": "未订阅", "state.pending": "未开始", "state.staging": "预置中",
    "state.staged": "已预置", "state.running": "进行中", "state.soaking": "观察中", "state.checking": "检查中", "state.awaiting-approval": "等待批准", "state.awaiting-window": "等待窗口",
    "state.paused": "已暂停", "state.succeeded": "成功", "state.aborted": "已中止", "state.rolling-back": "回退中", "state.rolled-back": "已回退", "state.skipped": "已跳过",
    "state.offline": "离线", "state.passed": "通过",
    "tree.title": "树", "tree.sites": "{1} 个组，{0} 个站点", "tree.search": "查找组或站点", "tree.search.none": "没有匹配项。", "tree.search.found": "找到 {0} 个",
    "tree.fold": "折叠正常的", "tree.unfold": "全部展开", "tree.in": "放大", "tree.out": "缩小", "tree.fit": "适合窗口", "tree.zoom": "缩放", "tree.diagram": "分发网络中的组，上级在前",
    "tree.keys": "方向键在树中移动，回车打开组，空格折叠，/ 查找，+ 和 − 缩放。",
    "tree.worst": "等待人工处理", "needs.since": "自 {0} 起", "needs.conflicts": "{0} 个冲突的推送：请选择保留哪一个", "needs.deletions": "{0} 个删除：请允许在各处删除，或恢复标签", "needs.certificate": "证书不会自动更新；最早于 {0} 到期", "needs.faults": "有些设置无法实现作者的本意：请改正", "needs.open": "任何人都可以向这些镜像仓库推送：请在其配置中设置 registry.auth", "needs.everybody": "用户", "needs.access": "任何持有用户证书的人都可以执行所有操作：请在总部为人员分配角色", "needs.existing": "早于 fanout 的镜像尚未发布：如其他站点需要，请发布它们", "tree.filter": "只看{0}：{1} 个站点", "tree.empty": "目前还不了解分发网络的情况。",
    "tree.below": "下级 {0} 个组", "tree.node": "{0}，{1}，{2} 个站点", "tree.nodebelow": "下级最差：{0}", "tree.above": "从这里看不到",
    "root": "根", "carrier": "承运", "left": "剩余 {0}", "rate": "{0}/秒", "eta": "约 {0}", "lag": "落后 {0}", "lag.label": "滞后", "lag.none": "无", "lag.value": "{0} 个修订，{1}", "lag.revisions": "{0} 个修订", "frozen": "已冻结", "shadow": "影子模式", "shadow.some": "影子模式：{0}",
    "group.title": "组 {0}", "group": "组", "group.parent": "上级", "group.parent.was": "此前的上级", "group.root": "根", "group.term": "任期 {0}", "group.carrier": "承运者", "group.revision": "修订", "group.labels": "标签",
    "group.contact": "最近联系", "group.freeze": "冻结", "group.freeze.value": "至 {0}，由 {1}：{2}", "group.members": "成员", "group.children": "下级组", "group.none": "这里不知道这个组。", "group.hq": "无：这是总部",
    "group.answers": "其根 {0} 有应答；组显示其成员中最差的状态。", "group.memberaway": "有成员失联",
    "site": "站点", "site.title": "站点 {0}", "site.state": "状态", "site.registry": "镜像仓库", "site.version": "代理", "site.bytes": "待取", "site.rate": "当前速率", "site.eta": "预计剩余时间", "site.refs": "待办引用", "site.existing": "早于 fanout，未发布", "site.platforms": "平台", "site.mode": "模式", "site.mode.shadow": "影子模式：fanout 不改动该镜像仓库", "site.mode.except": "影子模式：fanout 只改动从规则 {0} 接管的仓库", "site.open": "警告", "site.open.value": "任何人都可以向该镜像仓库推送；请在其配置中设置 registry.auth", "site.existing.value": "{0} 个镜像",
    "site.contact": "最近联系", "site.revision": "修订", "site.roles": "角色", "site.member": "成员", "site.none": "这里不知道这个站点。", "site.pending": "待处理的引用", "site.pending.none": "范围内的内容都在这里。", "site.pending.unheard": "目前没有它的消息。最近一次联系时，上述修订以内的内容都在那里。",
    "accepted.missing": "缺少 {0} 个标签", "accepted.changed": "{0} 个标签已更改",
    "site.pending.more": "另有 {0} 个未列出。", "site.pending.unknown": "不知道那里的待办：{0}", "site.noregistry": "无：见证者只保存目录并投票",
    "site.disk": "磁盘", "site.registrydisk": "仓库磁盘", "site.disk.value": "剩余 {0}，共 {1}", "site.certificate": "证书", "site.certificate.value": "{0} 到期", "ref.fix": "处理办法：{0}", "away.fix": "启动 {0} 的代理，或修复到它的网络", "away.fix.link": "启动 {0} 的代理，或修复从 {0} 到 {1} 的网络",
    "ref": "引用", "ref.title": "{0} 在哪里", "ref.digest": "摘要", "ref.revision": "修订 {0}", "ref.delivered": "{1} 个站点中的 {0} 个", "ref.path": "路径", "ref.path.diagram": "{0} 从总部到各站点的路径", "ref.matrix": "所有站点", "ref.list": "尚未到达", "ref.all": "站点，最差在前",
    "ref.deleted": "它已被删除：各站点会移除该标签。", "ref.shows": "现为", "ref.since": "始于", "ref.next": "下次尝试", "ref.attempts": "已尝试 {0} 次", "ref.why": "原因", "ref.left": "剩余", "ref.none": "{0} 不在目录中。",
    "ref.cell": "{0}：{1}", "ref.allthere": "所有站点都已有此镜像。", "ref.noplatform": "已送达，但其中没有站点所订阅的平台", "ref.nothing": "无", "ref.more": "显示全部 {0} 个", "ref.progress": "已到达 {0}%", "ref.timeleft": "约剩 {0}", "ref.still": "{0} 个站点目前没有传输",
    "why.title": "原因：{0} 在 {1}", "why.link.label": "完整路径", "why.way": "自上而下的路径", "why.behind": "修订 {0}，应为 {1}", "why.root": "根 {0}", "why.carrier": "承运者 {0}", "why.detached": "自 {0} 起没有上级", "why.parent": "上级 {0}",
    "why.reported": "为{0}所报", "why.link": "链路：{0}", "why.away": "没有应答：{0}", "why.receipt": "{0} 送达：{1}，来自 {2}", "why.here": "本地已有", "why.original": "英文原文", "why.blob": "{1} 中的 {0}，来自 {2}", "why.nothing": "没有数据到来", "why.asked": "刚刚请求",
    "images.title": "镜像", "images.search": "查找仓库、标签或摘要", "images.all": "包括签名和已删除的", "images.published": "发布时间", "images.by": "发布者", "images.size": "大小", "images.revision": "修订", "images.none": "没有匹配的已发布镜像。", "images.empty": "尚未发布任何镜像。",
    "images.more": "只显示前 {0} 个。请用查找缩小范围。", "images.referrers": "{0} 个附属物", "images.deleted": "已删除", "images.at": "于 {0}", "images.sites": "站点", "images.of": "{0} / {1}",
    "rollouts.title": "分批发布", "rollouts.none": "没有保留的分批发布记录。用以下命令开始：fanoutctl promote REF…", "rollouts.wave": "第 {0} 波，共 {1} 波", "rollouts.over": "全部 {0} 波", "rollouts.started": "开始", "rollouts.ended": "结束", "rollouts.by": "由 {0}", "rollouts.plan": "计划 {0}", "rollout.plan": "计划", "rollout.release": "发布版本", "rollouts.hq": "只有总部知道分批发布的情况。",
    "rollout.title": "分批发布 {0}", "rollout.moves": "变更", "rollout.from": "来自 {0}", "rollout.waves": "波次", "rollout.soak.left": "剩余 {0}，共 {1}", "rollout.soak.then": "之后观察 {0}", "rollout.soak.done": "已观察 {0}",
    "rollout.groups": "{1} 个组中的 {0} 个", "rollout.nowave": "不在任何波次中", "rollout.gate.before": "之前", "rollout.gate.after": "之后", "rollout.gate.approval": "批准", "rollout.gate.check": "检查", "rollout.gate.baseline": "基线", "rollout.gate.success": "成功条件", "rollout.gate.failure": "失败条件", "rollout.window.open": "窗口已打开", "rollout.window.next": "窗口于 {0} 打开", "rollout.window.never": "窗口永不打开",
    "rollout.limits": "同时 {0} 个 · 允许失败 {1} 个 · 之后 {2} · 离线：{3}", "rollout.skipped": "已跳过：{0}", "rollout.deadline": "期限 {0}", "then.pause": "暂停", "then.abort": "中止", "then.rollback": "回退", "offline.wait": "等待", "offline.skip": "跳过", "offline.fail": "视为失败", "rollout.history": "经过", "rollout.receipt": "站点", "rollout.none": "没有保留分批发布 {0} 的记录。", "rollout.settled": "已定案：不能再回退", "rollout.superseded": "被 {0} 取代",
    "rollout.needs": "等待人工：{0}", "rollout.opened": "开始于 {0}", "rollout.now": "现在",
    "conflicts.title": "冲突", "conflicts.none": "没有冲突，也没有等待裁定的删除。", "conflicts.lost": "落败", "conflicts.won": "胜出", "conflicts.pushed": "推送于 {0}", "conflicts.settle": "裁定命令", "conflicts.hq": "只有总部知道冲突的情况。", "conflicts.list": "落败的推送",
    "deletions.list": "删除", "deletions.gone": "消失于", "deletions.seen": "发现于", "deletions.state.held": "等待人工裁定", "deletions.state.noted": "即将应用到所有站点", "deletions.state.restoring": "正在恢复", "deletions.state.expiring": "不会应用到其他站点", "deletions.allow": "全部删除或恢复的命令",
    "events.title": "事件", "events.none": "尚无事件。", "events.of": "{0} 的事件，最新在前。每个代理保留自己的事件。", "events.search": "在事件中查找", "events.warnings": "只看警告", "events.count": "自 {1} 起 {0} 次", "events.nomatch": "没有匹配的事件。",
    "time": "时间", "reason": "类别", "message": "内容", "never": "从未", "just-now": "刚刚", "ago": "{0}前", "loading": "查询中…", "span.s": "{0} 秒", "span.m": "{0} 分", "span.h": "{0} 小时", "span.d": "{0} 天", "span.ms": "{0} 分 {1} 秒", "span.hm": "{0} 小时 {1} 分", "span.dh": "{0} 天 {1} 小时", "notfound": "页面不存在。", "back": "回到树", "none": "无",
  },
};

let now = "en";

export const language = () => now;
export function speak(lang) { now = words[lang] ? lang : "en"; }

// t returns the text for a key and inserts the arguments. {0|site|sites} is a number with its noun. A missing
// key is returned as it is.
export function t(key, ...args) {
  const word = words[now][key] ?? words.en[key] ?? key;
  return args.length === 0 ? word : word.replace(/\{(\d)(?:\|(.*?)\|(.*?))?\}/g, (_, i, one, many) => {
    const arg = String(args[i] ?? "");
    return one === undefined ? arg : arg + " " + (arg === "1" ? one : many);
  });
}

// stateName returns the name of a state, or the state itself if it is unknown.
export const stateName = (state) => words[now]["state." + state] ?? state;
