package integration

import (
	"fmt"
	"strings"
	"testing"

	"github.com/fanout-io/fanout/pkg/view"
)

// TestElection: while headquarters elects a root, the commands that people type wait for it instead of failing.
func TestElection(t *testing.T) {
	t.Parallel()
	sites := start(t, spec{name: "hq-a", group: "hq"}, spec{name: "hq-b", group: "hq"}, spec{name: "hq-c", group: "hq"})
	var root, other *site
	eventually(t, "a root", func() error {
		tree, err := ctlTextAndJSON[view.Tree](sites["hq-a"], "tree")
		if err == nil && (tree.NoRoot != "" || sites[tree.Groups[0].Root] == nil) {
			err = fmt.Errorf("%+v", tree)
		}
		if err == nil {
			root = sites[tree.Groups[0].Root]
		}
		return err
	})
	digest := push(t, root, "app/web:1", image(t, 1<<10, 1))
	for _, s := range sites {
		eventually(t, s.name+" has the image", func() error { return checkServes(t, s, "app/web:1", digest) })
		if s != root {
			other = s
		}
	}
	root.kill()
	if _, errs, code := other.ctlWithStderr("promote", "app/web:1@"+digest, "--as", "live", "--yes"); code != 0 {
		t.Errorf("promote: exit %d: %s", code, errs)
	}
	if out, errs, code := other.ctlWithStderr("why", "app/web:1", other.name); code != 0 || !strings.Contains(string(out), "is at "+other.name) {
		t.Errorf("why: exit %d: %s%s", code, out, errs)
	}
}
