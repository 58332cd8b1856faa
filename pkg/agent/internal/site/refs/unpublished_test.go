package refs

import (
	"errors"
	"testing"
	"testing/synctest"
	"time"
)

// TestUnpublished: a push is reported as unpublished only if its first attempt takes long, and until it ends.
func TestUnpublished(t *testing.T) {
	synctest.Test(t, func(t *testing.T) {
		f := newFixture(t)
		f.BeginPublish(v1, Change{Revision: 3, Digest: "sha256:a"})
		if got := f.reports(); len(got) > 0 {
			t.Errorf("at once: %v", got)
		}
		time.Sleep(publishGrace)
		if got := f.reports(); got["app:v1"].GetReason() == "" {
			t.Errorf("later: %v", got)
		}
		next := time.Now().Add(time.Minute)
		f.Fail(v1, Failure{Err: errors.New("no"), Attempts: 1, NextAttempt: next})
		since := f.Unpublished(v1).GetSince().AsTime()
		f.BeginPublish(v1, Change{Revision: 4, Digest: "sha256:a"})
		if p := f.NextWork(v1); p.GetReason() != "no" || p.GetNextAttempt() != nil || p.GetRevision() != 4 || p.GetSince().AsTime() != since {
			t.Errorf("tried again: %v", p)
		}
		f.BeginPublish(v1, Change{Revision: 4, Digest: "sha256:b", At: next})
		if p := f.Unpublished(v1); p.GetAttempts() != 0 || !p.GetSince().AsTime().Equal(next) {
			t.Errorf("another push: %v", p)
		}
		if f.EndPublishReferrers(v1); f.Unpublished(v1) == nil {
			t.Error("its referrers have ended the push")
		}
		if f.EndPublish(v1, "sha256:b"); f.Unpublished(v1) != nil {
			t.Error("it is still there")
		}
		for _, end := range []func(){
			func() { f.EndPublishReferrers(v1) }, func() { f.EndPublish(v1, "sha256:c") }, func() { f.EndPublish(v1, "") },
		} {
			f.BeginPublish(v1, Change{Revision: 5, Digest: "sha256:b", Referrers: true})
			f.EndPublish(v1, "sha256:b")
			kept := f.Unpublished(v1) != nil
			if end(); !kept || f.Unpublished(v1) != nil || len(f.unpublished) != 0 {
				t.Error("new referrers must be kept until they are published or the tag changes")
			}
		}
	})
}
