package web_test

import (
	"encoding/json"
	"maps"
	"os"
	"regexp"
	"strings"
	"testing"
	"time"

	"google.golang.org/protobuf/types/known/timestamppb"

	"github.com/fanout-io/fanout/pkg/view"
	"github.com/fanout-io/fanout/pkg/web"
	adminv1 "github.com/fanout-io/fanout/proto/fanout/admin/v1"
	catalogv1 "github.com/fanout-io/fanout/proto/fanout/catalog/v1"
	treev1 "github.com/fanout-io/fanout/proto/fanout/tree/v1"
)

// harm gives a problem to a fabric, or to its only site.
type harm func(*fabric, *adminv1.TreeMember)

func expires(kind string) harm {
	return func(_ *fabric, m *adminv1.TreeMember) {
		m.Expiries = []*treev1.Expiry{{Kind: kind, NotAfter: timestamppb.New(time.Now().Add(time.Hour))}}
	}
}

func reports(state, cause, reason string) harm {
	return func(_ *fabric, m *adminv1.TreeMember) {
		m.State, m.Reason, m.LagSeconds, m.Trouble = state, reason, 600, &treev1.Trouble{Cause: cause}
	}
}

func rolloutIn(phase string, g *catalogv1.RolloutGroup) harm {
	return func(f *fabric, _ *adminv1.TreeMember) {
		r := aRollout()
		r.Phase, r.Reason, r.Groups = phase, "the registry does not answer", []*catalogv1.RolloutGroup{g}
		f.rollouts = append(f.rollouts, r)
	}
}

type problemCase struct {
	english, chinese, inTree string
	harm                     harm
}

// withReportedCauses returns problemCases, and a case for each other cause of the manual, in which a site reports it.
// A test of fanoutctl makes sure that the manual has all causes.
func withReportedCauses(manual string) map[string]problemCase {
	cases, word := maps.Clone(problemCases), regexp.MustCompile("`([a-z]+(?:-[a-z]+)*)`")
	for line := range strings.Lines(manual) {
		cells := strings.Split(line, " | ")
		if len(cells) != 3 {
			continue
		}
		for _, m := range word.FindAllStringSubmatch(cells[1], -1) {
			if _, has := cases[m[1]]; !has {
				const reason = "the registry does not answer"
				cases[m[1]] = problemCase{reason, "镜像仓库", reason, reports("degraded", m[1], reason)}
			}
		}
	}
	return cases
}

// problemCases has each cause that the list itself finds, and samples of those that sites report. inTree is empty for what
// tree does not show.
var problemCases = map[string]problemCase{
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

	"disk-low": {"60 MiB free", "磁盘仅剩 60", "60 MiB free", func(_ *fabric, m *adminv1.TreeMember) {
		m.Disk = &treev1.Disk{Free: 60 << 20, Total: 1 << 30}
		m.RegistryDisk = m.Disk
	}},
	"registry-disk-low": {"registry's disk", "镜像仓库的磁盘", "registry's disk", func(_ *fabric, m *adminv1.TreeMember) {
		m.RegistryDisk = &treev1.Disk{Free: 300 << 20, Total: 40 << 30}
	}},
	"settings-faulty": {"faults", "配置", "Fault at", func(_ *fabric, m *adminv1.TreeMember) { m.Faults = []string{"x"} }},
	"registry-open": {"can push", "推送", "can push", func(_ *fabric, m *adminv1.TreeMember) {
		m.RegistryOpen, m.RegistryOpenSince = true, timestamppb.Now()
	}},
	"existing-images": {"publish --existing", "存量镜像", "publish --existing", func(_ *fabric, m *adminv1.TreeMember) {
		m.ExistingImages, m.ExistingSince = 3, timestamppb.Now()
	}},
	"access-open": {"access apply", "角色", "", func(f *fabric, _ *adminv1.TreeMember) { f.tree.AccessOpenSince = timestamppb.Now() }},
	"no-parent": {"not attached", "上级", "not attached", func(f *fabric, _ *adminv1.TreeMember) {
		f.tree.CutOff = &treev1.CutOff{Group: "hq"}
	}},
	"conflict": {"conflict", "冲突", "conflict", func(f *fabric, m *adminv1.TreeMember) {
		m.State, f.conflicts = "conflict", []*adminv1.ConflictInfo{{Ref: "app:1"}}
	}},
	"deletion-waits": {"deletion waits", "删除", "", func(f *fabric, _ *adminv1.TreeMember) {
		f.deletions = []*adminv1.DeletionInfo{{Ref: "app:1", State: "held"}}
	}},
}

// TestProblems_EachView: a cause makes one problem, which status, tree, the page in both languages and the manual name.
func TestProblems_EachView(t *testing.T) {
	t.Parallel()
	manual, err := os.ReadFile("../../docs/reference/causes.md")
	if err != nil {
		t.Fatal(err)
	}
	page := newScript(t)
	rows := func(parts map[string]json.RawMessage, language string) string {
		return strings.Join(page.call(`(parts, language) => {
			require("words.js").speak(language);
			const live = { get: (name) => (name === "problems" ? new Map(Object.entries(parts)) : undefined) };
			return (require("needs.js").needs(live)?.childNodes[1].childNodes || []).map((row) => row.textContent);
		}`, parts, language), "\n")
	}
	if shown := rows(map[string]json.RawMessage{}, "en"); shown != "" {
		t.Errorf("without problems, the page shows %q", shown)
	}
	for cause, c := range withReportedCauses(string(manual)) {
		f, site := newFabric(), member("hq-a", "synced")
		f.tree = &adminv1.TreeResponse{AsOf: timestamppb.Now(), Groups: []*adminv1.TreeGroup{group("hq", site)}}
		c.harm(f, site)
		tree := view.TreeOf(f.tree)
		status := view.StatusOf(tree, view.RolloutsOf(&adminv1.RolloutsResponse{Rollouts: f.rollouts}),
			view.ConflictsOf(&adminv1.ConflictsResponse{Conflicts: f.conflicts}),
			view.DeletionsOf(&adminv1.DeletionsResponse{Deletions: f.deletions}))
		if len(status.Problems) != 1 || status.Problems[0].Cause != cause || status.Well() {
			t.Errorf("%s: the problems are %+v", cause, status.Problems)
			continue
		}
		w, parts := watch(t, serve(t, web.Config{Fabric: f}), "feed=problems"), map[string]json.RawMessage{}
		for len(parts) == 0 {
			parts = w.next().Set
		}
		names := func(where, text, want string) {
			if !strings.Contains(text, want) {
				t.Errorf("%s: %s lacks %q: %.600s", cause, where, want, text)
			}
		}
		names("status", status.Text(view.Style{}), c.english)
		names("tree", view.Picture{Tree: tree, Unhealthy: true}.Text(view.Style{}), c.inTree)
		names("the English page", rows(parts, "en"), c.english)
		names("the Chinese page", rows(parts, "zh"), c.chinese)
		names("the manual", string(manual), `<a id="`+cause+`">`)
		link := "docs/reference/causes.md#" + cause
		names("status", status.Text(view.Style{}), link)
		names("the English page", rows(parts, "en"), link)
		names("the Chinese page", rows(parts, "zh"), link)
		if status.Problems[0].Fix != "" {
			names("the English page", rows(parts, "en"), status.Problems[0].Fix)
		}
		if status.Problems[0].Since != nil {
			names("the Chinese page", rows(parts, "zh"), "自 ")
		}
	}
}
