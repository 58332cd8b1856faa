package agent

import (
	"fmt"
	"testing"
	"time"

	"github.com/fanout-io/fanout/proto/fanout/admin/v1"

	"github.com/fanout-io/fanout/pkg/harbor"
	"github.com/fanout-io/fanout/pkg/registry/harbortest"
	"github.com/fanout-io/fanout/pkg/view"
)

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
		s.waitReady()
	}
	time.Sleep(10 * time.Minute)
	h.awaitStatus(time.Minute, []string{"tags-lost"}, words...)
	list, err := h.a.admin.Deletions(t.Context(), &adminv1.DeletionsRequest{})
	must(t, err)
	must(t, checkContains(view.DeletionsOf(list).Text(view.Style{}), "shop/web:2", "expiring (lost)", "2 tags lost"))
	allowed, err := h.a.admin.AllowDeletions(t.Context(), &adminv1.AllowDeletionsRequest{All: true})
	if err != nil || allowed.GetSettled() != 0 {
		t.Fatalf("allow --all must not delete lost tags everywhere: %v, %v", allowed, err)
	}

	h.restoreAll(2)
	h.waitBothServe("shop/web:2", web)
	h.waitBothServe("shop/api:1", api)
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
		return checkContains(list.String(), "shop/web:3")
	})
	h.awaitStatus(time.Minute, nil)
	h.restoreAll(0)
}

func TestMastersDiffer_RobotsAndRules(t *testing.T) {
	inWorld(t, func(t *testing.T) {
		h := startHarborPair(t)
		createRobot := func(at *site, name string, rights ...harbor.Right) {
			admin, err := harbor.New(harbor.Config{URL: at.faulty.URL, Username: "admin", Password: harbortest.AdministratorPassword,
				Transport: at.faulty.Host.Env().Transport()})
			must(t, err)
			defer admin.Close()
			_, _, err = admin.CreateRobot(t.Context(), name, "", rights)
			must(t, err)
		}
		pull, push := harbor.Right{Resource: "repository", Action: "pull"}, harbor.Right{Resource: "repository", Action: "push"}
		const rules = `[{"template": "latestPushedK", "params": {"latestPushedK": %d}}]`
		createRobot(h.a, "builder", pull, push)
		h.a.faulty.SetRetention("shop", fmt.Sprintf(rules, 5))
		h.b.faulty.SetRetention("shop", fmt.Sprintf(rules, 50))
		h.awaitStatus(time.Minute, []string{"masters-differ"}, "robot$builder exists at hq-a, but not at hq-b",
			"retention policy of shop is not the same", "are not compared")

		createRobot(h.b, "builder", push, pull)
		h.b.faulty.SetRetention("shop", fmt.Sprintf(rules, 5))
		h.awaitStatus(time.Minute, nil)
	})
}
