package agent

import (
	"errors"
	"io"
	"net/http"
	"sync/atomic"
	"testing"

	"github.com/fanout-io/fanout/pkg/agent/internal/model/queue"
)

// TestAmended_TagBeingDeleted: while a registry deletes a tag, it may list it although it shows nothing. The agent does
// not take that for a lost manifest, which would undo the deletion.
func TestAmended_TagBeingDeleted(t *testing.T) { inWorld(t, testAmendedTagBeingDeleted) }

func testAmendedTagBeingDeleted(t *testing.T) {
	var deleting atomic.Bool
	proxy := proxyTo(t, embeddedRegistry(t))
	url := serveHTTP(t, http.HandlerFunc(func(w http.ResponseWriter, r *http.Request) {
		if deleting.Load() && r.URL.Path == "/v2/app/web/tags/list" {
			_, _ = io.WriteString(w, `{"name":"app/web","tags":["1"]}`)
			return
		}
		proxy.ServeHTTP(w, r)
	}))
	hq := runTree(t, map[string]*gate{"hq": {url: url}}, "hq")["hq"]
	const ref = "app/web:1"
	hq.push(ref)
	eventually(t, "it is published", func() error {
		st, _, err := hq.Store.RefState(ref)
		if err == nil && st.BaseRevision == 0 {
			err = errors.New("it is not")
		}
		return err
	})
	deleting.Store(true)
	must(t, hq.Registry.DeleteTag(t.Context(), "app/web", "1"))
	hq.queue.Add(queue.Key{Repository: "app/web", Tag: "1"})
	eventually(t, "the agent sees a tag that shows nothing", func() error {
		if digest := hq.servedDigest(ref); digest != "" {
			t.Fatalf("the tag was put back, and shows %s", digest)
		}
		if hq.refs.DisputedFor(refOf(ref), "") == 0 {
			return errors.New("it does not")
		}
		return nil
	})
	deleting.Store(false)
	until(t, "the record expires", func() bool { // publish.deletes is ignore: the tag stays absent here
		raw, _ := hq.desired.Record(refOf(ref))
		return raw.GetLifecycle().GetExpiredAt() != nil
	})
}
