package agent

import (
	"context"
	"errors"
	"fmt"
	"slices"
	"strings"
	"sync"
	"testing"
	"time"

	"google.golang.org/grpc"
	"google.golang.org/grpc/codes"
	"google.golang.org/grpc/status"

	adminv1 "github.com/fanout-io/fanout/proto/fanout/admin/v1"
	catalogv1 "github.com/fanout-io/fanout/proto/fanout/catalog/v1"

	"github.com/fanout-io/fanout/pkg/agent/internal/model/queue"
)

// TestWhere_FindsPush: beside a registry that sends no notifications, where and why find a push long before the next sweep.
// If there is no push, the error says so, and names what publishes older images.
func TestWhere_FindsPush(t *testing.T) { inWorld(t, testWhereFindsPush) }

func testWhereFindsPush(t *testing.T) {
	c := newCountingRegistry(t, embeddedRegistry(t))
	c.put(t, "app/old", "1", annotatedIndex("old"))
	m := newMaster(t, c.direct, "")
	m.cfg.Sweep.Interval = time.Hour
	m.start().waitReady()
	m.waitOldImages("app/old:1")
	eventually(t, "the sweep is reported", func() error {
		if len(m.overview.UnreadRegistries()) == 0 {
			return errors.New("not yet")
		}
		return nil
	})
	s := m.admin
	where := func(ref string) (*adminv1.WhereResponse, error) {
		out := &whereStream{}
		err := s.Where(&adminv1.WhereRequest{Ref: ref}, out)
		return out.got, err
	}
	c.put(t, "app/new", "1", annotatedIndex("new"))
	if w, err := where("app/new:1"); err != nil || w.GetRevision() == 0 {
		t.Errorf("where: %v, %v", w, err)
	}
	c.put(t, "app/new", "2", annotatedIndex("newer"))
	if w, err := s.Why(t.Context(), &adminv1.WhyRequest{Ref: "app/new:2", Site: "hq-a"}); err != nil || w.GetAnswer() == "" {
		t.Errorf("why: %v, %v", w, err)
	}
	for ref, want := range map[string]string{
		"app/new:3":      "the registry of hq-a does not have it",
		"app/old:1":      "to publish it: fanoutctl publish app/old:1",
		"app/old:latest": "'fanoutctl publish --existing app/old' publishes its images from before fanout",
	} {
		if w, err := where(ref); status.Code(err) != codes.NotFound || !strings.Contains(err.Error(), want) {
			t.Errorf("%s: %v, %v; want %s", ref, w, err, want)
		}
	}
	if err := m.overview.UnknownRef(m.Node.Health(), refOf("app/new:3")); !strings.Contains(err.Error(), "'fanoutctl publish app/new:3' at headquarters") {
		t.Errorf("without asking the registry: %v", err)
	}
}

// TestWhere_NotPublishedYet: the registry has a push, and its agent is busy with it. where and why say so, also for a group.
// Once the push is published, they find it.
func TestWhere_NotPublishedYet(t *testing.T) { inWorld(t, testWhereNotPublishedYet) }

func testWhereNotPublishedYet(t *testing.T) {
	c := newCountingRegistry(t, embeddedRegistry(t))
	m := newMaster(t, c.direct, "")
	m.cfg.Sweep.Interval = time.Hour
	m.start().waitReady()
	eventually(t, "its site has reported", func() error {
		if state := m.overview.Tree("").GetGroups()[0].GetMembers()[0].GetState(); state != "synced" {
			return errors.New(state)
		}
		return nil
	})
	s := m.admin
	where := func() error { return s.Where(&adminv1.WhereRequest{Ref: "app/new:1"}, &whereStream{}) }
	why := func() error {
		req := &adminv1.WhyRequest{Ref: "app/new:1", Site: "hq"} // a group
		if err := m.overview.ResolveNames(req); err != nil {
			return err
		}
		_, err := s.Why(t.Context(), req)
		return err
	}
	busy := queue.Key{Repository: "app/new", Tag: "1"}
	must(t, m.queue.Take(t.Context(), busy))
	c.put(t, "app/new", "1", annotatedIndex("new"))
	var all sync.WaitGroup
	for name, ask := range map[string]func() error{"where": where, "why": why} {
		all.Go(func() {
			const want = "the registry of hq-a has it, but it is not published yet; to publish it now, run: fanoutctl publish app/new:1"
			if err := ask(); status.Code(err) != codes.NotFound || !strings.Contains(err.Error(), want) {
				t.Errorf("%s: %v", name, err)
			}
		})
	}
	all.Wait()
	m.queue.Finish(busy, queue.Result{})
	for name, ask := range map[string]func() error{"where": where, "why": why} {
		if err := ask(); err != nil {
			t.Errorf("%s, later: %v", name, err)
		}
	}
}

type imageStream struct {
	grpc.ServerStream
	refs []string
}

func (s *imageStream) Context() context.Context { return context.Background() }
func (s *imageStream) Send(x *adminv1.ImagesResponse) error {
	s.refs = append(s.refs, x.GetRef()+"@"+x.GetDigest())
	return nil
}

// TestImages_FindsPushes: beside a registry that sends no notifications, the list of a repository has all pushes, also those
// that moved a tag. After that, a digest is known, too. why does not take the old image for the newest.
func TestImages_FindsPushes(t *testing.T) { inWorld(t, testImagesFindsPushes) }

func testImagesFindsPushes(t *testing.T) {
	c := newCountingRegistry(t, embeddedRegistry(t))
	c.put(t, "app/new", "0", annotatedIndex("old"))
	m := newMaster(t, c.direct, "")
	m.cfg.Sweep.Interval = time.Hour
	m.start().waitReady()
	m.waitOldImages("app/new:0")
	s := m.admin
	lists := func(want ...string) {
		t.Helper()
		out := &imageStream{}
		if err := s.Images(&adminv1.ImagesRequest{Repository: "app/new"}, out); err != nil || !slices.Equal(out.refs, want) {
			t.Errorf("images: %q, %v; want %q", out.refs, err, want)
		}
	}
	lists()
	one, two := c.put(t, "app/new", "1", annotatedIndex("one")), c.put(t, "app/new", "2", annotatedIndex("two"))
	lists("app/new:1@"+one, "app/new:2@"+two)
	moved := c.put(t, "app/new", "1", annotatedIndex("moved"))
	lists("app/new:1@"+moved, "app/new:2@"+two)
	req := &adminv1.WhereRequest{Ref: "app/new@" + moved}
	if err := m.overview.ResolveNames(req); err != nil || req.GetRef() != "app/new:1" {
		t.Errorf("%v, %v", req, err)
	}
	again := c.put(t, "app/new", "2", annotatedIndex("moved, too"))
	if w, err := s.Why(t.Context(), &adminv1.WhyRequest{Ref: "app/new:2", Site: "hq-a"}); err != nil || w.GetDigest() != again {
		t.Errorf("why: %v, %v; want %s", w, err, again)
	}
	c.put(t, "app/seen", "1", annotatedIndex("seen"))
	if d, err := s.Describe(t.Context(), &adminv1.DescribeRequest{Name: "app/seen:1"}); err != nil || d.GetKind() != "ref" {
		t.Errorf("describe: %v, %v", d, err)
	}
}

// TestImages_Held: an image that waits for its wave is in the list of a group that has none yet, with its digest.
func TestImages_Held(t *testing.T) { inWorld(t, testImagesHeld) }

func testImagesHeld(t *testing.T) {
	tree := runTree(t, nil, "hq", "hq/gd")
	hq, gd := tree["hq"], tree["hq/gd"]
	hq.setStagedPolicy("prod/**")
	digest := hq.push("prod/web:1")
	gd.waitRefState("prod/web:1", "held")
	images := func() (all []*adminv1.ImagesResponse) {
		_ = gd.overview.Images(t.Context(), nil, nil, func(*catalogv1.Record) int64 { return 0 },
			func(x *adminv1.ImagesResponse) error { all = append(all, x); return nil })
		return all
	}
	if got := images(); len(got) != 1 || got[0].GetHeld() != digest || got[0].GetDigest() != "" || got[0].GetDeleted() {
		t.Errorf("%v", got)
	}
	at := hq.Node.Catalog().Position().GetRevision()
	hq.mustPropose(&catalogv1.Change{Kind: &catalogv1.Change_Unpublish{Unpublish: &catalogv1.Unpublish{Revision: at + 1, Expect: at, Repository: "prod/web", Tag: "1"}}})
	eventually(t, "the image is gone", func() error {
		if got := images(); len(got) > 0 {
			return fmt.Errorf("%v", got)
		}
		return nil
	})
}
