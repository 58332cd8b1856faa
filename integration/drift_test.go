package integration

import (
	"encoding/json"
	"fmt"
	"testing"
	"time"

	"github.com/google/go-containerregistry/pkg/v1/remote"

	"github.com/fanout-io/fanout/pkg/view"
)

// TestDrift: tags are pushed, moved and deleted directly in the provinces. Each province reports that, and
// reacts as its configuration says. Tags that headquarters never had are left alone. The next push at
// headquarters is always delivered.
func TestDrift(t *testing.T) {
	t.Parallel()
	sites := start(t,
		spec{name: "hq-a", group: "hq"},
		spec{name: "re-a", group: "hq/re"},
		spec{name: "rp-a", group: "hq/rp", extra: "drift: {changed: report, deleted: report}\n"},
		spec{name: "ac-a", group: "hq/ac", extra: "drift: {changed: accept, deleted: accept}\n"},
	)
	hq := sites["hq-a"]
	provinces := []*site{sites["re-a"], sites["rp-a"], sites["ac-a"]}
	goes := push(t, hq, "app/web:goes", image(t, 1<<14, 1)) // the older one, since the newest image is put back
	hq.waitDeliveredEverywhere("app/web:goes", goes)
	changes := push(t, hq, "app/web:changes", image(t, 1<<14, 1))
	hq.waitDeliveredEverywhere("app/web:changes", changes)
	other, foreign := map[*site]string{}, map[*site]string{}
	for _, s := range provinces {
		other[s] = push(t, s, "app/web:changes", image(t, 1<<14, 1))
		foreign[s] = push(t, s, "local/x:1", image(t, 1<<14, 1))
		if err := remote.Delete(reference(t, s, "app/web:goes")); err != nil {
			t.Fatal(err)
		}
	}

	waitRefState(t, hq, "app/web:changes", "rp-a", "drifted", "changed here")
	waitRefState(t, hq, "app/web:goes", "rp-a", "drifted", "deleted here")
	waitSiteState(t, hq, "rp-a", "degraded", "2 refs differ")
	waitRefState(t, hq, "app/web:changes", "ac-a", "accepted", "changed here")
	waitRefState(t, hq, "app/web:goes", "ac-a", "accepted", "deleted here")
	if v, code := hq.verify("ac-a", "ac-a"); code != 0 || v.State != "accepted" || len(v.Differences) != 2 {
		t.Errorf("verify where differences are accepted: exit %d, %+v", code, v)
	}
	if v, code := hq.verify("rp-a", "rp-a"); code != 4 || v.State != "different" {
		t.Errorf("verify where differences are reported: exit %d, %+v", code, v)
	}
	waitSiteState(t, hq, "ac-a", "synced")
	eventually(t, "nothing is left to do where differences are accepted", func() error {
		tree, err := ctlTextAndJSON[view.Tree](hq, "tree")
		if err != nil {
			return err
		}
		for _, g := range tree.Groups {
			for _, m := range g.Members {
				if m.Site == "ac-a" && m.Pending == 0 {
					return nil
				}
			}
		}
		return fmt.Errorf("%+v", tree.Groups)
	})
	waitRefState(t, hq, "app/web:changes", "re-a", "delivered")
	waitRefState(t, hq, "app/web:goes", "re-a", "delivered")
	waitSiteState(t, hq, "re-a", "synced")
	waitServes(t, sites["re-a"], "app/web:changes", changes)
	waitServes(t, sites["re-a"], "app/web:goes", goes)
	for _, s := range provinces[1:] {
		waitServes(t, s, "app/web:changes", other[s])
		if err := checkGone(t, s, "app/web:goes"); err != nil {
			t.Error(err)
		}
		for _, w := range hq.where("app/web:changes") {
			if w.Site == s.name && w.Digest != other[s] {
				t.Errorf("where: %+v, and it shows %s", w, other[s])
			}
		}
	}
	// A publish with --wait does not wait for tags that stay as they are.
	if out, code := hq.ctl("publish", "app/web:changes", "--wait", "-o", "json"); code != 3 {
		t.Errorf("publish --wait: exit code %d, want 3: %s", code, out)
	} else {
		var receipt view.Publish
		if err := json.Unmarshal(out, &receipt); err != nil || receipt.Sites == nil {
			t.Fatalf("%v: %s", err, out)
		}
		for _, x := range *receipt.Sites {
			if x.State == "delivered" && (x.Since == nil || x.Since.After(time.Now())) {
				t.Errorf("the receipt has no time: %+v", x)
			}
		}
	}
	// A tag that was restored by hand counts as delivered.
	img, err := remote.Image(reference(t, hq, "app/web:changes"))
	if err != nil {
		t.Fatal(err)
	}
	push(t, sites["rp-a"], "app/web:changes", img)
	waitRefState(t, hq, "app/web:changes", "rp-a", "delivered")
	waitSiteState(t, hq, "rp-a", "degraded", "app/web:goes differs: ", "deleted")

	// The next push is delivered everywhere.
	for _, ref := range []string{"app/web:changes", "app/web:goes"} {
		hq.waitDeliveredEverywhere(ref, push(t, hq, ref, image(t, 1<<14, 1)))
	}
	for _, s := range provinces {
		waitServes(t, s, "local/x:1", foreign[s])
		waitSiteState(t, hq, s.name, "synced")
	}
	if err := checkGone(t, hq, "local/x:1"); err != nil {
		t.Error(err)
	}
}
