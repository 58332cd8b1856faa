package main

import (
	"fmt"
	"strings"
	"testing"
	"testing/synctest"
	"time"

	"github.com/fanout-io/fanout/pkg/view"
	adminv1 "github.com/fanout-io/fanout/proto/fanout/admin/v1"
	catalogv1 "github.com/fanout-io/fanout/proto/fanout/catalog/v1"
)

func TestProgress_ShortLog(t *testing.T) {
	synctest.Test(t, func(t *testing.T) {
		log := newLocked()
		p := newApp(nil, log, log, func(string) string { return "" }).newProgress([]string{"app:1"}, true)
		defer p.close()
		if p.update(0, &adminv1.PublishResponse{Message: "scanning"}); !strings.Contains(log.String(), "scanning") {
			t.Error("the log does not say why there is no revision yet")
		}
		for n := range uint32(330) {
			p.update(0, &adminv1.PublishResponse{Revision: 7, Sites: 330, Delivered: n, Message: "a note"})
			p.announce(0, "retrying")
			time.Sleep(5 * time.Second)
		}
		time.Sleep(time.Hour) // the state in which it is stuck appears without another update
		text := log.String()
		if strings.Count(text, "\n") > 10 || strings.Count(text, "a note") != 1 || !strings.HasSuffix(text, "329 of 330 sites\n") {
			t.Error(text)
		}
		if got := p.finish(0, "a note; another"); got != "another" {
			t.Errorf("the result has the notes %q", got)
		}
	})
}

func TestRolloutLog_Short(t *testing.T) {
	synctest.Test(t, func(t *testing.T) {
		log, l, r := newLocked(), &rolloutLog{}, release("running")
		for i := range 330 {
			r.Groups = append(r.Groups, &catalogv1.RolloutGroup{Group: fmt.Sprint("hq/g", i), Phase: []string{"succeeded", "failed"}[i%2]})
			if r.Reason = fmt.Sprint("waits for hq/g", i); i == 329 {
				r.Phase = "succeeded"
			}
			for _, line := range l.changes(view.RolloutOf(r, nil, new(time.Now())), log) {
				fmt.Fprintln(log, line)
			}
			time.Sleep(10 * time.Second)
		}
		text := log.String()
		if strings.Count(text, "\n") > 17 || !strings.Contains(text, "hq/g1: failed") || !strings.Contains(text, "7f3a9c2e4b: succeeded") {
			t.Error(text)
		}
	})
}

// TestRolloutLog_Canary: the log says once that the rollout waits for a canary, although its phase stays the same.
func TestRolloutLog_Canary(t *testing.T) {
	l, r := &rolloutLog{}, release("staging")
	defer l.pacer.Stop()
	next := func() string { return strings.Join(l.changes(view.RolloutOf(r, nil, nil), newLocked()), "\n") }
	next()
	r.Reason = "waits because no group has tested the release"
	r.Groups = append(r.Groups, &catalogv1.RolloutGroup{Group: "hq/a", Phase: "staging", Awaited: true})
	if got := next() + next(); strings.Count(got, r.Reason) != 1 {
		t.Errorf("the log has %q", got)
	}
}
