package agent

import (
	"crypto/tls"
	"fmt"
	"slices"
	"strings"
	"syscall"
	"testing"
	"time"

	"google.golang.org/grpc/codes"
	"google.golang.org/grpc/status"

	"github.com/fanout-io/fanout/pkg/identity"
	"github.com/fanout-io/fanout/pkg/view"
	"github.com/fanout-io/fanout/proto/fanout/admin/v1"
	"github.com/fanout-io/fanout/proto/fanout/catalog/v1"
)

// historyIs compares the episodes of a group or site, without decisions, and returns them.
func historyIs(t *testing.T, c adminv1.AdminServiceClient, of string, want ...string) []view.Episode {
	t.Helper()
	var r *adminv1.EpisodesResponse
	eventually(t, "the agent answers", func() (err error) {
		r, err = c.Episodes(t.Context(), &adminv1.EpisodesRequest{Of: of})
		return err
	})
	all := slices.DeleteFunc(view.HistoryOf(r).Episodes, func(e view.Episode) bool { return e.Severity == view.SeverityDecision })
	var got []string
	for _, e := range all {
		text := fmt.Sprintf("%s x%d %v", e.ID, e.Count, e.Affected)
		if e.End == nil {
			text += " open"
		}
		got = append(got, text)
	}
	if !slices.Equal(got, want) {
		t.Fatalf("the history of %q is %q, want %q", of, got, want)
	}
	return all
}

func TestEpisodes_ANight(t *testing.T) {
	inWorld(t, func(t *testing.T) {
		sites := start(t, spec{name: "hq", group: "hq", supervised: true}, spec{name: "gd", group: "hq/guangdong"},
			spec{name: "sz", group: "hq/guangdong/shenzhen"})
		hq, gd, sz := sites["hq"], sites["gd"], sites["sz"]
		time.Sleep(2 * time.Minute)
		historyIs(t, hq.admin, "")

		stepByStep(gd.kill, gd.start)
		const province = "unreachable:hq/guangdong:gd x1 [hq/guangdong/shenzhen]"
		for _, of := range []string{"", "guangdong", "group/hq", "shenzhen", "sz"} {
			if e := historyIs(t, hq.admin, of, province)[0]; e.Seconds < 115 || e.Seconds > 150 {
				t.Errorf("an outage of two minutes lasted %.0f s", e.Seconds)
			}
		}
		historyIs(t, hq.admin, "site/hq")

		// The city stays off, while headquarters restarts, and then is down itself.
		const city = "unreachable:hq/guangdong/shenzhen:sz x1 []"
		stepByStep(sz.kill, func() { hq.kill(); hq.start() })
		historyIs(t, hq.admin, "", province, city+" open")
		hq.kill()
		time.Sleep(20 * time.Minute)
		stepByStep(hq.start, sz.start)
		if gap := historyIs(t, hq.admin, "shenzhen", province, city, "not-recorded x1 []")[2]; gap.Seconds < 19*60 {
			t.Errorf("a gap of twenty minutes lasted %.0f s", gap.Seconds)
		}
	})
}

func TestEpisodes_TheLeaderDies(t *testing.T) {
	inWorld(t, func(t *testing.T) {
		sites := start(t, spec{name: "a", group: "hq"}, spec{name: "b", group: "hq"}, spec{name: "c", group: "hq"},
			spec{name: "gd", group: "hq/gd"}, spec{name: "hn", group: "hq/hn"})
		a, b, c := sites["a"], sites["b"], sites["c"]
		stepByStep(a.becomeRoot, sites["gd"].kill, a.kill, a.start)
		want := []string{"unreachable:hq/gd:gd x1 [] open", "unreachable:hq:a x1 []"}
		for _, s := range []*site{a, b, c} {
			historyIs(t, s.admin, "", want...)
		}
		if n := b.countEvents("MemberLost") + c.countEvents("MemberLost"); n != 1 {
			t.Errorf("the agents' own events have the loss %d times", n)
		}
		stepByStep(func() { b.kill(); c.kill() })
		historyIs(t, a.admin, "", want...)
	})
}

func TestEpisodes_AGroupJoins(t *testing.T) {
	inWorld(t, func(t *testing.T) {
		sites := prepareSites(t, spec{name: "hq", group: "hq"}, spec{name: "gd", group: "hq/gd"})
		hq := sites["hq"]
		stepByStep(hq.start, sites["gd"].start, func() { hq.kill(); hq.start() })
		r, err := hq.admin.Episodes(t.Context(), &adminv1.EpisodesRequest{})
		must(t, err)
		h := view.HistoryOf(r)
		if later := h.GroupRecordedSince["hq/gd"].Sub(h.RecordedSince); (later - 2*time.Minute).Abs() > 10*time.Second {
			t.Errorf("a group that joined after two minutes is recorded since %s after the start", later)
		}
	})
}

func TestEpisodes_ALinkFlaps(t *testing.T) {
	inWorld(t, func(t *testing.T) {
		sites := start(t, spec{name: "hq", group: "hq"}, spec{name: "gd", group: "hq/gd"})
		hq, link := sites["hq"], sites["gd"].linkTo(sites["hq"])
		time.Sleep(2 * time.Minute)
		changed, stop := hq.agent.Node.Watch()
		defer stop()
		for len(changed) > 0 {
			<-changed
		}
		for range 14 {
			link.Cut()
			time.Sleep(5 * time.Second)
			link.Heal()
			time.Sleep(25 * time.Second)
		}
		time.Sleep(2 * time.Minute)
		historyIs(t, hq.admin, "", "unreachable:hq/gd:gd x14 []")
		if len(changed) > 0 {
			t.Error("the history woke the watchers of the catalog")
		}
		stored := hq.agent.Node.Catalog().Episodes()
		if last := stored[len(stored)-1]; last.GetCount() != 14 || last.GetEnd() == nil {
			t.Errorf("the catalog has %v", last)
		}
		time.Sleep(15 * time.Minute)
		if !slices.Equal(stored, hq.agent.Node.Catalog().Episodes()) {
			t.Error("an idle group wrote episodes")
		}
	})
}

func TestEpisodes_TheLeadersDiskIsFull(t *testing.T) {
	inWorld(t, func(t *testing.T) {
		var d disk
		hq, city := d.startPair(t)
		time.Sleep(2 * time.Minute)
		d.set(func(site, op string) error {
			if site == hq.name && strings.HasPrefix(op, "raft.") {
				return syscall.ENOSPC
			}
			return nil
		})
		stepByStep(city.kill)
		historyIs(t, hq.admin, "c", "unreachable:hq/c:c x1 [] open")
		stepByStep(city.start, func() { d.set(nil) }, func() { hq.stop(); hq.start() })
		historyIs(t, hq.admin, "", "unreachable:hq/c:c x1 []", "disk-full:hq:"+hq.name+" x1 []")
	})
}

func TestEpisodes_WithinTheRole(t *testing.T) {
	inWorld(t, func(t *testing.T) {
		f := startRenewing(t, "hq/hq-a", "hq/hq-b", "hq/gd/gd-a", "hq/hn/hn-a")
		eventually(t, "roles apply", func() error {
			_, err := f.sites["hq-a"].admin.SetAccess(t.Context(), &adminv1.SetAccessRequest{Force: true,
				Access: &catalogv1.Access{Bindings: []*catalogv1.AccessBinding{
					{Role: "admin", Users: []string{"root"}}, {Role: "viewer", Users: []string{"ann"}, Groups: []string{"hq/gd"}},
				}}})
			return err
		})
		f.pushAndWait("app/web:1")
		stepByStep(f.sites["gd-a"].stop, f.sites["hn-a"].stop)
		user, err := identity.Load(f.issue(identity.ID{User: "ann"}, time.Hour), nil)
		must(t, err)
		conf := &tls.Config{InsecureSkipVerify: true, Certificates: []tls.Certificate{user.Certificate()}}
		for _, at := range []string{"hq-a", "hq-b"} { // one of them does not lead
			ann := adminv1.NewAdminServiceClient(dialGRPC(t, f.sites[at].addr(7401), conf))
			for _, of := range []string{"", "gd", "gd-a"} {
				historyIs(t, ann, of, "unreachable:hq/gd:gd-a x1 [] open")
			}
			for _, of := range []string{"hq", "hn", "hn-a", "nowhere"} {
				if _, err := ann.Episodes(t.Context(), &adminv1.EpisodesRequest{Of: of}); status.Code(err) != codes.PermissionDenied {
					t.Errorf("%s is not denied at %s: %v", of, at, err)
				}
			}
			r, err := ann.Episodes(t.Context(), &adminv1.EpisodesRequest{})
			must(t, err)
			if groups := r.GetGroupRecordedSince(); len(groups) != 1 || groups["hq/gd"] == nil {
				t.Errorf("%s names the groups %v", at, groups)
			}
		}
	})
}
