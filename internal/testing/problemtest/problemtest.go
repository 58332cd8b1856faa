// Package problemtest has a fabric with one problem for each cause of the manual. Each view of the list of problems has a
// test that goes through these cases.
package problemtest

import (
	"maps"
	"os"
	"regexp"
	"slices"
	"strings"
	"testing"
	"time"

	"google.golang.org/protobuf/types/known/timestamppb"

	adminv1 "github.com/fanout-io/fanout/proto/fanout/admin/v1"
	catalogv1 "github.com/fanout-io/fanout/proto/fanout/catalog/v1"
	treev1 "github.com/fanout-io/fanout/proto/fanout/tree/v1"

	"github.com/fanout-io/fanout/internal/domain/problem"
	"github.com/fanout-io/fanout/pkg/view"
)

// Facts are the answers of an agent. The fabric has only the site hq-a, in the group hq.
type Facts struct {
	Tree      *adminv1.TreeResponse
	Rollouts  []*catalogv1.Rollout
	Conflicts []*adminv1.ConflictInfo
	Deletions []*adminv1.DeletionInfo
}

// Status returns the document of fanoutctl status, which has the list of problems.
func (f Facts) Status() view.Status {
	return view.StatusOf(view.TreeOf(f.Tree), view.RolloutsOf(&adminv1.RolloutsResponse{Rollouts: f.Rollouts}),
		view.ConflictsOf(&adminv1.ConflictsResponse{Conflicts: f.Conflicts}),
		view.DeletionsOf(&adminv1.DeletionsResponse{Deletions: f.Deletions}))
}

// Problems returns the list as the agent has it.
func (f Facts) Problems() []problem.Problem {
	facts := problem.Facts{Tree: f.Tree}
	for _, r := range f.Rollouts {
		facts.Rollouts = append(facts.Rollouts, problem.RolloutOf(r))
	}
	for _, c := range f.Conflicts {
		facts.Conflicts = append(facts.Conflicts, problem.Ref{Name: c.GetRef()})
	}
	for _, d := range f.Deletions {
		facts.HeldDeletions = append(facts.HeldDeletions, problem.Ref{Name: d.GetRef()})
	}
	return problem.List(facts)
}

// Case is a fabric with one problem, and words that the views must have. InTree is empty if tree does not show it.
type Case struct {
	Facts
	Cause, Link              string
	English, Chinese, InTree string
}

// Cases returns a case for each cause. root is the path to the root of the repository.
func Cases(t *testing.T, root string) (cases []Case) {
	t.Helper()
	manual, err := os.ReadFile(root + "/docs/reference/causes.md")
	if err != nil {
		t.Fatal(err)
	}
	all := withReportedCauses(string(manual))
	for _, cause := range slices.Sorted(maps.Keys(all)) {
		if !strings.Contains(string(manual), `<a id="`+cause+`">`) {
			t.Errorf("the manual has no anchor for %s", cause)
		}
		s, now := all[cause], timestamppb.Now()
		site := &adminv1.TreeMember{Site: "hq-a", State: "synced", RegistryType: "harbor", LastContact: now}
		group := &adminv1.TreeGroup{Group: "hq", Root: "hq-a", State: "synced", LastContact: now,
			Members: []*adminv1.TreeMember{site}}
		facts := Facts{Tree: &adminv1.TreeResponse{AsOf: now, Groups: []*adminv1.TreeGroup{group}}}
		s.harm(&facts, site)
		cases = append(cases, Case{Facts: facts, Cause: cause, Link: "docs/reference/causes.md#" + cause,
			English: s.english, Chinese: s.chinese, InTree: s.inTree})
	}
	return cases
}

// harm gives a problem to a fabric, or to its only site.
type harm func(*Facts, *adminv1.TreeMember)

func expires(kind string) harm {
	return func(_ *Facts, m *adminv1.TreeMember) {
		m.Expiries = []*treev1.Expiry{{Kind: kind, NotAfter: timestamppb.New(time.Now().Add(time.Hour))}}
	}
}

func reports(state, cause, reason string) harm {
	return func(_ *Facts, m *adminv1.TreeMember) {
		m.State, m.Reason, m.LagSeconds, m.Trouble = state, reason, 600, &treev1.Trouble{Cause: cause}
	}
}

// keeps also adds a group below headquarters, without which there is no advice.
func keeps(s *treev1.Safekeeping) harm {
	return func(f *Facts, m *adminv1.TreeMember) {
		m.Safekeeping = s
		f.Tree.Groups = append(f.Tree.Groups, &adminv1.TreeGroup{Group: "hq/gd", Parent: "hq", State: "synced"})
	}
}

func rolloutIn(phase string, g *catalogv1.RolloutGroup) harm {
	return func(f *Facts, _ *adminv1.TreeMember) {
		f.Rollouts = []*catalogv1.Rollout{{
			Id: "k3x9q2mzpa", Phase: phase, Reason: "the registry does not answer", Started: timestamppb.Now(),
			Items:  []*catalogv1.RolloutItem{{Repository: "shop/web", Tag: "stable"}},
			Waves:  []*catalogv1.RolloutWave{{Name: "canary"}},
			Groups: []*catalogv1.RolloutGroup{g},
		}}
	}
}

type sample struct {
	english, chinese, inTree string
	harm                     harm
}

// withReportedCauses returns the samples, and one for each other cause of the manual, in which a site reports it.
// A test of fanoutctl makes sure that the manual has all causes.
func withReportedCauses(manual string) map[string]sample {
	cases, word := maps.Clone(samples), regexp.MustCompile("`([a-z]+(?:-[a-z]+)*)`")
	for line := range strings.Lines(manual) {
		cells := strings.Split(line, " | ")
		if len(cells) != 3 {
			continue
		}
		for _, m := range word.FindAllStringSubmatch(cells[1], -1) {
			if _, has := cases[m[1]]; !has {
				const reason = "the registry does not answer"
				cases[m[1]] = sample{reason, "镜像仓库", reason, reports("degraded", m[1], reason)}
			}
		}
	}
	return cases
}

// samples has each cause that the list itself finds, and samples of those that sites report. inTree is empty for what
// tree does not show.
var samples = map[string]sample{
	"certificate-expires":          {"its certificate expires", "站点证书", "its certificate expires", expires("fabric")},
	"http-certificate-expires":     {"web page expires", "网页证书", "web page expires", expires("http")},
	"registry-certificate-expires": {"registry expires", "镜像仓库证书", "registry expires", expires("registry")},
	"account-expires":              {"robot account", "机器人账户", "robot account", expires("account")},
	"authority-expires":            {"ca rotate", "CA 的有效期", "authority expires", expires("authority")},
	"signing-key-expires":          {"trust renew", "签名密钥", "signing key expires", expires("signing-key")},

	"quota":              {"quota", "配额", "quota", reports("degraded", "quota", "the quota of project team is used up")},
	"subscription-waits": {"subscription", "订阅变更", "degraded", reports("degraded", "subscription-waits", "")},
	"unreachable":        {"unreachable", "失联", "unreachable", reports("unreachable", "", "")},
	"not-heard-of":       {"unknown", "未知", "unknown", reports("unknown", "", "")},
	"behind":             {"behind", "落后", "behind", reports("behind", "", "2 revisions behind")},

	"rollout-approval": {"rollout approve", "审批", "", rolloutIn("awaiting-approval", &catalogv1.RolloutGroup{})},
	"rollout-paused":   {"paused", "暂停", "", rolloutIn("paused", &catalogv1.RolloutGroup{})},
	"rollout-canary":   {"rollout show", "无响应", "", rolloutIn("running", &catalogv1.RolloutGroup{Awaited: true})},

	"rollback-still-runs": {"still runs shop/web:stable", "仍在运行已回滚的 shop/web:stable", "", func(f *Facts, m *adminv1.TreeMember) {
		rolloutIn("rolled-back", &catalogv1.RolloutGroup{Group: "hq", Running: &catalogv1.Running{State: "failing"}})(f, m)
		f.Rollouts[0].Undone, f.Rollouts[0].Ended = &catalogv1.Undone{}, timestamppb.Now()
	}},
	"disk-low": {"60 MiB free", "磁盘仅剩 60", "60 MiB free", func(_ *Facts, m *adminv1.TreeMember) {
		m.Disk = &treev1.Disk{Free: 60 << 20, Total: 1 << 30, LowSince: timestamppb.Now()}
		m.RegistryDisk = m.Disk
	}},
	"registry-disk-low": {"registry's disk", "镜像仓库的磁盘", "registry's disk", func(_ *Facts, m *adminv1.TreeMember) {
		m.RegistryDisk = &treev1.Disk{Free: 300 << 20, Total: 40 << 30}
	}},
	"settings-faulty": {"faults", "配置", "Fault at", func(_ *Facts, m *adminv1.TreeMember) { m.Faults = []string{"x"} }},
	"registry-open": {"can push", "推送", "can push", func(_ *Facts, m *adminv1.TreeMember) {
		m.RegistryOpen, m.RegistryOpenSince = true, timestamppb.Now()
	}},
	"existing-images": {"publish --existing", "存量镜像", "publish --existing", func(_ *Facts, m *adminv1.TreeMember) {
		m.ExistingImages, m.ExistingSince = 3, timestamppb.Now()
	}},
	"access-open":     {"apply -f FILE", "角色", "", func(f *Facts, _ *adminv1.TreeMember) { f.Tree.AccessOpenSince = timestamppb.Now() }},
	"backup-missing":  {"made a backup", "备份", "", keeps(&treev1.Safekeeping{})},
	"root-key-online": {"root.key", "妥善保管", "", keeps(&treev1.Safekeeping{LastBackup: timestamppb.Now(), HasRootKey: true})},
	"private-open": {"payroll", "私有项目", "payroll; make payroll private in each Harbor", func(f *Facts, _ *adminv1.TreeMember) {
		f.Tree.Groups[0].OpenProjects = []string{"payroll"}
	}},
	"robot-differs": {"lacks a robot", "机器人账户", "--pull-account", func(_ *Facts, m *adminv1.TreeMember) {
		m.Robots = []*treev1.RobotDifference{{Account: "robot$ci", State: "missing"}}
	}},
	"robot-not-verified": {"not verified", "未经核对", "--pull-account", func(_ *Facts, m *adminv1.TreeMember) {
		m.Robots = []*treev1.RobotDifference{{Account: "robot$ci", State: "secret-not-verified"}}
	}},
	"login-ignored": {"has no effect", "未生效", "its first list", func(f *Facts, _ *adminv1.TreeMember) {
		f.Tree.Groups[0].IgnoredLogins = []string{"shop"}
	}},
	"too-many-public-projects": {"too many public", "公开项目过多", "make unused projects private", func(f *Facts, _ *adminv1.TreeMember) {
		f.Tree.Groups[0].UnlistedProjects = []string{"shop"}
	}},
	"pulls-miss": {"keep failing to pull", "反复拉取", "onDemand", func(f *Facts, _ *adminv1.TreeMember) {
		f.Tree.Groups[0].MissedImages = []string{"shop/web:1"}
	}},
	"visibility-differs": {"private at hq-a", "在 hq-a 是私有的", "make shop private at hq-b", func(f *Facts, _ *adminv1.TreeMember) {
		f.Tree.Groups[0].MixedProjects = []*adminv1.MixedProject{
			{Project: "shop", PrivateAt: []string{"hq-a"}, PublicAt: []string{"hq-b"}},
		}
	}},
	"members-differ": {"in notify", "不一致", "", func(f *Facts, m *adminv1.TreeMember) {
		m.Safekeeping = &treev1.Safekeeping{Checksums: map[string]string{"notify": "1"}}
		other := &treev1.Safekeeping{Checksums: map[string]string{"notify": "2"}}
		f.Tree.Groups[0].Members = append(f.Tree.Groups[0].Members, &adminv1.TreeMember{Site: "dr", State: "witness", Safekeeping: other})
	}},
	"masters-differ": {"exists at hq-a", "存在于 hq-a", "make them equal", func(f *Facts, _ *adminv1.TreeMember) {
		f.Tree.Groups[0].MixedSettings = []*adminv1.MixedSetting{
			{Kind: "robot", Name: "builder", PresentAt: []string{"hq-a"}, MissingAt: []string{"hq-b"}},
		}
	}},
	"tags-lost": {"lost 14 of", "丢失了 14 个标签", "deletions restore --all", func(f *Facts, _ *adminv1.TreeMember) {
		f.Tree.Groups[0].LostTags = []*adminv1.LostTags{{Site: "hq-a", Count: 14, KeptAt: []string{"hq-b"}, Since: timestamppb.Now()}}
	}},
	"no-parent": {"not attached", "上级", "not attached", func(f *Facts, _ *adminv1.TreeMember) {
		f.Tree.CutOff = &treev1.CutOff{Group: "hq"}
	}},
	"conflict": {"conflict", "冲突", "conflict", func(f *Facts, m *adminv1.TreeMember) {
		m.State, f.Conflicts = "conflict", []*adminv1.ConflictInfo{{Ref: "app:1"}}
	}},
	"deletion-waits": {"deletion waits", "删除", "", func(f *Facts, m *adminv1.TreeMember) {
		m.State, m.Trouble = "degraded", &treev1.Trouble{Cause: "deletion-waits"}
		f.Deletions = []*adminv1.DeletionInfo{{Ref: "app:1", State: "held"}}
	}},
}
