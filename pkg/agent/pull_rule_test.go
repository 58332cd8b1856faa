package agent

import (
	"fmt"
	"testing"

	"github.com/fanout-io/fanout/pkg/registry/harbortest"
)

// TestVulnerableImageIsReplaced: a Harbor project forbids to pull vulnerable images, so the agent can't
// read what a tag shows. The site still gets the next version, and a deletion.
func TestVulnerableImageIsReplaced(t *testing.T) { inWorld(t, testVulnerableImageIsReplaced) }

func testVulnerableImageIsReplaced(t *testing.T) {
	h := newHarborTree(t)
	const ref = "team/app:1"
	shows := func(digest string) {
		t.Helper()
		waitFor(t, "Harbor shows "+digest, func() error {
			if got := h.harbor.Tag("team/app", "1"); got != digest {
				return fmt.Errorf("it shows %q", got)
			}
			return nil
		})
		h.gd.state(ref, "")
	}
	shows(h.hq.push(ref))
	h.harbor.SetProject("team", harbortest.Project{Vulnerable: []string{"*"}}) // also the next one, until it is scanned
	shows(h.hq.push(ref))
	if w := h.hq.why(ref, "s1"); w.GetState() != "delivered" {
		t.Errorf("why reports %v", w)
	}
	_, rec := h.hq.desired.Record(at(ref))
	if _, err := h.hq.publisher.Unpublish(t.Context(), at(ref), rec, "", "user/li"); err != nil {
		t.Fatal(err)
	}
	shows("")
}
