package main

import (
	"context"
	"net/http"
	"os"
	"path/filepath"
	"slices"
	"strings"
	"sync/atomic"
	"testing"
	"time"

	"google.golang.org/grpc"
	"google.golang.org/protobuf/proto"
	"google.golang.org/protobuf/types/known/timestamppb"

	"github.com/fanout-io/fanout/internal/app/install/harborrights"
	"github.com/fanout-io/fanout/pkg/harbor"
	"github.com/fanout-io/fanout/pkg/registry/harbortest"
	adminv1 "github.com/fanout-io/fanout/proto/fanout/admin/v1"
	catalogv1 "github.com/fanout-io/fanout/proto/fanout/catalog/v1"
)

const clustersRobot, clustersSecret = "robot$clusters", "Secret-of-2026"

// pullSite is a machine with a Harbor that has the projects payroll and shop, and an agent that knows pull accounts.
type pullSite struct {
	adminv1.UnimplementedAdminServiceServer
	answer atomic.Pointer[adminv1.PullAccountsResponse] // nil: the agent is too old
	secret atomic.Pointer[string]                       // of the account; nil: the agent is too old to check one

	t                *testing.T
	h                *harbortest.Harbor
	admin            *harbor.Client
	url, dir, config string
}

func (p *pullSite) PullAccounts(_ context.Context, req *adminv1.PullAccountsRequest) (*adminv1.PullAccountsResponse, error) {
	answer, secret := proto.CloneOf(p.answer.Load()), p.secret.Load()
	if answer == nil {
		return nil, unimplemented()
	}
	answer.SecretChecked = secret != nil
	if secret != nil && req.GetSecret() == *secret {
		answer.Secret = answer.GetAccounts()[0].GetSecrets()[0]
	}
	return answer, nil
}

func (p *pullSite) Images(_ *adminv1.ImagesRequest, s grpc.ServerStreamingServer[adminv1.ImagesResponse]) error {
	return s.Send(&adminv1.ImagesResponse{Ref: "store/web:1"})
}

// newPullSite sets up the agent of a group. names are more keys of its registry.
func newPullSite(t *testing.T, group, names string) *pullSite {
	t.Parallel()
	p := &pullSite{t: t, dir: t.TempDir()}
	p.h, p.url = startHarbor(t)
	p.h.SetProject("payroll", harbortest.Project{})
	p.h.SetProject("shop", harbortest.Project{})
	var err error
	p.admin, err = harbor.New(harbor.Config{URL: p.url, Username: harbortest.Administrator, Password: harbortest.AdministratorPassword})
	p.must(err)
	t.Cleanup(p.admin.Close)
	parents := ""
	if group != "hq" {
		parents = ", parents: ['127.0.0.1:7500']"
	}
	p.config = p.file("site: a\ngroup: " + group + "\ndataDir: " + p.dir + "\nraft: {listen: '127.0.0.1:7401'}\n" +
		"fabric: {listen: '127.0.0.1:7400', socket: '" + strings.TrimPrefix(onSocket(t, p), "unix:") + "'" + parents + "}\n" +
		"registry:\n  type: harbor\n  url: " + p.url + "\n" + names)
	p.setup(0, "--write")
	return p
}

func (p *pullSite) must(err error) {
	p.t.Helper()
	if err != nil {
		p.t.Fatal(err)
	}
}

func (p *pullSite) file(text string) string {
	f, err := os.CreateTemp(p.dir, "file")
	p.must(err)
	p.must(f.Close())
	p.must(os.WriteFile(f.Name(), []byte(text), 0o600))
	return filepath.Clean(f.Name())
}

// knows makes the agent know one account, whose secret is of a day in May.
func (p *pullSite) knows(name, group string, day int, repositories ...string) {
	secret := &catalogv1.PullSecret{CreatedAt: timestamppb.New(time.Date(2026, 5, day, 0, 0, 0, 0, time.UTC))}
	p.answer.Store(&adminv1.PullAccountsResponse{Group: "hq", Accounts: []*catalogv1.PullAccount{
		{Name: name, Groups: []string{group}, Repositories: repositories, Secrets: []*catalogv1.PullSecret{secret}}}})
}

// setup runs the command, and returns all that it prints.
func (p *pullSite) setup(code int, args ...string) string {
	p.t.Helper()
	r := asAdministrator(p.t, append([]string{"harbor", "setup", "--url", p.url, "--config", p.config}, args...)...)
	if r.code != code || strings.Contains(r.out+r.err, clustersSecret) {
		p.t.Fatalf("%+v", r)
	}
	return r.out + r.err
}

func (p *pullSite) setupAccount(code int, name, secret string, args ...string) string {
	p.t.Helper()
	return p.setup(code, append(args, "--pull-account", name, "--pull-secret-file", p.file(secret+"\n"))...)
}

// pulls checks the projects that a login can read, and that it can't push.
func (p *pullSite) pulls(name, secret string, want ...string) {
	p.t.Helper()
	allowed := func(method, path string) bool {
		req, err := http.NewRequestWithContext(p.t.Context(), method, p.url+"/v2/"+path, nil)
		p.must(err)
		req.SetBasicAuth(name, secret)
		req.Close = true
		resp, err := http.DefaultClient.Do(req)
		p.must(err)
		p.must(resp.Body.Close())
		return resp.StatusCode != http.StatusUnauthorized
	}
	var got []string
	for _, project := range []string{"payroll", "shop"} {
		if allowed(http.MethodGet, project+"/app/tags/list") {
			got = append(got, project)
		}
		if allowed(http.MethodPost, project+"/app/blobs/uploads/") {
			p.t.Errorf("%s can push to %s", name, project)
		}
	}
	if !slices.Equal(got, want) {
		p.t.Errorf("%s can pull from %v, want %v", name, got, want)
	}
}

func (p *pullSite) changesNothing(f func()) {
	p.t.Helper()
	changes(p.h)
	f()
	if got := changes(p.h); len(got) > 0 {
		p.t.Errorf("it changed %v", got)
	}
}

// TestHarborPullAccount: the robot follows its account through its life, and never gets more without the flag.
func TestHarborPullAccount(t *testing.T) {
	p := newPullSite(t, "hq/gd", "")
	p.knows(clustersRobot, "hq/**", 1, "**")
	p.changesNothing(func() {
		contains(t, p.setupAccount(0, clustersRobot, clustersSecret, "--dry-run"), "robot$clusters: would be created")
	})
	contains(t, p.setupAccount(0, clustersRobot, clustersSecret), "robot$clusters: created. It may pull from all projects")
	p.pulls(clustersRobot, clustersSecret, "payroll", "shop")
	p.changesNothing(func() { contains(t, p.setupAccount(0, clustersRobot, clustersSecret), "robot$clusters: unchanged") })

	p.knows(clustersRobot, "hq/**", 1, "shop/**", "payroll/app")
	p.changesNothing(func() { contains(t, p.setup(0, "--dry-run"), "would be updated") })
	contains(t, p.setup(0), "robot$clusters: updated (its pull account allows less)")
	p.pulls(clustersRobot, clustersSecret, "shop")
	p.knows(clustersRobot, "hq/**", 1, "shop/**", "payroll/**", "later/**")
	p.changesNothing(func() { contains(t, p.setup(0), "can't pull from payroll") })
	contains(t, p.setupAccount(0, clustersRobot, "Another-secret-1"), "can't pull from later yet")
	p.pulls(clustersRobot, "Another-secret-1", "payroll", "shop")
	p.pulls(clustersRobot, clustersSecret)

	p.answer.Store(nil)
	p.changesNothing(func() { contains(t, p.setup(0), "were not compared with their pull accounts") })
	p.answer.Store(&adminv1.PullAccountsResponse{Group: "hq/gd"}) // it has no data yet
	p.changesNothing(func() { contains(t, p.setup(0), "robot$clusters stays") })
	contains(t, p.setup(0, "--remove", "--dry-run"), "The robots of these pull accounts stay: robot$clusters")

	for why, end := range map[string]func(){
		"its pull account is revoked":            func() { p.answer.Store(&adminv1.PullAccountsResponse{Revoked: []string{clustersRobot}}) },
		"its pull account is not valid at hq/gd": func() { p.knows(clustersRobot, "hq", 1, "**") },
		"its secret is revoked":                  func() { p.knows(clustersRobot, "hq/**", 2, "**") },
		"its pull account allows none":           func() { p.knows(clustersRobot, "hq/**", 1, "shop/web") },
	} {
		p.knows(clustersRobot, "hq/**", 1, "**")
		p.setupAccount(0, clustersRobot, clustersSecret)
		end()
		p.changesNothing(func() { contains(t, p.setup(0, "--dry-run"), "would be removed") })
		contains(t, p.setup(0), "robot$clusters: removed ("+why)
		p.pulls(clustersRobot, clustersSecret)
	}
}

func TestHarborPullAccount_Refused(t *testing.T) {
	p := newPullSite(t, "hq/gd", "")
	p.changesNothing(func() {
		contains(t, p.setupAccount(1, clustersRobot, clustersSecret), "needs an answer of the agent")
		for _, c := range []struct{ name, group, pattern, secret, want string }{
			{clustersRobot, "hq", "**", clustersSecret, "is not valid at hq/gd"},
			{"clusters", "hq/**", "**", clustersSecret, "must begin with robot$"},
			{"robot$Clusters", "hq/**", "**", clustersSecret, "can't be the name of a robot"},
			{clustersRobot, "hq/**", "**", "only-small-letters", "needs a capital letter"},
			{clustersRobot, "hq/**", "shop/web", clustersSecret, "only whole projects"},
			{clustersRobot, "hq/**", "later/**", clustersSecret, "has no project"},
			{"robot$fanout-a", "hq/**", "**", clustersSecret, "name of an agent's account"},
			{"robot$later+ci", "hq/**", "**", clustersSecret, "which this Harbor lacks"},
			{"robot$shop+ci", "hq/**", "payroll/**", clustersSecret, "which the account may not pull"},
		} {
			p.knows(c.name, c.group, 1, c.pattern)
			contains(t, p.setupAccount(1, c.name, c.secret), c.want)
		}
		contains(t, p.setupAccount(1, "robot$other", clustersSecret), "there is no pull account robot$other")
		contains(t, p.setup(2, "--pull-account", clustersRobot), "in pairs")
	})
}

// TestHarborPullAccount_Interrupted: a robot without its secret says so, and the next run completes it.
func TestHarborPullAccount_Interrupted(t *testing.T) {
	p := newPullSite(t, "hq/gd", "")
	p.knows(clustersRobot, "hq/**", 1, "shop/**")
	p.h.AddFault(harbortest.Fault{Times: 1, Status: http.StatusBadGateway,
		Match: func(r *http.Request) bool { return r.Method == http.MethodPatch }})
	if out := p.setupAccount(1, clustersRobot, clustersSecret); strings.Contains(out, "robot$clusters: created") {
		t.Error(out)
	}
	r, err := p.admin.Robot(t.Context(), "clusters")
	p.must(err)
	contains(t, r.Description, "still without its secret")
	p.setupAccount(0, clustersRobot, clustersSecret)
	p.pulls(clustersRobot, clustersSecret, "shop")
}

func TestHarborPullAccount_MadeByHand(t *testing.T) {
	for _, group := range []string{"hq", "hq/gd"} {
		t.Run(group, func(t *testing.T) {
			p := newPullSite(t, group, "")
			r, err := p.admin.CreatePullRobot(t.Context(), "clusters", "by hand", []string{"*"}, false)
			p.must(err)
			p.must(p.admin.SetSecret(t.Context(), r, clustersSecret))
			p.answer.Store(&adminv1.PullAccountsResponse{Revoked: []string{clustersRobot}})
			p.changesNothing(func() { contains(t, p.setup(0), "robot$clusters still works") })
			p.knows(clustersRobot, "hq/**", 1, "shop/**")
			p.changesNothing(func() { p.setup(0) })
			if group != "hq" {
				contains(t, p.setupAccount(0, clustersRobot, clustersSecret), "it was made by hand")
				p.pulls(clustersRobot, clustersSecret, "shop")
				return
			}
			p.changesNothing(func() {
				contains(t, p.setupAccount(0, clustersRobot, clustersSecret), "this command has not created it")
				contains(t, p.setupAccount(1, clustersRobot, "Another-secret-1"), "does not log in with this secret")
				contains(t, p.setup(2, "--follow-private"), "below headquarters")
			})
		})
	}
}

// TestHarborPullAccount_Rotation: a robot gets only valid secrets. The original at headquarters follows once it was named.
func TestHarborPullAccount_Rotation(t *testing.T) {
	const next = "Another-secret-1"
	for _, group := range []string{"hq", "hq/gd"} {
		t.Run(group, func(t *testing.T) {
			p := newPullSite(t, group, "")
			r, err := p.admin.CreatePullRobot(t.Context(), "clusters", "by hand", []string{"shop"}, false)
			p.must(err)
			p.must(p.admin.SetSecret(t.Context(), r, clustersSecret))
			p.knows(clustersRobot, "hq/**", 1, "shop/**")
			p.secret.Store(new(clustersSecret))
			contains(t, p.setup(0), "the secret of robot$clusters is not verified")
			contains(t, p.setup(0, "--dry-run", "-o", "json"), "wantedPullAccounts")
			if out := p.setupAccount(0, clustersRobot, clustersSecret); strings.Contains(out, "not verified") {
				t.Error(out)
			}

			p.knows(clustersRobot, "hq/**", 2, "shop/**")
			p.secret.Store(new(next))
			p.changesNothing(func() { contains(t, p.setupAccount(1, clustersRobot, clustersSecret), "has no valid secret") })
			p.setupAccount(0, clustersRobot, next)
			p.changesNothing(func() { p.setupAccount(0, clustersRobot, next) })
			p.pulls(clustersRobot, clustersSecret)
			p.pulls(clustersRobot, next, "shop")

			p.answer.Store(&adminv1.PullAccountsResponse{Revoked: []string{clustersRobot}})
			p.setup(0)
			p.pulls(clustersRobot, next)
		})
	}
}

// TestHarborPullAccount_OfProject: a project's robot keeps its name, and the agent gets the right to see it.
func TestHarborPullAccount_OfProject(t *testing.T) {
	const name = "robot$shop+ci"
	p := newPullSite(t, "hq/gd", "")
	p.knows(name, "hq/**", 1, "**")
	out := p.setupAccount(0, name, clustersSecret)
	contains(t, out, "from no other one")
	contains(t, out, harborrights.ListProjectRobots.For)
	p.pulls(name, clustersSecret, "shop")
	p.answer.Store(&adminv1.PullAccountsResponse{Revoked: []string{name}})
	p.setup(0)
	p.pulls(name, clustersSecret)
}

func TestHarborPullAccount_Renamed(t *testing.T) {
	p := newPullSite(t, "hq/gd", "  names: [{match: 'store/**', as: 'shop/**'}]\n")
	p.knows(clustersRobot, "hq/**", 1, "st*/**")
	p.setupAccount(0, clustersRobot, clustersSecret)
	p.pulls(clustersRobot, clustersSecret, "shop")
}

func TestHarborFollowPrivate(t *testing.T) {
	p := newPullSite(t, "hq/gd", "")
	has := func() bool {
		r, err := p.admin.Robot(t.Context(), "fanout-a")
		p.must(err)
		return len(r.Lacks([]harbor.Right{harborrights.MakePrivate})) == 0
	}
	if has() {
		t.Error("the agent has the right without the flag")
	}
	p.setup(0, "--follow-private")
	if contains(t, p.setup(0), "metadata update"); !has() {
		t.Error("a later run has removed the right")
	}
}
