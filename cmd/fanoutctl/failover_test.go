package main

import (
	"context"
	"os"
	"path/filepath"
	"slices"
	"strings"
	"sync"
	"testing"
	"testing/synctest"
	"time"

	"google.golang.org/grpc"
	"google.golang.org/grpc/codes"
	"google.golang.org/grpc/status"

	"github.com/fanout-io/fanout/cmd/fanoutctl/internal/userconf"
	"github.com/fanout-io/fanout/internal/testing/world"
	adminv1 "github.com/fanout-io/fanout/proto/fanout/admin/v1"
	catalogv1 "github.com/fanout-io/fanout/proto/fanout/catalog/v1"
)

// trio is a group of three fake members and a user, in virtual time. The user's context has only the address of a.
type trio struct {
	t       *testing.T
	a, b, c *fakeMember
	user    *world.Host
	vars    map[string]string

	mu      sync.Mutex // also for the members' fields
	members []string
	calls   []string // the site of each call, and what the test notes
}

type fakeMember struct {
	fake
	site, group, addr string
	unavailable       string
	link              *world.Link
}

func inTrio(t *testing.T, test func(g *trio)) {
	home := t.TempDir()
	synctest.Test(t, func(t *testing.T) {
		w := world.New(t, 1)
		g := &trio{t: t, user: w.Host("user", ""), vars: map[string]string{"HOME": home}}
		g.a, g.b, g.c = g.add(w, "a"), g.add(w, "b"), g.add(w, "c")
		g.run(exitOK, "config set prod --server "+g.a.addr)
		g.run(exitOK, "tree")
		g.called("a")
		test(g)
	})
}

func (g *trio) add(w *world.World, site string) *fakeMember {
	host := w.Host(site, "")
	m := &fakeMember{site: site, group: "hq", addr: host.Addr(7400), link: w.Link("user", site)}
	m.link.Shape(0, time.Millisecond)
	g.members = append(g.members, m.addr)
	m.version = func(context.Context) (*adminv1.VersionResponse, error) {
		g.mu.Lock()
		defer g.mu.Unlock()
		return &adminv1.VersionResponse{Site: site, Group: m.group, FabricAddress: m.addr, Unavailable: m.unavailable,
			MemberAddresses: g.members}, nil
	}
	m.tree = func(r *adminv1.TreeRequest, s grpc.ServerStreamingServer[adminv1.TreeResponse]) error {
		g.note(site)
		err := treeOnce()(r, s)
		if r.GetWatch() {
			<-s.Context().Done()
			return s.Context().Err()
		}
		return err
	}
	m.lead = func(*adminv1.LeadRequest) (*adminv1.LeadResponse, error) {
		g.note(site)
		return &adminv1.LeadResponse{}, nil
	}
	l, err := host.Env().Listen("tcp", m.addr)
	if err != nil {
		g.t.Fatal(err)
	}
	serve(g.t, &m.fake, l, nil)
	return m
}

func (g *trio) change(f func()) {
	g.mu.Lock()
	defer g.mu.Unlock()
	f()
}

func (g *trio) note(call string) { g.change(func() { g.calls = append(g.calls, call) }) }

// called checks the calls since the last check.
func (g *trio) called(want ...string) {
	g.t.Helper()
	g.mu.Lock()
	defer g.mu.Unlock()
	if !slices.Equal(g.calls, want) {
		g.t.Errorf("calls: %q, want %q", g.calls, want)
	}
	g.calls = nil
}

func (g *trio) run(code int, command string) result {
	g.t.Helper()
	out, errs := newLocked(), newLocked()
	a := newApp(strings.NewReader(""), out, errs, func(key string) string { return g.vars[key] })
	a.dial = g.user.Env().Dial
	r := result{a.run(g.t.Context(), strings.Fields(command)), out.String(), errs.String()}
	if r.code != code {
		g.t.Fatalf("%s: %+v, want exit code %d", command, r, code)
	}
	return r
}

// withEachFault runs a test for each way in which member a can fail.
func withEachFault(t *testing.T, test func(g *trio, fail func())) {
	for name, fault := range map[string]func(*trio){
		"refuses":   func(g *trio) { g.a.link.Cut() },
		"silent":    func(g *trio) { g.a.link.Silence() },
		"no leader": func(g *trio) { g.change(func() { g.a.unavailable = "no root" }) },
	} {
		t.Run(name, func(t *testing.T) { inTrio(t, func(g *trio) { test(g, func() { fault(g) }) }) })
	}
}

func TestFailover_BeforeTheCommand(t *testing.T) {
	withEachFault(t, func(g *trio, fail func()) {
		fail()
		for _, command := range []string{"tree", "member lead c", "tree --server " + g.a.addr + "," + g.b.addr} {
			began := time.Now()
			contains(g.t, g.run(exitOK, command).err, "Using b at "+g.b.addr, g.a.addr)
			g.called("b")
			if took := time.Since(began); took > time.Second {
				g.t.Errorf("%s took %s", command, took)
			}
		}
	})
}

func TestFailover_Watch(t *testing.T) {
	withEachFault(t, func(g *trio, fail func()) {
		time.AfterFunc(time.Minute, fail)
		g.run(exitOK, "tree --watch --timeout 70s")
		g.called("a", "b")
	})
}

func TestFailover_Publish(t *testing.T) {
	for _, answered := range []bool{false, true} {
		withEachFault(t, func(g *trio, fail func()) {
			g.a.publish = func(r *adminv1.PublishRequest, s grpc.ServerStreamingServer[adminv1.PublishResponse]) error {
				if r.GetFailover() {
					g.t.Error("the first member was told of a failover")
				}
				if answered {
					_ = s.Send(step(r, 1, false))
				}
				time.AfterFunc(time.Second, fail)
				<-s.Context().Done()
				return s.Context().Err()
			}
			g.b.publish = func(r *adminv1.PublishRequest, s grpc.ServerStreamingServer[adminv1.PublishResponse]) error {
				if !r.GetFailover() || r.GetResumed() != answered {
					g.t.Errorf("the first member has answered: %t; the second got %v", answered, r)
				}
				return s.Send(step(r, 2, true))
			}
			g.run(exitOK, "publish app:1 --timeout 10s")
		})
	}
}

func TestFailover_PromoteKeepsItsID(t *testing.T) {
	withEachFault(t, func(g *trio, fail func()) {
		ids := make(chan string, 2)
		g.a.start = func(r *adminv1.StartRolloutRequest) (*adminv1.StartRolloutResponse, error) {
			ids <- r.GetRolloutId()
			fail()
			return nil, status.Error(codes.Unavailable, "the outcome is not known")
		}
		g.b.start = func(r *adminv1.StartRolloutRequest) (*adminv1.StartRolloutResponse, error) {
			ids <- r.GetRolloutId()
			return &adminv1.StartRolloutResponse{Rollout: &catalogv1.Rollout{Id: r.GetRolloutId()}}, nil
		}
		g.run(exitOK, "promote app:1 --yes -o json")
		if first, second := <-ids, <-ids; first == "" || first != second {
			g.t.Errorf("IDs %q and %q", first, second)
		}
	})
}

func TestFailover_OtherChangesAreSentOnce(t *testing.T) {
	withEachFault(t, func(g *trio, fail func()) {
		g.a.lead = func(*adminv1.LeadRequest) (*adminv1.LeadResponse, error) {
			g.note("a")
			fail()
			return nil, status.Error(codes.Unavailable, "the outcome is not known")
		}
		contains(g.t, g.run(exitFailed, "member lead c").err, g.a.addr, "may have been made", "fanoutctl member list")
		g.called("a")
	})
}

func TestFailover_OneAgent(t *testing.T) {
	inTrio(t, func(g *trio) {
		g.a.link.Cut()
		for _, command := range []string{"clock accept", "doctor --here", "bug-report"} {
			contains(g.t, g.run(exitFailed, command).err, g.a.addr, "set --server to "+g.b.addr)
		}
		g.run(exitFailed, "tree --server "+g.a.addr)
	})
}

func TestFailover_Election(t *testing.T) {
	inTrio(t, func(g *trio) {
		g.a.link.Cut()
		g.change(func() { g.b.unavailable, g.c.unavailable = "no root", "no root" })
		g.run(exitOK, "tree --timeout 4s") // without a leader, a member still shows what it knows
		g.called("b")
		time.AfterFunc(3*time.Second, func() { g.change(func() { g.c.unavailable = "" }) })
		g.run(exitOK, "member lead b")
		g.called("c")
	})
}

func TestFailover_OnlyMembers(t *testing.T) {
	inTrio(t, func(g *trio) {
		g.change(func() { g.members = []string{g.a.addr, g.c.addr} })
		g.run(exitOK, "tree")
		g.a.link.Cut()
		g.run(exitOK, "tree")
		g.called("a", "c")
		g.change(func() { g.c.group = "hq/gd" })
		contains(g.t, g.run(exitFailed, "tree").err, g.a.addr, "belongs to group hq/gd, not to hq")
	})
}

func TestFailover_Files(t *testing.T) {
	inTrio(t, func(g *trio) {
		path := filepath.Join(g.vars["HOME"], ".config/fanout/config.yaml")
		contains(g.t, g.run(exitOK, "config contexts -o json").out, strings.Join(g.members, ","))
		g.run(exitOK, "config set prod --server "+g.a.addr+","+g.c.addr)
		text, _ := os.ReadFile(path)
		if conf, err := userconf.Parse(text); err != nil || conf.Contexts["prod"].Server != g.a.addr {
			g.t.Errorf("an older fanoutctl can't use this: %s", text)
		}

		// Not even root can store the members now.
		cache := filepath.Join(filepath.Dir(path), "members")
		if os.RemoveAll(cache) != nil || os.WriteFile(cache, nil, 0o400) != nil {
			g.t.Fatal("can't replace " + cache)
		}
		g.a.link.Cut()
		g.run(exitOK, "tree")
		g.called("c")

		// An older fanoutctl changes the address, which ends the list.
		if err := os.WriteFile(path, []byte(strings.ReplaceAll(string(text), g.a.addr, g.b.addr)), 0o600); err != nil {
			g.t.Fatal(err)
		}
		g.run(exitOK, "tree")
		g.called("b")
	})
}
