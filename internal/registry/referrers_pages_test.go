package registry_test

import (
	"fmt"
	"net/http"
	"sync/atomic"
	"testing"

	"github.com/fanout-io/fanout/internal/registry"
)

// TestListReferrers_EndlessEmptyPages: the client gives up although no page repeats, and the list does not grow.
func TestListReferrers_EndlessEmptyPages(t *testing.T) {
	var pages atomic.Int64
	c := serve(t, func(w http.ResponseWriter, r *http.Request) {
		if n := pages.Add(1); n < 1000 {
			w.Header().Set("Link", fmt.Sprintf(`<%s?page=%d>; rel="next"`, r.URL.Path, n))
		}
		w.Header().Set("Content-Type", registry.MediaTypeOCIIndex)
		fmt.Fprint(w, `{"schemaVersion":2,"manifests":[]}`)
	})
	_, err := c.ListReferrers(t.Context(), repo, registry.DigestOf(nil))
	wantWords(t, err, "does not end")
}
