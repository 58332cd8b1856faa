package agent

import (
	"fmt"
	"log/slog"
	"os"
	"path/filepath"
	"strings"
	"testing"
	"time"

	adminv1 "github.com/fanout-io/fanout/proto/fanout/admin/v1"
	catalogv1 "github.com/fanout-io/fanout/proto/fanout/catalog/v1"

	"github.com/fanout-io/fanout/pkg/catalog"
	"github.com/fanout-io/fanout/pkg/config"
	"github.com/fanout-io/fanout/pkg/view"
)

// waitForFault waits until the tree at headquarters and the doctor of a site name a fault, or no longer do.
func waitForFault(f *issuingFabric, at *joinedSite, text string, named bool) {
	f.t.Helper()
	eventually(f.t, "the reports about "+text, func() error {
		if tree := view.TreeOf(f.hq.overview.Tree("")).Text(view.Style{}); strings.Contains(tree, text) != named {
			return fmt.Errorf("the tree is\n%s", tree)
		}
		return nil
	})
	if checks := fmt.Sprint(at.doctor.Examine(f.t.Context())); strings.Contains(checks, text) != named {
		f.t.Errorf("about %s, doctor says %s", text, checks)
	}
}

func wantRefusal(t *testing.T, err error, text string) {
	t.Helper()
	if err == nil || !strings.Contains(err.Error(), text) {
		t.Errorf("got %v; want a refusal with %q", err, text)
	}
}

// TestFaults_Stored checks that faulty guards are refused, and what happens to those that an earlier release stored.
func TestFaults_Stored(t *testing.T) { inWorld(t, testFaultsStored) }

func testFaultsStored(t *testing.T) {
	f, ctx := newIssuingFabric(t, time.Hour), t.Context()
	server := f.hq.admin
	store := func(c *catalogv1.Change) {
		eventually(t, "the change is stored", func() error { return f.hq.member.Change(ctx, "alice", c) })
	}
	apply := func(name, delivery, repositories string) error {
		_, err := server.SetPolicies(ctx, &adminv1.SetPoliciesRequest{Upsert: true,
			Policies: []*catalogv1.Policy{{Name: name, Delivery: delivery, Repositories: []string{repositories}}}})
		return err
	}
	push := func(repository string) error {
		_, err := f.hq.publisher.Propose(ctx, catalog.Ref{Repository: repository, Tag: "1"}, nil, &catalogv1.Descriptor{
			MediaType: "application/vnd.oci.image.manifest.v1+json", Digest: "sha256:" + strings.Repeat("a", 64), Size: 1,
		}, nil, "", time.Now(), "ci")
		return err
	}

	store(&catalogv1.Change{Kind: &catalogv1.Change_SetPolicies{SetPolicies: &catalogv1.SetPolicies{Policies: []*catalogv1.Policy{
		{Name: "apps", Delivery: "cascade", Repositories: []string{"app/**"}},
		{Name: "releases", Delivery: "staged", Repositories: []string{"Prod/**"}},
	}}}})
	waitForFault(f, f.hq, "capital letter 'P'", true)
	wantRefusal(t, apply("shop", "staged", "app/shop/**"), "policy apps comes first")
	wantRefusal(t, apply("releases", "staged", "/prod/**"), "begins with '/'")
	wantRefusal(t, push("prod/web"), "waits until a policy is corrected")
	if err := push("app/web"); err != nil {
		t.Errorf("a push that no faulty policy is meant for: %v", err)
	}
	must(t, apply("releases", "staged", "prod/**"))
	waitForFault(f, f.hq, "capital letter 'P'", false)
	if err := push("prod/web"); err != nil {
		t.Errorf("a push after the correction: %v", err)
	}

	table := func(groups string, admins ...string) *catalogv1.Access {
		a := &catalogv1.Access{Grants: []*catalogv1.Grant{{Groups: []string{groups}, Repositories: []string{"app/**"}}}}
		if len(admins) > 0 {
			a.Bindings = []*catalogv1.AccessBinding{{Role: "admin", Users: admins}}
		}
		return a
	}
	setAccess := func(a *catalogv1.Access) error {
		_, err := server.SetAccess(ctx, &adminv1.SetAccessRequest{Access: a})
		return err
	}
	store(&catalogv1.Change{Kind: &catalogv1.Change_SetAccess{SetAccess: &catalogv1.SetAccess{Access: table("gd/**")}}})
	waitForFault(f, f.hq, "grants but no bindings", true)
	waitForFault(f, f.hq, "does not begin with hq", true)
	wantRefusal(t, setAccess(table("gd/**", "alice")), "such as hq/gd/**")
	must(t, setAccess(table("hq/gd/**", "alice")))
	wantRefusal(t, setAccess(table("hq/gd/**")), "grants but no bindings")
	waitForFault(f, f.hq, "grants but no bindings", false)
	waitForFault(f, f.hq, "no group can match", false)

	store(&catalogv1.Change{Kind: &catalogv1.Change_SetPlan{SetPlan: &catalogv1.SetPlan{Name: "canary", File: []byte(
		"{apiVersion: fanout/v1, kind: Plan, metadata: {name: canary}, spec: {waves: [{name: a, groups: [hq, hq/GD/*]}]}}")}}})
	waitForFault(f, f.hq, "plan canary:1: spec.waves[0].groups[1]: no group can match", true)
}

// TestFaults_Configuration checks that an agent starts with a faulty file, and reports that until a reload corrects it.
func TestFaults_Configuration(t *testing.T) { inWorld(t, testFaultsConfiguration) }

func testFaultsConfiguration(t *testing.T) {
	f := newIssuingFabric(t, time.Hour)
	gd := f.join("hq/gd", "gd-a")
	gd.stop()
	text, err := os.ReadFile(gd.file)
	must(t, err)
	withRate := func(rate string) *config.Config {
		data := fmt.Appendf(nil, "%slimits: {download: %s}\n", text, rate)
		cfg, err := config.Parse(gd.file, data, os.LookupEnv)
		if err == nil {
			err = os.WriteFile(gd.file, data, 0o600)
		}
		must(t, err)
		return cfg
	}
	log, err := os.Create(filepath.Join(t.TempDir(), "log"))
	must(t, err)
	t.Cleanup(func() { _ = log.Close() })
	gd.options = append(gd.options, func(o *Options) { o.Logger = slog.New(slog.NewTextHandler(log, nil)) })
	faulty := withRate("8MBps")
	gd.start()
	waitForFault(f, gd, "8MBps", true)
	eventually(t, "the log names the fault", func() error {
		if lines, err := os.ReadFile(log.Name()); !strings.Contains(string(lines), "8MBps") {
			return fmt.Errorf("it has %q, %v", lines, err)
		}
		return nil
	})
	wantRefusal(t, Check(faulty), "8MBps")
	wantRefusal(t, gd.Reload(withRate("9MBps")), "9MBps")
	if got := gd.download.Limit(); got != 1e6 {
		t.Errorf("the limit is %v bytes per second", got)
	}
	must(t, gd.Reload(withRate("64Mbps")))
	waitForFault(f, gd, "8MBps", false)
}
