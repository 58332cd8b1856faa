// This file has helpers that apply settings and pull accounts.

package agent

import (
	"errors"
	"fmt"
	"io"
	"net/http"
	"slices"
	"strings"
	"testing"
	"time"

	"golang.org/x/crypto/bcrypt"

	"github.com/fanout-io/fanout/internal/app/settings"
	"github.com/fanout-io/fanout/internal/domain/pull"
	"github.com/fanout-io/fanout/pkg/plan"
	"github.com/fanout-io/fanout/pkg/registry"
	"github.com/fanout-io/fanout/pkg/view"
	"github.com/fanout-io/fanout/proto/fanout/admin/v1"
	"github.com/fanout-io/fanout/proto/fanout/catalog/v1"
)

// applyRequest returns the request of `fanoutctl apply` for a file and some flags.
func applyRequest(t testing.TB, file string, flags ...string) *adminv1.ApplySettingsRequest {
	t.Helper()
	var r settings.Reader
	must(t, r.Add("f.yaml", []byte(file)))
	req := r.Request()
	req.DryRun = slices.Contains(flags, "--dry-run")
	req.Prune, req.PruneAll = slices.Contains(flags, "--prune"), slices.Contains(flags, "--prune-all")
	return req
}

// applyFile returns what `fanoutctl apply` prints.
func (s *site) applyFile(file string, flags ...string) string {
	s.t.Helper()
	req := applyRequest(s.t, file, flags...)
	resp, err := s.admin.ApplySettings(s.t.Context(), req)
	must(s.t, err)
	return strings.Join(append(resp.GetWarnings(), view.AppliedOf(resp, req.GetDryRun()).Text(view.Style{})), "\n")
}

// storedSettings returns the settings of headquarters, as `fanoutctl get` reads them.
func (s *site) storedSettings() settings.Settings {
	s.t.Helper()
	time.Sleep(time.Second) // a member answers some of these from its own copy
	ctx := s.t.Context()
	budgets, err1 := s.admin.Budgets(ctx, &adminv1.BudgetsRequest{})
	policies, err2 := s.admin.Policies(ctx, &adminv1.PoliciesRequest{})
	plans, err3 := s.admin.Plans(ctx, &adminv1.PlansRequest{})
	groups, err4 := s.admin.GroupConfigs(ctx, &adminv1.GroupConfigsRequest{})
	roles, err5 := s.admin.Access(ctx, &adminv1.AccessRequest{})
	must(s.t, errors.Join(err1, err2, err3, err4, err5))
	return settings.Settings{
		Budgets: budgets.GetBudgets(), Policies: policies.GetPolicies(), Plans: settings.StoredPlans(plans.GetPlans()),
		Groups: groups.GetConfigs().GetConfigs(), RemovalsAllowed: groups.GetConfigs().GetAllowRemovals(), Access: roles.GetAccess(),
	}
}

// auditMessages returns the actions and messages of the audit log.
func (s *site) auditMessages() (text string) {
	s.t.Helper()
	stream, err := s.admin.Calls(s.t.Context(), &adminv1.CallsRequest{})
	must(s.t, err)
	for {
		c, err := stream.Recv()
		if errors.Is(err, io.EOF) {
			return text
		}
		must(s.t, err)
		text += c.GetAction() + " " + c.GetMessage() + "\n"
	}
}

// applyGroups sets Group documents with some specs, which are named g0, g1 and so on. It returns what the check has said.
func (s *site) applyGroups(allowRemovals bool, specs ...string) string {
	s.t.Helper()
	req := &adminv1.SetGroupConfigsRequest{Configs: &catalogv1.GroupConfigs{AllowRemovals: allowRemovals}}
	for i, spec := range specs {
		c, err := plan.ParseGroup("f", fmt.Appendf(nil, "{apiVersion: fanout/v1, kind: Group, metadata: {name: g%d}, spec: %s}", i, spec))
		must(s.t, err)
		req.Configs.Configs = append(req.Configs.Configs, c)
	}
	checked, err := s.admin.CheckSettings(s.t.Context(), &adminv1.CheckSettingsRequest{Groups: req})
	must(s.t, err)
	_, err = s.admin.SetGroupConfigs(s.t.Context(), req)
	must(s.t, err)
	return strings.Join(checked.GetWarnings(), "\n") + view.Applied{Effects: view.EffectsOf(checked)}.Text(view.Style{})
}

// pullStatus returns the status with which the site's registry answers a pull. login is NAME:SECRET, or empty.
func (s *site) pullStatus(ref, login string) int {
	repo, tag, _ := strings.Cut(ref, ":")
	req, err := http.NewRequestWithContext(s.t.Context(), http.MethodHead, "http://"+s.addr(5000)+"/v2/"+repo+"/manifests/"+tag, nil)
	must(s.t, err)
	req.Header.Set("Accept", registry.MediaTypeOCIManifest)
	if name, secret, ok := strings.Cut(login, ":"); ok {
		req.SetBasicAuth(name, secret)
	}
	return s.statusOf(req)
}

// statusOf returns 0 if a request gets no answer.
func (s *site) statusOf(req *http.Request) int {
	resp, err := s.http.Do(req)
	if err != nil {
		return 0
	}
	must(s.t, resp.Body.Close())
	return resp.StatusCode
}

// waitPullStatus waits until the site's registry answers a pull with a status.
func (s *site) waitPullStatus(ref, login string, want int) {
	s.t.Helper()
	eventually(s.t, fmt.Sprintf("%s answers %q with %d for %s", s.name, login, want, ref), func() error {
		if got := s.pullStatus(ref, login); got != want {
			return fmt.Errorf("it answers %d", got)
		}
		return nil
	})
}

// waitPrivateDelivery waits until an account can pull an image, and checks that nobody else can by then.
func (s *site) waitPrivateDelivery(ref, login string) {
	s.t.Helper()
	s.waitPullStatus(ref, login, http.StatusOK)
	if got := s.pullStatus(ref, ""); got != http.StatusUnauthorized {
		s.t.Errorf("%s answers a pull of %s without a login with %d", s.name, ref, got)
	}
}

// createPullAccount creates an account whose secret is "secret", and returns its hash.
func (s *site) createPullAccount(name, groups string) []byte {
	s.t.Helper()
	hash, err := bcrypt.GenerateFromPassword([]byte("secret"), bcrypt.MinCost)
	must(s.t, err)
	_, err = s.admin.ChangePullAccount(s.t.Context(), &adminv1.ChangePullAccountRequest{
		Verb: pull.Create, Name: name, Groups: []string{groups}, Repositories: []string{"payroll/**", "shop/**", "prod/**"}, Hash: hash})
	must(s.t, err)
	return hash
}

// applyPull applies a Group document with the key pull for all groups below headquarters, and returns the warnings.
func (s *site) applyPull(value string) string {
	s.t.Helper()
	doc, err := plan.ParseGroup("pull.yaml", []byte("apiVersion: fanout/v1\nkind: Group\nmetadata: {name: logins}\n"+
		"spec: {groups: ['hq/*/**'], pull: "+value+"}"))
	must(s.t, err)
	resp, err := s.admin.ApplySettings(s.t.Context(), &adminv1.ApplySettingsRequest{Groups: []*catalogv1.GroupConfig{doc}})
	must(s.t, err)
	return strings.Join(resp.GetWarnings(), "\n")
}

// waitSitesBehind waits until the sites that have not confirmed the accounts are these.
func (s *site) waitSitesBehind(want ...string) {
	s.t.Helper()
	eventually(s.t, fmt.Sprint("the sites that are behind are ", want), func() error {
		resp, err := s.admin.PullAccounts(s.t.Context(), &adminv1.PullAccountsRequest{})
		if err == nil && !slices.Equal(resp.GetBehind(), want) {
			err = fmt.Errorf("they are %v", resp.GetBehind())
		}
		return err
	})
}
