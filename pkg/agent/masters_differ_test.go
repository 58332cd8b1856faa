package agent

import (
	"fmt"
	"slices"
	"testing"
	"time"

	adminv1 "github.com/fanout-io/fanout/proto/fanout/admin/v1"

	"github.com/fanout-io/fanout/pkg/registry/harbortest"
	"github.com/fanout-io/fanout/pkg/view"
)

// harborPair is a headquarters with two Harbors and a witness.
type harborPair struct {
	t             *testing.T
	a, b, witness *site
}

func startHarborPair(t *testing.T) harborPair {
	sites := start(t,
		spec{name: "hq-a", group: "hq", fake: true, harbor: true, webhooks: true},
		spec{name: "hq-b", group: "hq", fake: true, harbor: true, webhooks: true},
		spec{name: "hq-w", group: "hq", extra: "registry: {type: none}\n"})
	h := harborPair{t, sites["hq-a"], sites["hq-b"], sites["hq-w"]}
	h.setPublic(h.a, true)
	h.setPublic(h.b, true)
	time.Sleep(time.Minute) // both get their markers
	return h
}

func (h harborPair) setPublic(s *site, public bool) {
	s.faulty.SetProject("shop", harbortest.Project{Metadata: map[string]string{"public": fmt.Sprint(public)}})
}

// push pushes a new image, and waits until both Harbors have it and their markers cover it.
func (h harborPair) push(at *site, ref string) string {
	h.t.Helper()
	digest := at.push(ref, image(1<<10, 1))
	h.bothShow(ref, digest)
	time.Sleep(15 * time.Second)
	return digest
}

func (h harborPair) bothShow(ref, digest string) {
	h.t.Helper()
	h.a.shows(ref, digest)
	h.b.shows(ref, digest)
}

// restoreUnnoticed restores the first Harbor, and collects the garbage that would have told its agent.
func (h harborPair) restoreUnnoticed(restore func()) {
	h.a.stop()
	restore()
	h.a.faulty.CollectGarbage()
	h.a.start()
	h.a.ready()
}

// awaitStatus waits until status lists exactly some causes, and has some words.
func (h harborPair) awaitStatus(limit time.Duration, causes []string, words ...string) {
	h.t.Helper()
	within(h.t, limit, fmt.Sprint("status lists ", causes), func() error {
		stream, err := h.witness.admin.Tree(h.t.Context(), &adminv1.TreeRequest{})
		if err != nil {
			return err
		}
		tree, err := stream.Recv()
		if err != nil {
			return err
		}
		status := view.StatusOf(view.TreeOf(tree), view.Rollouts{}, view.Conflicts{}, view.Deletions{})
		hasCause := func(p view.Problem, cause string) bool { return p.Cause == cause }
		if !slices.EqualFunc(status.Problems, causes, hasCause) {
			return fmt.Errorf("it lists %+v", status.Problems)
		}
		return says(status.Text(view.Style{}), words...)
	})
}

func (h harborPair) restoreAll(want uint32) {
	h.t.Helper()
	resp, err := h.b.admin.RestoreDeletions(h.t.Context(), &adminv1.RestoreDeletionsRequest{All: true})
	if err != nil || resp.GetSettled() != want {
		h.t.Fatalf("restored %v, want %d tags: %v", resp, want, err)
	}
}

func TestMastersDiffer_Visibility(t *testing.T) { inWorld(t, testMastersDifferVisibility) }

func testMastersDifferVisibility(t *testing.T) {
	h := startHarborPair(t)
	h.push(h.a, "shop/web:1")
	h.awaitStatus(time.Minute, nil)

	h.setPublic(h.a, false)
	h.awaitStatus(time.Minute, []string{"visibility-differs"},
		"the project shop is private at hq-a and public at hq-b", "make shop private at hq-b, or public at hq-a")
	h.setPublic(h.b, false)
	h.awaitStatus(time.Minute, nil)

	h.setPublic(h.a, true)
	h.awaitStatus(time.Minute, []string{"visibility-differs"}, "make shop private at hq-a, or public at hq-b")
	h.setPublic(h.b, true)
	h.awaitStatus(time.Minute, nil)
}

func TestMastersDiffer_LostTags(t *testing.T) { inWorld(t, testMastersDifferLostTags) }

func testMastersDifferLostTags(t *testing.T) {
	h := startHarborPair(t)
	h.push(h.a, "shop/web:1")
	restore := h.a.faulty.Backup()
	web, api := h.push(h.a, "shop/web:2"), h.push(h.b, "shop/api:1")
	h.restoreUnnoticed(restore)
	words := []string{"hq-a: its registry has lost 2 of the tags that are at hq-b", "$ fanoutctl deletions restore --all"}
	h.awaitStatus(time.Minute, []string{"tags-lost"}, words...)

	h.push(h.b, "shop/api:2")
	for _, s := range []*site{h.a, h.b, h.witness} {
		s.stop()
		s.start()
		s.ready()
	}
	time.Sleep(10 * time.Minute)
	h.awaitStatus(time.Minute, []string{"tags-lost"}, words...)
	list, err := h.a.admin.Deletions(t.Context(), &adminv1.DeletionsRequest{})
	must(t, err)
	must(t, says(view.DeletionsOf(list).Text(view.Style{}), "shop/web:2", "expiring (lost)", "2 tags lost"))
	allowed, err := h.a.admin.AllowDeletions(t.Context(), &adminv1.AllowDeletionsRequest{All: true})
	if err != nil || allowed.GetSettled() != 0 {
		t.Fatalf("allow --all must not delete lost tags everywhere: %v, %v", allowed, err)
	}

	h.restoreAll(2)
	h.bothShow("shop/web:2", web)
	h.bothShow("shop/api:1", api)
	h.awaitStatus(time.Minute, nil)
}

func TestMastersDiffer_IntendedDeletions(t *testing.T) {
	inWorld(t, testMastersDifferIntendedDeletions)
}

func testMastersDifferIntendedDeletions(t *testing.T) {
	h := startHarborPair(t)
	for _, tag := range []string{"1", "2", "3", "4"} {
		h.push(h.a, "shop/web:"+tag)
	}
	h.a.faulty.SetTag("shop/web", "1", "")
	h.a.faulty.SetTag("shop/web", "2", "")
	h.awaitStatus(10*time.Minute, []string{"tags-lost"}, "lost 2 of", "delete them at hq-b, too")
	h.b.faulty.SetTag("shop/web", "1", "")
	h.awaitStatus(10*time.Minute, []string{"tags-lost"}, "lost 1 of")
	_, err := h.a.admin.AllowDeletions(t.Context(), &adminv1.AllowDeletionsRequest{Refs: []string{"shop/web:2"}})
	must(t, err)
	h.awaitStatus(time.Minute, nil)

	// A retention rule deletes an old tag at one Harbor only. The agents are stopped, so that the days pass quickly.
	members := []*site{h.a, h.b, h.witness}
	for _, s := range members {
		s.stop()
	}
	time.Sleep(8 * 24 * time.Hour)
	for _, s := range members {
		s.start()
	}
	time.Sleep(5 * time.Minute)
	h.a.faulty.SetTag("shop/web", "3", "")
	within(t, 10*time.Minute, "the deletion is listed", func() error {
		list, _ := h.a.admin.Deletions(t.Context(), &adminv1.DeletionsRequest{})
		return says(list.String(), "shop/web:3")
	})
	h.awaitStatus(time.Minute, nil)
	h.restoreAll(0)
}
