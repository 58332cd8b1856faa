package agent

import (
	"errors"
	"fmt"
	"math/rand/v2"
	"slices"
	"strings"
	"sync"
	"testing"
	"time"

	"google.golang.org/protobuf/proto"

	"github.com/fanout-io/fanout/internal/app/settings"
	"github.com/fanout-io/fanout/pkg/view"
	"github.com/fanout-io/fanout/proto/fanout/admin/v1"
)

func settingDoc(kind, name, spec string) string {
	return fmt.Sprintf("---\napiVersion: fanout/v1\nkind: %s\nmetadata: {name: %s}\nspec: %s\n", kind, name, spec)
}

// TestApply_OlderCommit: a removed protection is in the dry run, the output and the audit log, whichever member is asked.
func TestApply_OlderCommit(t *testing.T) {
	inWorld(t, func(t *testing.T) {
		sites := start(t, spec{name: "hq-a", group: "hq"}, spec{name: "hq-b", group: "hq"})
		older := settingDoc("Policy", "shop", "{repositories: [shop/**], delivery: staged}")
		for _, name := range []string{"hq-a", "hq-b"} {
			hq, warning := sites[name], name+"/** no longer needs an approval; the next push goes live"
			newer := older + settingDoc("Policy", "pay", "{repositories: ["+name+"/**], delivery: staged, approval: required}")
			hq.applyFile(newer, "--prune")
			must(t, checkContains(hq.applyFile(older, "--prune", "--dry-run"), warning))
			if log := hq.auditMessages(); strings.Contains(log, warning) {
				t.Errorf("the dry run is in the audit log:\n%s", log)
			}
			must(t, checkContains(hq.applyFile(older, "--prune"), warning))

			hq.applyFile(newer)
			resp, err := hq.admin.SetPolicies(t.Context(), &adminv1.SetPoliciesRequest{Remove: []string{"pay"}})
			must(t, errors.Join(err, checkContains(fmt.Sprint(resp.GetWarnings()), warning)))
			must(t, checkContains(hq.auditMessages(), "ApplySettings warning: "+warning, "SetPolicies warning: "+warning))
		}

		hq, many := sites["hq-a"], ""
		for i := range 50 {
			many += settingDoc("Policy", fmt.Sprint("p", i), fmt.Sprintf("{repositories: [team%d/**], delivery: staged}", i))
		}
		hq.applyFile(many)
		hq.applyFile(older, "--prune")
		if n := strings.Count(hq.auditMessages(), "no longer waits for a promotion; the next push goes live"); n != 50 {
			t.Errorf("the audit log has %d of 50 warnings", n)
		}
	})
}

// TestApply_AuditNamesWhatChanged: each kind that changes has the action of its own command, and no other kind has.
func TestApply_AuditNamesWhatChanged(t *testing.T) {
	inWorld(t, func(t *testing.T) {
		hq := start(t, spec{name: "hq-a", group: "hq"})["hq-a"]
		stays := settingDoc("Access", "access", "{bindings: [{role: admin, users: ['*']}]}") +
			settingDoc("Budget", "b", "{groups: [hq/a], link: [{rate: 1Mbps}]}") +
			settingDoc("Policy", "shop", "{repositories: [shop/**], delivery: staged}") +
			settingDoc("Plan", "p", "{waves: [{name: all, groups: ['**']}]}")
		hq.applyFile(stays + settingDoc("Group", "g", "{groups: [hq/a]}"))
		before := hq.auditMessages()
		must(t, checkContains(before, "SetBudgets b created", "SetPolicies shop created", "SetPlan p created",
			"SetGroupConfigs g created", "SetAccess access"))

		hq.applyFile(stays, "--prune-all", "--dry-run")
		hq.applyFile(stays, "--prune-all")
		if got := strings.TrimPrefix(hq.auditMessages(), before); got != "ApplySettings \nSetGroupConfigs g deleted\n" {
			t.Errorf("the new entries are:\n%s", got)
		}
	})
}

// TestApply_PartOfADirectory: one file does not pass the exception before it, and only --prune-all deletes a whole kind.
func TestApply_PartOfADirectory(t *testing.T) {
	inWorld(t, func(t *testing.T) {
		sites := start(t, spec{name: "hq-a", group: "hq"}, spec{name: "sz-a", group: "hq/sz"})
		hq, sz := sites["hq-a"], sites["sz-a"]
		general := settingDoc("Group", "all", "{groups: ['hq/*'], subscribe: {keep: 1}}")
		groups := settingDoc("Group", "sz", "{groups: [hq/sz], subscribe: {keep: 0}}") + general
		hq.applyFile(groups)
		first := hq.push("app/web:1", image(100, 1))
		sz.waitServes("app/web:1", first)
		sz.waitServes("app/web:2", hq.push("app/web:2", image(100, 1)))
		must(t, checkContains(hq.applyFile(general), "Nothing to change"))
		time.Sleep(3 * time.Minute)
		sz.waitServes("app/web:1", first)

		hq.applyFile(settingDoc("Budget", "fill", "{groups: [hq/sz], link: [{rate: 0}]}"))
		time.Sleep(10 * time.Second)
		waits := hq.push("app/web:3", image(100, 1))
		must(t, checkContains(hq.applyFile(groups, "--prune"), "Budget fill stays"))
		time.Sleep(time.Minute)
		must(t, sz.checkGone("app/web:3"))
		must(t, checkContains(hq.applyFile(groups, "--prune-all"), "Budget fill deleted", "hq/sz: budget fill no longer shuts the link"))
		sz.waitServes("app/web:3", waits)
	})
}

// drawFile returns documents of all kinds, with so few names that files often share one. Headquarters refuses some files:
// for a hidden document, for a group of another fabric, or for a limit that only the state machine knows.
func drawFile(r *rand.Rand) (file string) {
	rarely := func(rare, usual string) string {
		if r.IntN(12) == 0 {
			return rare
		}
		return usual
	}
	for _, i := range r.Perm(17)[:1+r.IntN(6)] {
		name, n := fmt.Sprint("d", i%4), 1+r.IntN(3)
		switch i / 4 {
		case 0:
			file += settingDoc("Budget", name, fmt.Sprintf("{groups: ['hq/%s'], link: [{rate: %dMbps}]}", rarely("*", name), n))
		case 1:
			file += settingDoc("Policy", name, fmt.Sprintf("{repositories: ['%s/**'], delivery: staged, maxFreeze: %dh}", rarely("*", name), n))
		case 2:
			comment := rarely(strings.Repeat("long ", 14000), "short")
			file += settingDoc("Plan", name, fmt.Sprintf("{waves: [{name: all, groups: ['**'], soak: %dh}]} # %s", n, comment))
		case 3:
			file += settingDoc("Group", name, fmt.Sprintf("{groups: ['%s/*'], subscribe: {keep: %d}}", rarely("other", "hq"), n))
		default:
			file += settingDoc("Access", "access", fmt.Sprintf("{bindings: [{role: admin, users: ['*']}], people: [{names: [u%d]}]}", n))
		}
	}
	return file
}

func drawApply(t *testing.T, r *rand.Rand) *adminv1.ApplySettingsRequest {
	return applyRequest(t, drawFile(r), []string{"--prune", "--prune-all", "", "", "", ""}[r.IntN(6)])
}

func fileOf(docs []settings.Document) (file string) {
	for _, d := range docs {
		file += "---\n" + d.Text
	}
	return file
}

// withSeeds checks a property at a headquarters of two members. Each seed starts from settings of its own.
func withSeeds(t *testing.T, seeds uint64, property func(t *testing.T, r *rand.Rand, members []*site) error) {
	inWorld(t, func(t *testing.T) {
		sites := start(t, spec{name: "hq-a", group: "hq"}, spec{name: "hq-b", group: "hq"})
		hq := sites["hq-a"]
		for seed := range seeds {
			r := rand.New(rand.NewPCG(seed, 0))
			hq.applyFile(settingDoc("Access", "access", "{bindings: [{role: admin, users: ['*']}]}"), "--prune-all")
			for range 4 {
				_, _ = hq.admin.ApplySettings(t.Context(), applyRequest(t, drawFile(r))) // some are refused
			}
			if err := property(t, r, []*site{hq, sites["hq-b"]}); err != nil {
				t.Fatalf("seed %d: %v", seed, err)
			}
		}
	})
}

func TestApply_AnyPartChangesNothing(t *testing.T) {
	withSeeds(t, 30, func(t *testing.T, r *rand.Rand, members []*site) error {
		hq := members[r.IntN(2)]
		before := hq.storedSettings()
		part := fileOf(slices.DeleteFunc(before.Documents(), func(settings.Document) bool { return r.IntN(2) == 0 }))
		if part == "" {
			return nil
		}
		out := hq.applyFile(part)
		if after := hq.storedSettings(); after.Checksum() != before.Checksum() || !proto.Equal(after.Access, before.Access) {
			return fmt.Errorf("the settings have changed:\n%s", out)
		}
		return checkContains(out, "Nothing to change")
	})
}

func TestApply_DryRunAgrees(t *testing.T) {
	outcomes := map[bool]int{}
	withSeeds(t, 60, func(t *testing.T, r *rand.Rand, members []*site) error {
		hq, req := members[r.IntN(2)], drawApply(t, r)
		before := hq.storedSettings().Checksum()
		req.DryRun, req.AllowRemovals = true, r.IntN(4) == 0
		dry, dryErr := hq.admin.ApplySettings(t.Context(), req)
		req.DryRun, req.Expect = false, before // so the real run fails if the dry run has changed something
		done, err := hq.admin.ApplySettings(t.Context(), req)
		outcomes[err == nil]++
		if fmt.Sprint(dryErr) != fmt.Sprint(err) || !proto.Equal(dry, done) {
			return fmt.Errorf("the dry run says %v, %v\nthe real run says %v, %v", dry, dryErr, done, err)
		}
		changed := func(c *adminv1.SettingChange) bool { return c.GetAction() != view.SettingUnchanged }
		announced := done.GetAllowsRemovals() || slices.ContainsFunc(done.GetChanges(), changed)
		if made := hq.storedSettings().Checksum() != before; made != announced {
			return fmt.Errorf("changed: %t, but the command says %v, %v", made, done, err)
		}
		return nil
	})
	if outcomes[true] < 5 || outcomes[false] < 5 {
		t.Errorf("%d files were accepted and %d refused; the test needs more of both", outcomes[true], outcomes[false])
	}
}

// drawSettingsCommand returns `apply`, or a command for one kind.
func drawSettingsCommand(t *testing.T, r *rand.Rand) func(*site) error {
	req, which := drawApply(t, r), r.IntN(7)
	return func(s *site) (err error) {
		switch which {
		case 0:
			_, err = s.admin.SetPolicies(t.Context(), &adminv1.SetPoliciesRequest{Policies: req.GetPolicies(), Upsert: true})
		case 1:
			_, err = s.admin.SetBudgets(t.Context(), &adminv1.SetBudgetsRequest{Budgets: req.GetBudgets(), Upsert: true})
		case 2:
			_, err = s.admin.SetPlan(t.Context(), &adminv1.SetPlanRequest{Remove: []string{"d0", "d1"}})
		default:
			_, err = s.admin.ApplySettings(t.Context(), req)
		}
		return err
	}
}

// TestApply_Serializable: three commands at the same time have the errors and the result of one of their six orders.
func TestApply_Serializable(t *testing.T) {
	withSeeds(t, 25, func(t *testing.T, r *rand.Rand, members []*site) error {
		hq := members[0]
		initial := fileOf(hq.storedSettings().Documents())
		commands := []func(*site) error{drawSettingsCommand(t, r), drawSettingsCommand(t, r), drawSettingsCommand(t, r)}
		errs := make([]error, len(commands))
		outcome := func() string { return fmt.Sprintln(errs, fileOf(hq.storedSettings().Documents())) }
		var wg sync.WaitGroup
		for i, command := range commands {
			wg.Go(func() { errs[i] = command(members[i%2]) })
		}
		wg.Wait()
		together := outcome()
		for _, order := range [][]int{{0, 1, 2}, {0, 2, 1}, {1, 0, 2}, {1, 2, 0}, {2, 0, 1}, {2, 1, 0}} {
			hq.applyFile(initial, "--prune-all")
			for _, i := range order {
				errs[i] = commands[i](hq)
			}
			if outcome() == together {
				return nil
			}
		}
		return fmt.Errorf("no order of the commands ends with %s", together)
	})
}

// TestApply_Together: teams that apply their own files at the same time all succeed, and lose nothing.
func TestApply_Together(t *testing.T) {
	inWorld(t, func(t *testing.T) {
		hq := start(t, spec{name: "hq-a", group: "hq"})["hq-a"]
		errs := make([]error, 20)
		var wg sync.WaitGroup
		for i := range errs {
			name := fmt.Sprint("team", i)
			req := applyRequest(t, settingDoc("Policy", name, "{repositories: ["+name+"/**], delivery: staged}")+
				settingDoc("Group", name, "{groups: [hq/"+name+"]}"))
			wg.Go(func() { _, errs[i] = hq.admin.ApplySettings(t.Context(), req) })
		}
		wg.Wait()
		must(t, errors.Join(errs...))
		if got := len(hq.storedSettings().Documents()); got != 2*len(errs) {
			t.Errorf("%d of %d documents are stored", got, 2*len(errs))
		}
	})
}

// TestApply_DryRunOfAViewer: the check of a merge request refuses the roles that the admin's job would refuse.
func TestApply_DryRunOfAViewer(t *testing.T) {
	inWorld(t, func(t *testing.T) {
		f := newIssuingFabric(t, time.Hour)
		ann, viewer := f.userClient("ann", f.hq), f.userClient("ci", f.hq)
		roles := func(spec string, flags ...string) *adminv1.ApplySettingsRequest {
			return applyRequest(t, settingDoc("Access", "access", spec), flags...)
		}
		for spec, refused := range map[string]bool{
			"{grants: [{groups: [hq/gd], repositories: [a/**]}]}": true,
			"{bindings: [{role: viewer, users: [ci]}]}":           true,
			"{bindings: [{role: admin, users: [anne]}]}":          true,
			"{bindings: [{role: admin, users: [ann]}]}":           false,
			"{bindings: [{role: admin, users: ['*']}]}":           false,
		} {
			eventually(t, "the roles apply", func() error {
				_, err := ann.ApplySettings(t.Context(), roles("{bindings: [{role: admin, users: [ann, bob]}, {role: viewer, users: [ci]}]}"))
				return err
			})
			_, dryErr := viewer.ApplySettings(t.Context(), roles(spec, "--dry-run"))
			_, err := ann.ApplySettings(t.Context(), roles(spec))
			if (dryErr != nil) != refused || (err != nil) != refused {
				t.Errorf("%s: the dry run says %v, and the real run %v", spec, dryErr, err)
			}
		}
	})
}
