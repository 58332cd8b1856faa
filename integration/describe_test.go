package integration

import (
	"fmt"
	"slices"
	"strings"
	"testing"

	"github.com/fanout-io/fanout/pkg/view"
)

// TestDescribe: headquarters and a province describe a group, a site and a ref, with the events of all agents
// concerned. The province can do so even while headquarters is down.
func TestDescribe(t *testing.T) {
	t.Parallel()
	hq, gd, _, _ := whyFabric(t)
	gd.waitWhy("team/app:1", "sz-a", causedBy("quota"))

	// seen checks what an agent above the city reports about it.
	seen := func(at *site) {
		t.Helper()
		eventually(t, at.name+" describes the city", func() error {
			d, err := ctlTextAndJSON[view.Describe](at, "describe", "sz-a")
			switch {
			case err != nil:
				return err
			case d.Kind != "site" || d.Group == nil || len(d.Group.Members) != 1 || d.Group.Members[0].Site != "sz-a" || d.Group.Members[0].Version == "":
				return fmt.Errorf("the site: %+v", d)
			case d.Pending == nil || len(*d.Pending) != 1 || (*d.Pending)[0].Ref != "team/app:1" || (*d.Pending)[0].Cause != "quota" || !strings.Contains((*d.Pending)[0].Mend, "raise the quota"):
				return fmt.Errorf("what is pending: %+v", d.Pending)
			case !slices.ContainsFunc(d.Events, func(e view.Event) bool { return e.Site == "sz-a" && e.Reason == "Failed" }):
				return fmt.Errorf("its events: %+v", d.Events)
			case len(d.Servers) != 1 || !d.Servers[0].Voter || d.Incarnation == "" || d.Servers[0].ID != "sz-a/"+d.Incarnation:
				return fmt.Errorf("its vote: %+v, incarnation %q; %q", d.Servers, d.Incarnation, d.Notes)
			}
			return nil
		})
		eventually(t, at.name+" describes the ref", func() error {
			d, err := ctlTextAndJSON[view.Describe](at, "describe", "ref/team/app:1")
			switch {
			case err != nil:
				return err
			case d.Kind != "ref" || d.Name != "team/app:1" || d.Record == nil || d.Record.Origin != "hq-a" || d.Record.Digest == "" || d.Sites == nil:
				return fmt.Errorf("the ref: %+v", d)
			case d.ImageBytes <= d.Record.Size:
				return fmt.Errorf("the image has %d bytes, and its manifest %d", d.ImageBytes, d.Record.Size)
			}
			for _, who := range []string{at.name, "sz-a"} {
				if !slices.ContainsFunc(d.Events, func(e view.Event) bool { return e.Site == who && e.Ref == "team/app:1" }) {
					return fmt.Errorf("no event of %s: %+v", who, d.Events)
				}
			}
			if slices.ContainsFunc(d.Events, func(e view.Event) bool { return e.Ref != "team/app:1" }) {
				return fmt.Errorf("events of others: %+v", d.Events)
			}
			return nil
		})
		eventually(t, at.name+" describes the city's group", func() error {
			d, err := ctlTextAndJSON[view.Describe](at, "describe", "hq/gd/sz")
			switch {
			case err != nil:
				return err
			case d.Kind != "group" || d.Group == nil || d.Group.Parent != "hq/gd" || d.Parents == nil || !slices.Equal(*d.Parents, []string{gd.advertised()}) || d.Subscription == nil || !d.Subscription.Everything:
				return fmt.Errorf("the group: %+v", d)
			case len(d.Servers) != 1 || d.Servers[0].Site != "sz-a" || d.Servers[0].Role != "root":
				return fmt.Errorf("its votes: %+v, %q", d.Servers, d.Notes)
			case slices.ContainsFunc(d.Events, func(e view.Event) bool { return e.Reason == "Detached" && strings.Contains(e.Message, "attach again") }):
				return fmt.Errorf("events report a loss that never happened: %+v", d.Events)
			case !slices.ContainsFunc(d.Events, func(e view.Event) bool {
				return e.Reason == "Attached" && strings.Contains(e.Message, "to hq/gd, by gd-a")
			}):
				return fmt.Errorf("its events: %+v", d.Events)
			}
			return nil
		})
	}
	seen(hq)
	seen(gd)
	if _, errs, code := hq.ctlWithStderr("describe", "team/ap:1"); code != 1 || !strings.Contains(string(errs), "similar names: team/app:1") {
		t.Errorf("of nothing that there is: exit %d: %s", code, errs)
	}
	for typed, want := range map[string]string{
		"site gd-x":     `no site "gd-x" is known here; 'fanoutctl tree' lists them; similar names: gd-a`,
		"site hq/gd":    "hq/gd is a group, not a site; run 'fanoutctl describe site gd-a'",
		"group gd-a":    "gd-a is a site of hq/gd, not a group",
		"ref team/ap:1": "similar names: team/app:1",
	} {
		_, errs, code := hq.ctlWithStderr(strings.Fields("describe " + typed)...)
		if code != 1 || !strings.Contains(string(errs), want) {
			t.Errorf("describe %s: exit %d: %s", typed, code, errs)
		}
	}

	// A client that follows a site's events at headquarters sees that the site's link was lost and restored,
	// although its request uses that link.
	news := hq.news(t, "--for", "site/gd-a")
	cut := func([]byte) bool { return false }
	hq.link.harm.Store(&cut)
	eventually(t, "that it can't be asked", func() error { return news.has("NotAsked", "gd") })
	eventually(t, "the province is alone", func() error {
		out, _ := gd.getDocument(nil, "events")
		return checkContains(string(out), `"Detached"`)
	})
	hq.link.harm.Store(nil)
	eventually(t, "what happened meanwhile", func() error { return news.has("Detached", "attached to no parent") })
	eventually(t, "that it is back", func() error { return news.has("Attached", "to hq, by hq-a") })

	hq.kill()
	seen(gd)
	eventually(t, "the province says that it is alone", func() error {
		d, err := ctlTextAndJSON[view.Describe](gd, "describe", "hq/gd")
		if err != nil || d.Group == nil || d.Group.DetachedSince == nil || len(d.Notes) == 0 {
			return fmt.Errorf("%v: %+v", err, d)
		}
		return nil
	})
}
