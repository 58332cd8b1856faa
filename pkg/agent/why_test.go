package agent

import (
	"context"
	"errors"
	"fmt"
	"net/http"
	"os"
	"slices"
	"strings"
	"testing"
	"time"

	"google.golang.org/protobuf/types/known/timestamppb"

	"github.com/fanout-io/fanout/internal/names/cause"
	"github.com/fanout-io/fanout/pkg/agent/internal/testing/agenttest"
	"github.com/fanout-io/fanout/pkg/catalog"
	"github.com/fanout-io/fanout/pkg/registry/harbortest"
	"github.com/fanout-io/fanout/pkg/view"
	"github.com/fanout-io/fanout/proto/fanout/admin/v1"
	"github.com/fanout-io/fanout/proto/fanout/catalog/v1"
	"github.com/fanout-io/fanout/proto/fanout/tree/v1"
)

// refusal is a registry's answer to a delivery.
type refusal struct {
	name string
	ref  string
	turn func(*harborTree) (undo func())
	// before is pushed and delivered first, so that the next push replaces it.
	before bool
}

func fault(f harbortest.Fault) func(*harborTree) func() {
	return func(h *harborTree) func() { return h.harbor.AddFault(f) }
}

func project(name string, p harbortest.Project) func(*harborTree) func() {
	return func(h *harborTree) func() {
		h.harbor.SetProject(name, p)
		return func() { h.harbor.SetProject(name, harbortest.Project{}) }
	}
}

func knob(on func(*harbortest.Knobs, bool)) func(*harborTree) func() {
	return func(h *harborTree) func() {
		h.harbor.Turn(func(k *harbortest.Knobs) { on(k, true) })
		return func() { h.harbor.Turn(func(k *harbortest.Knobs) { on(k, false) }) }
	}
}

// refusals has the failures in docs/reference/causes.md that a registry can cause, as Harbor answers them.
var refusalsOfHarbor = []refusal{
	{name: "quota", ref: "quota/app:1", turn: project("quota", harbortest.Project{Quota: 2048})},
	{name: "missing-project", ref: "nobody/app:1", turn: knob(func(k *harbortest.Knobs, on bool) { k.NoProjectRight = on })},
	{name: "repository-missing", ref: "team/unmade:1", turn: fault(harbortest.Fault{Match: harbortest.On("POST", "/v2/team/unmade/blobs/"), Status: 404, Code: "NAME_UNKNOWN", Message: "The repository with name 'team/unmade' does not exist in the registry"})},
	{name: "repository-name", ref: "team/a/b/c:1", turn: fault(harbortest.Fault{Match: harbortest.On("", "/v2/team/a/b/c/"), Status: 400, Code: "NAME_INVALID", Message: "invalid repository name"})},
	{name: "project-name", ref: "my--team/app:1", turn: func(h *harborTree) func() { return func() { h.harbor.SetProject("my--team", harbortest.Project{}) } }},
	{name: "immutable-tag", ref: "fixed/app:1", before: true, turn: project("fixed", harbortest.Project{Immutable: []string{"fixed/app:*"}})},
	{name: "proxy-cache", ref: "cache/app:1", turn: project("cache", harbortest.Project{Proxy: true})},
	{name: "read-only", ref: "team/readonly:1", before: true, turn: knob(func(k *harbortest.Knobs, on bool) { k.ReadOnly = on })},
	{name: "rights", ref: "team/rights:1", turn: fault(harbortest.Fault{Match: harbortest.On("POST", "/v2/team/rights/blobs/uploads/"), Status: 403, Code: "DENIED", Message: "requested access to the resource is denied"})},
	{name: "rate-limited", ref: "team/limited:1", turn: fault(harbortest.Fault{Match: harbortest.On("PUT", "/v2/team/limited/manifests/"), Status: 429, Code: "TOOMANYREQUESTS", Message: "slow down", RetryAfter: "30"})},
	{name: "too-large", ref: "team/large:1", turn: fault(harbortest.Fault{Match: harbortest.On("", "/v2/team/large/blobs/uploads/"), Status: 413, ContentType: "text/html", Body: "<html>413 Request Entity Too Large</html>"})},
	{name: "server-error", ref: "team/broken:1", turn: fault(harbortest.Fault{Match: harbortest.On("PUT", "/v2/team/broken/manifests/"), Status: 500, Code: "UNKNOWN", Message: "unknown error"})},
	{name: "bad-gateway", ref: "team/gateway:1", turn: fault(harbortest.Fault{Match: harbortest.On("POST", "/v2/team/gateway/blobs/"), Status: 502, ContentType: "text/html", Body: "<html>502 Bad Gateway</html>"})},
	{name: "cut", ref: "team/cut:1", turn: fault(harbortest.Fault{Match: harbortest.On("PUT", "/v2/team/cut/manifests/"), CutAnswer: true})},
	{name: "manifest-invalid", ref: "team/invalid:1", turn: fault(harbortest.Fault{Match: harbortest.On("PUT", "/v2/team/invalid/manifests/"), Status: 400, Code: "MANIFEST_INVALID", Message: "manifest invalid: media type not allowed"})},
	{name: "digest-invalid", ref: "team/altered:1", turn: fault(harbortest.Fault{Match: harbortest.On("PUT", "/v2/team/altered/blobs/uploads/"), Status: 400, Code: "DIGEST_INVALID", Message: "provided digest did not match uploaded content"})},
	{name: "blob-unknown", ref: "team/lost:1", turn: fault(harbortest.Fault{Match: harbortest.On("PUT", "/v2/team/lost/manifests/"), Status: 400, Code: "MANIFEST_BLOB_UNKNOWN", Message: "blob unknown to registry"})},
	{name: "not-found", ref: "team/gone:1", turn: fault(harbortest.Fault{Match: harbortest.On("PUT", "/v2/team/gone/manifests/"), Status: 404, Code: "NAME_UNKNOWN", Message: "repository name not known to registry"})},
	{name: "credentials", ref: "team/password:1", before: true, turn: func(h *harborTree) func() {
		h.harbor.SetPassword("another")
		return func() {
			if err := os.WriteFile(h.passwordFile, []byte("another"), 0o600); err != nil {
				h.t.Error(err)
			}
		}
	}},
}

// TestWhy_Refusals: for each refusal of a registry, why names the cause, the registry's message, and a fix.
// When the cause is gone, the ref is delivered.
func TestWhy_Refusals(t *testing.T) {
	t.Parallel()
	for _, r := range refusalsOfHarbor {
		subtestInWorld(t, r.name, func(t *testing.T) {
			h := newHarborTree(t)
			h.harbor.SetProject("fixed", harbortest.Project{})
			if r.before {
				first := h.hq.push(r.ref)
				h.gd.waitServes(r.ref, first)
				h.gd.waitRefState(r.ref, "")
			}
			undo := r.turn(h)
			digest := h.hq.push(r.ref)
			h.gd.waitRefState(r.ref, "failed")
			h.hq.waitRefState(r.ref, "")
			var w *adminv1.WhyResponse
			eventually(t, "no attempt is running, and the site itself answers", func() error {
				w = h.hq.whyPublished(r.ref, "s1")
				if last := w.GetHops()[len(w.GetHops())-1]; last.GetState() != "failed" || !last.GetLive() {
					return fmt.Errorf("%v", last)
				}
				return nil
			})
			golden(t, r.name, agenttest.WhyText(w))
			undo()
			h.gd.queue.Hurry()
			h.gd.waitServes(r.ref, digest)
		})
	}
}

// TestWhy_RegistryHangs: while the first attempt waits for a registry that hangs, why reports that and a
// fix.
func TestWhy_RegistryHangs(t *testing.T) { inWorld(t, testWhyRegistryHangs) }

func testWhyRegistryHangs(t *testing.T) {
	oci := runTree(t, nil, "hq")["hq"] // the registry of the province
	g := newGate(t, "http://"+oci.reg)
	tree := runTree(t, map[string]*gate{"hq/gd": g}, "hq", "hq/gd")
	hq, gd := tree["hq"], tree["hq/gd"]
	let := g.blockRequests(t, func(*http.Request) bool { return true })
	digest := hq.push("app/web:1")
	hq.waitRefState("app/web:1", "")
	gd.waitRefState("app/web:1", "waiting")
	var text string
	eventually(t, "why reports it", func() error {
		gd.monitor.SetRegistryError(fmt.Errorf("ping registry: %w", context.DeadlineExceeded)) // as the check of the registry does some seconds later
		if text = agenttest.WhyText(hq.whyPublished("app/web:1", "s1")); !strings.Contains(text, "cause: registry-silent") {
			return errors.New(text)
		}
		return nil
	})
	golden(t, "registry-silent-at-first", text)
	let()
	gd.waitServes("app/web:1", digest)
}

// TestWhy_ContentFirst: if a site has only the content of a ref, why reports what its tag waits for.
func TestWhy_ContentFirst(t *testing.T) { inWorld(t, testWhyContentFirst) }

func testWhyContentFirst(t *testing.T) {
	g := newGate(t, embeddedRegistry(t))
	tree := runTree(t, map[string]*gate{"hq/gd": g}, "hq", "hq/gd")
	let := g.blockRequests(t, func(r *http.Request) bool {
		return r.Method != http.MethodGet && r.Method != http.MethodHead && strings.Contains(r.URL.Path, "/prod/web/")
	})
	hq := tree["hq"]
	hq.setStagedPolicy("prod/**")
	hq.push("prod/web:1")
	eventually(t, "the answer names the promotion", func() error {
		if raw, _ := hq.desired.Record(refOf("prod/web:1")); raw == nil {
			return errors.New("it is not published yet")
		}
		w := hq.why("prod/web:1", "s1")
		if !strings.Contains(w.GetAnswer(), "only the content for now: the tag waits for a promotion") {
			return fmt.Errorf("%v", w)
		}
		return nil
	})
	let()
	tree["hq/gd"].waitRefState("prod/web:1", "held")
}

// TestWhy_Waits: why explains waits that are not failures.
func TestWhy_Waits(t *testing.T) { inWorld(t, testWhyWaits) }

func testWhyWaits(t *testing.T) {
	g := newGate(t, embeddedRegistry(t))
	sites := runTree(t, map[string]*gate{"hq/gd/sz": g}, "hq", "hq/gd", "hq/gd/sz")
	hq, gd, sz := sites["hq"], sites["hq/gd"], sites["hq/gd/sz"]

	// The city waits for the province. Otherwise its requests could fill the province's spool first, and a receipt does
	// not count what the spool has already.
	let := g.blockRequests(t, func(*http.Request) bool { return true })
	digest := hq.push("app/web:1")
	gd.waitServes("app/web:1", digest)
	let()
	for _, l := range []*live{gd, sz} {
		l.waitServes("app/web:1", digest)
		l.waitRefState("app/web:1", "")
	}
	eventually(t, "the city has reported to headquarters", func() error {
		if !slices.ContainsFunc(hq.Node.Health().Sites, func(h *treev1.SiteHealth) bool { return h.GetSite() == "s2" }) {
			return errors.New("not yet")
		}
		return nil
	})
	eventually(t, "headquarters knows", func() error {
		if w := hq.why("app/web:1", "s2"); w.GetState() != "delivered" || w.GetHops()[2].GetReceipt().GetBytes() == 0 {
			return fmt.Errorf("%v", w)
		}
		return nil
	})
	golden(t, "delivered", agenttest.WhyText(hq.whyPublished("app/web:1", "s2")))
	golden(t, "pushed-there", agenttest.WhyText(hq.whyPublished("app/web:1", "s0")))
	golden(t, "below-headquarters", agenttest.WhyText(gd.why("app/web:1", "s2")))
	for name, site := range map[string]string{"group-without-root": gd.Config.Site, "group-without-root-above": "s2"} {
		alone, err := gd.admin.WhyWithoutLeader(t.Context(), catalog.Ref{Repository: "app/web", Tag: "1"},
			site, "group hq/gd has no root now: s9: connection refused")
		must(t, err)
		golden(t, name, agenttest.WhyText(alone))
	}
	if _, err := hq.admin.Why(t.Context(), &adminv1.WhyRequest{Ref: "app/wbe:1", Site: "s2"}); err == nil || !strings.Contains(err.Error(), "similar names: app/web:1") {
		t.Errorf("an unknown ref: %v", err)
	}
	if _, err := hq.admin.Why(t.Context(), &adminv1.WhyRequest{Ref: "app/web:1", Site: "s9"}); err == nil || !strings.Contains(err.Error(), "similar names: s0, s1, s2") {
		t.Errorf("an unknown site: %v", err)
	}

	hq.setStagedPolicy("prod/**")
	hq.push("prod/web:1")
	for _, l := range []*live{gd, sz} {
		l.waitRefState("prod/web:1", "held")
	}
	golden(t, "promotion", agenttest.WhyText(hq.whyPublished("prod/web:1", "s2")))
	eventually(t, "held refs are not pending work", func() error {
		for _, g := range hq.overview.Tree("").GetGroups() {
			for _, m := range g.GetMembers() {
				if m.GetPending() != 0 || m.GetState() != "synced" {
					return fmt.Errorf("%s is %s and has %d pending refs", m.GetSite(), m.GetState(), m.GetPending())
				}
			}
		}
		return nil
	})
	hq.promote("r1", []string{"prod/web:1"}, sameRef, "hq/gd", "hq/gd/sz")
	hq.proposeObservation("r1", "hq/gd", "staged")
	sz.waitRefState("prod/web:1", "held", "r1")
	gd.waitRefState("prod/web:1", "")
	hq.waitRefState("prod/web:1", "")
	golden(t, "wave", agenttest.WhyText(hq.why("prod/web:1", "s2")))
	golden(t, "wave-asked-below", agenttest.WhyText(gd.why("prod/web:1", "s2")))
	hq.steer("r1", "rollback")
	eventually(t, "the answer names the rollback, and does not advise to promote it", func() error {
		w := hq.why("prod/web:1", "s2")
		if !strings.Contains(w.GetAnswer(), "its newest image was rolled back by ") || strings.Contains(w.GetMend(), "fanoutctl promote") {
			return fmt.Errorf("%v", w)
		}
		return nil
	})

	gd.mustPropose(&catalogv1.Change{Kind: &catalogv1.Change_SetFreeze{SetFreeze: &catalogv1.SetFreeze{Freeze: &catalogv1.Freeze{
		Group: "hq/gd", Reason: "the fair", By: "user/li", Until: timestamppb.New(time.Now().Add(time.Hour)),
	}}}})
	eventually(t, "the city knows the freeze", func() error {
		if f := sz.Node.Catalog().Freezes(time.Now()); len(f) != 1 {
			return fmt.Errorf("it knows of %v", f)
		}
		return nil
	})
	hq.push("app/web:1")
	for _, l := range []*live{gd, sz} {
		l.waitRefState("app/web:1", "held", "frozen in hq/gd by user/li")
	}
	eventually(t, "headquarters reports it", func() error {
		if w := hq.why("app/web:1", "s2"); w.GetCause() != cause.Frozen {
			return fmt.Errorf("%v", w)
		}
		return nil
	})
	golden(t, "frozen", agenttest.WhyText(hq.whyPublished("app/web:1", "s2")))

	hq.mustPropose(&catalogv1.Change{Kind: &catalogv1.Change_NoteConflict{NoteConflict: &catalogv1.NoteConflict{Conflict: &catalogv1.Conflict{
		Repository: "app/web", Tag: "1", Target: &catalogv1.Descriptor{MediaType: "application/vnd.oci.image.manifest.v1+json", Digest: digest, Size: 1}, Site: "s9", Winner: "sha256:" + strings.Repeat("0", 64), Reason: "test",
	}}}})
	golden(t, "conflict", agenttest.WhyText(hq.why("app/web:1", "s0")))
}

// TestWhy_AdvisesTheUsualPromotion: the advice for a staged version moves the tag that the last promotion has moved.
func TestWhy_AdvisesTheUsualPromotion(t *testing.T) { inWorld(t, testWhyAdvisesTheUsualPromotion) }

func testWhyAdvisesTheUsualPromotion(t *testing.T) {
	sites := start(t, spec{name: "hq-a", group: "hq"}, spec{name: "gd-a", group: "hq/gd"})
	hq := sites["hq-a"]
	hq.setStagedPolicy()
	hq.push("prod/web:1", image(1<<10, 1))
	hq.waitRefStatus("prod/web:1", "gd-a", func(s view.Site) error { return checkContains(s.Summary, "not been promoted") })
	hq.promote("prod/web:1", "live", `{name: all, groups: ["**"]}`).waitPhase("succeeded", 1)

	hq.push("prod/web:2", image(2<<10, 1))
	hq.waitRefStatus("prod/web:2", "gd-a", func(s view.Site) error {
		return checkContains(s.Mend, "with the role publisher, run fanoutctl promote prod/web:2 --as live")
	})
}
