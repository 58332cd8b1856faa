package agent

import (
	"encoding/json"
	"errors"
	"fmt"
	"net/http"
	"slices"
	"strings"
	"testing"
	"time"

	"github.com/fanout-io/fanout/internal/app/install/backup"
	"github.com/fanout-io/fanout/internal/env"
	"github.com/fanout-io/fanout/pkg/config"
	"github.com/fanout-io/fanout/pkg/view"
)

// chatRoom receives messages as Slack does.
type chatRoom struct {
	t        *testing.T
	url      string
	messages chan string
}

func newChatRoom(t *testing.T) *chatRoom {
	c := &chatRoom{t: t, messages: make(chan string, 1000)}
	c.url = serveHTTP(t, http.HandlerFunc(func(_ http.ResponseWriter, r *http.Request) {
		var body struct{ Text string }
		if err := json.NewDecoder(r.Body).Decode(&body); err != nil {
			t.Error(err)
		}
		c.messages <- body.Text
	}))
	return c
}

// forProblems returns the line of a configuration that sends problems to the chat.
func (c *chatRoom) forProblems() string {
	return fmt.Sprintf("notify: [{url: %q, format: slack, about: problems}]\n", c.url)
}

// take returns the messages since its last call.
func (c *chatRoom) take() (messages []string) {
	for len(c.messages) > 0 {
		messages = append(messages, <-c.messages)
	}
	return messages
}

// requireNew compares the beginnings of the new messages, and returns them.
func (c *chatRoom) requireNew(want ...string) []string {
	c.t.Helper()
	got := c.take()
	if !slices.EqualFunc(got, want, strings.HasPrefix) {
		c.t.Fatalf("the chat got %q, want %q", got, want)
	}
	return got
}

func TestNotifications_Problems(t *testing.T) { inWorld(t, testNotificationsProblems) }

func testNotificationsProblems(t *testing.T) {
	all, hunan, releases, ownChat := newChatRoom(t), newChatRoom(t), newChatRoom(t), newChatRoom(t)
	atHQ := func(cfg *config.Config, _ *env.Env) {
		cfg.Notify = []config.Notify{
			{URL: all.url, Format: "slack", About: "problems"},
			{URL: hunan.url, Format: "slack", About: "problems", Group: "hq/hn"},
			{URL: releases.url, Format: "slack"},
		}
	}
	atHunan := func(cfg *config.Config, _ *env.Env) {
		cfg.Notify = []config.Notify{{URL: ownChat.url, Format: "slack", About: "problems"}}
	}
	sites := start(t, spec{name: "a", group: "hq", edit: atHQ}, spec{name: "b", group: "hq", edit: atHQ},
		spec{name: "c", group: "hq", edit: atHQ}, spec{name: "gd", group: "hq/gd"}, spec{name: "sz", group: "hq/gd/sz"},
		spec{name: "hn", group: "hq/hn", edit: atHunan})
	a, b, c, gd := sites["a"], sites["b"], sites["c"], sites["gd"]
	a.becomeRoot()
	time.Sleep(5 * time.Minute)
	t.Logf("the problems of a new tree: %q", all.take())

	gd.kill()
	time.Sleep(5 * time.Minute)
	got := all.requireNew("fanout: error: unreachable: gd of hq/gd\nAffected groups: hq/gd/sz\n")
	if !strings.Contains(got[0], "Fix: start the agent of gd") {
		t.Errorf("the message has no fix: %s", got[0])
	}

	stepByStep(a.kill, a.start, b.becomeRoot)
	all.requireNew()

	gd.start()
	time.Sleep(5 * time.Minute)
	all.requireNew("fanout: ended: unreachable: gd of hq/gd\n")
	for _, other := range []*chatRoom{hunan, releases, ownChat} {
		other.requireNew()
	}

	for _, s := range []*site{a, b, c} {
		s.kill()
	}
	time.Sleep(5 * time.Minute)
	ownChat.requireNew("fanout: error: no-parent: ")
}

func TestNotifications_DoctorFindsSilentTargets(t *testing.T) {
	inWorld(t, func(t *testing.T) {
		revoked := serveHTTP(t, http.NotFoundHandler())
		targets := fmt.Sprintf(`notify:
- {url: "%[1]s/hush1", format: slack, about: problems, group: hq/gd}
- {url: "%[1]s/hush2", format: slack, about: problems, group: hq/dg}
`, revoked)
		sites := start(t, spec{name: "hq", group: "hq", extra: targets}, spec{name: "gd", group: "hq/gd"})
		sites["hq"].waitSiteState("gd", "synced")
		sites["gd"].kill()
		time.Sleep(5 * time.Minute)
		sites["hq"].requireProblem("notification-fails", view.SeverityWarning, "status 404")
		checks := fmt.Sprint(sites["hq"].agent.doctor.Examine(t.Context()))
		for text, want := range map[string]bool{
			"group hq/dg, which is not": true, "group hq/gd, which is not": false, "failed: status 404": true, "hush": false,
		} {
			if strings.Contains(checks, text) != want {
				t.Errorf("%q should be there: %v; doctor says %s", text, want, checks)
			}
		}
	})
}

func TestNotifications_BackupsKeepFailing(t *testing.T) {
	inWorld(t, func(t *testing.T) {
		chat := newChatRoom(t)
		hq := start(t, spec{name: "hq", group: "hq", extra: chat.forProblems()})["hq"]
		time.Sleep(5 * time.Minute)
		chat.take()
		after := func(err error, want ...string) {
			t.Helper()
			must(t, err)
			time.Sleep(6 * time.Minute)
			chat.requireNew(want...)
		}
		dataDir, full := hq.agent.Config.DataDir, errors.New("the disk is full")
		after(backup.RecordFailure(dataDir, full))
		after(backup.RecordFailure(dataDir, full), "fanout: warning: backup-fails: hq of hq")
		after(backup.RecordSuccess(dataDir), "fanout: ended: backup-fails: hq of hq")
	})
}
