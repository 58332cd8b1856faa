package integration

import (
	"context"
	"encoding/json"
	"fmt"
	"io"
	"net"
	"net/http"
	"os"
	"path/filepath"
	"slices"
	"strings"
	"sync"
	"testing"
	"time"

	"github.com/google/go-cmp/cmp"
	ggcr "github.com/google/go-containerregistry/pkg/v1"
	"github.com/google/go-containerregistry/pkg/v1/empty"
	"github.com/google/go-containerregistry/pkg/v1/mutate"
	"github.com/google/go-containerregistry/pkg/v1/remote"
	"github.com/google/go-containerregistry/pkg/v1/types"

	"github.com/fanout-io/fanout/proto/fanout/admin/v1"
	"github.com/fanout-io/fanout/proto/fanout/catalog/v1"
)

// TestHarbor: two agents bring images from one real Harbor to another. They learn about pushes from Harbor's
// webhooks, because the sweep runs only once an hour here.
//
// The test needs two Harbors 2.x that run on this machine and can reach its loopback addresses. The first one
// is given by FANOUT_TEST_HARBOR_A_URL (http://HOST[:PORT]), FANOUT_TEST_HARBOR_A_USERNAME and
// FANOUT_TEST_HARBOR_A_PASSWORD, the second one by the same variables with B. The user must be an
// administrator, who creates the projects, rules and robot accounts of the test. All of them have unique
// names, and are removed at the end. Harbor B is read-only for a moment.
//
//	go test ./integration -run TestHarbor -v
func TestHarbor(t *testing.T) {
	secret := filepath.Join(t.TempDir(), "secret")
	if err := os.WriteFile(secret, []byte("Bearer hush\n"), 0o600); err != nil {
		t.Fatal(err)
	}
	p := harborPair(t, fmt.Sprintf("sweep: {interval: 1h}\nwebhook: {secretFile: %q}\n", secret))
	p.a.addWebhook(p.project, "http://"+p.hq.http+"/hooks/harbor", "Bearer hush", "Default", "PUSH_ARTIFACT", "DELETE_ARTIFACT")
	p.run(t,
		harborCase{"image into a project that is missing", harborMissingProject},
		harborCase{"index", harborIndex},
		harborCase{"tag of the cosign scheme", harborCosign},
		harborCase{"referrers", harborReferrers},
		harborCase{"tag pushed five times", harborMoved},
		harborCase{"own reads are no pulls", harborPulls},
		harborCase{"immutable tag", harborImmutable},
		harborCase{"quota", harborQuota},
		harborCase{"read-only", harborReadOnly},
		harborCase{"staged", harborStaged},
		harborCase{"agent killed in mid-blob", harborKilled},
		harborCase{"upload cut in mid-blob", harborCut},
	)
	if !t.Failed() {
		waitSiteState(t, p.hq, "gd-a", "synced")
	}
}

func harborMissingProject(t *testing.T, p *pair) {
	ref := p.repo("team/web:1.0")
	digest := p.a.push(ref, image(t, 1<<20, 3))
	begin := time.Now()
	p.b.waitServes(ref, digest)
	t.Logf("shown %s after the end of the push", time.Since(begin).Round(time.Millisecond))
	p.b.waitComplete(ref, digest)
	p.hq.waitDeliveredEverywhere(ref, digest)
	var made struct{ Metadata struct{ Public string } }
	p.b.api("GET", "/projects/"+p.project, nil, &made)
	if made.Metadata.Public != "false" {
		t.Errorf("the project was made public: %+v", made)
	}
}

func harborIndex(t *testing.T, p *pair) {
	var idx ggcr.ImageIndex = empty.Index
	for _, arch := range []string{"amd64", "arm64", "s390x", "ppc64le"} {
		img := image(t, 1<<16, 2)
		cfg, err := img.ConfigFile()
		if err != nil {
			t.Fatal(err)
		}
		cfg = cfg.DeepCopy()
		cfg.OS, cfg.Architecture = "linux", arch
		if img, err = mutate.ConfigFile(img, cfg); err != nil {
			t.Fatal(err)
		}
		idx = mutate.AppendManifests(idx, mutate.IndexAddendum{
			Add: img, Descriptor: ggcr.Descriptor{Platform: &ggcr.Platform{OS: "linux", Architecture: arch}},
		})
	}
	ref := p.repo("multi:1")
	p.b.waitComplete(ref, p.a.push(ref, mutate.IndexMediaType(idx, types.OCIImageIndex)))
}

func harborCosign(t *testing.T, p *pair) {
	ref := p.repo("signed:1")
	digest := p.a.push(ref, image(t, 1<<12, 1))
	p.b.waitServes(ref, digest)
	// Like cosign: the tag is made from the digest of the signed image.
	tag := p.repo("signed:") + strings.Replace(digest, ":", "-", 1) + ".sig"
	sig := manifestOver(t, p.a, p.repo("signed"), "", "application/vnd.dev.cosign.simplesigning.v1+json", "{}", `{"critical": 1}`)
	p.b.waitServes(tag, p.a.push(tag, sig))
	for _, h := range []*realHarbor{p.a, p.b} {
		if got := h.accessories(p.project, "signed", digest); !slices.Equal(got, []string{sig.digest()}) {
			t.Errorf("%s shows accessories %v, want %s", h.addr, got, sig.digest())
		}
	}
}

func harborReferrers(t *testing.T, p *pair) {
	ref := p.repo("attested:1")
	img := image(t, 1<<12, 1)
	content, err := img.RawManifest()
	if err != nil {
		t.Fatal(err)
	}
	digest := digestOf(content)
	var want []string
	attach := func(words string) {
		more := fmt.Sprintf(`"artifactType": "application/vnd.example.sbom", "subject": {"mediaType": %q, "digest": %q, "size": %d},`,
			types.DockerManifestSchema2, digest, len(content))
		m := manifestOver(t, p.a, p.repo("attested"), more, "application/vnd.example.sbom.v1", "{}", words)
		if err := remote.Put(p.a.reference(ref).Context().Digest(m.digest()), m, p.a.auth()); err != nil {
			t.Fatal(err)
		}
		want = append(want, m.digest())
		slices.Sort(want)
	}
	shown := func(h *realHarbor) error {
		idx, err := remote.Referrers(h.reference(ref).Context().Digest(digest), h.auth())
		if err != nil {
			return err
		}
		list, err := idx.IndexManifest()
		if err != nil {
			return err
		}
		var got []string
		for _, d := range list.Manifests {
			got = append(got, d.Digest.String())
		}
		slices.Sort(got)
		if diff := cmp.Diff(want, got); diff != "" {
			return fmt.Errorf("referrers (-want +got):\n%s", diff)
		}
		return nil
	}
	attach("before the image itself")
	p.a.push(ref, img)
	p.b.waitServes(ref, digest)
	eventually(t, "B lists the referrer", func() error { return shown(p.b) })
	attach("when the image is delivered")
	eventually(t, "B lists both referrers", func() error { return shown(p.b) })
	if got := p.b.accessories(p.project, "attested", digest); !slices.Equal(got, want) {
		t.Errorf("B shows accessories %v, want %v", got, want)
	}
}

func harborMoved(t *testing.T, p *pair) {
	ref := p.repo("moved:latest")
	var last string
	for range 5 {
		last = p.a.push(ref, image(t, 1<<14, 1))
	}
	p.hq.waitDeliveredEverywhere(ref, last)
	p.b.waitComplete(ref, last)
}

// harborPulls: Harbor counts and reports only the pull by a client, although the agents read the image at
// both ends.
func harborPulls(t *testing.T, p *pair) {
	l, err := net.Listen("tcp", "127.0.0.1:0")
	if err != nil {
		t.Fatal(err)
	}
	var mu sync.Mutex
	var pulled []string
	srv := &http.Server{ReadHeaderTimeout: time.Second, Handler: http.HandlerFunc(func(_ http.ResponseWriter, r *http.Request) {
		var hook struct {
			Data struct {
				Repository struct {
					Name string `json:"repo_full_name"`
				}
			} `json:"event_data"`
		}
		body, _ := io.ReadAll(r.Body)
		if json.Unmarshal(body, &hook) == nil && hook.Data.Repository.Name == p.repo("pulled") {
			mu.Lock()
			defer mu.Unlock()
			pulled = append(pulled, string(body))
		}
	})}
	go func() { _ = srv.Serve(l) }()
	defer srv.Close()
	p.a.addWebhook(p.project, "http://"+l.Addr().String(), "", "Default", "PULL_ARTIFACT")

	ref := p.repo("pulled:1")
	digest := p.a.push(ref, image(t, 1<<14, 2))
	p.b.waitServes(ref, digest)
	p.hq.waitDeliveredEverywhere(ref, digest)
	if _, err := remote.Get(p.a.reference(ref), p.a.auth()); err != nil {
		t.Fatal(err)
	}
	eventually(t, "the client's pull is reported and counted", func() error {
		mu.Lock()
		defer mu.Unlock()
		if n := p.a.pullCount(p.project, "pulled"); n == 0 || len(pulled) == 0 {
			return fmt.Errorf("%d counted, %d reported", n, len(pulled))
		}
		return nil
	})
	mu.Lock()
	defer mu.Unlock()
	if n := p.a.pullCount(p.project, "pulled"); n != 1 || len(pulled) != 1 {
		t.Errorf("A counted %d pulls and reported %d, want the client's alone: %s", n, len(pulled), pulled)
	}
	if n := p.b.pullCount(p.project, "pulled"); n != 0 {
		t.Errorf("B counted %d pulls", n)
	}
}

func harborImmutable(t *testing.T, p *pair) {
	ref, other := p.repo("fixed:1"), p.repo("fixed:2")
	p.b.waitServes(ref, p.a.push(ref, image(t, 1<<14, 1)))
	remove := p.b.makeImmutable(p.project, "1")
	img := image(t, 1<<14, 1)
	digest := p.a.push(ref, img)
	waitRefFailed(t, p.hq, "gd-a", ref, "412", "PRECONDITION", "configured as immutable")
	waitSiteState(t, p.hq, "gd-a", "degraded", "fixed:1: ", "412", "PRECONDITION", "next attempt")
	p.a.push(other, img)
	p.b.waitComplete(other, digest)
	remove()
	p.b.waitComplete(ref, digest)
}

func harborQuota(t *testing.T, p *pair) {
	small := p.quotaProject()
	p.a.createProject(small, -1)
	p.b.createProject(small, 1<<20)
	p.a.addWebhook(small, "http://"+p.hq.http+"/hooks/harbor", "Bearer hush", "CloudEvents", "PUSH_ARTIFACT")
	const size = 4 * mib
	before := p.hq.link.down.Load()
	digest := p.a.push(small+"/app:1", image(t, size/2, 2))
	waitRefFailed(t, p.hq, "gd-a", small+"/app:1", "403", "DENIED", "exceed the configured upper limit of 1.0 MiB")
	waitSiteState(t, p.hq, "gd-a", "degraded", small+"/app:1: ", "403", "DENIED", "next attempt")
	other := p.a.push(p.repo("roomy:1"), image(t, 1<<14, 1))
	p.b.waitServes(p.repo("roomy:1"), other)
	p.b.setQuota(small, -1)
	p.b.waitComplete(small+"/app:1", digest)
	// The number of attempts doesn't matter, because the spool keeps what has arrived.
	requireBytesBetween(t, "over the link, the quota in the way", p.hq.link.down.Load()-before, size, maxLinkBytes(size+1<<14))
}

func harborReadOnly(t *testing.T, p *pair) {
	p.b.setReadOnly(true)
	writable := sync.OnceFunc(func() { p.b.setReadOnly(false) })
	defer writable()
	eventually(t, "B is read-only", func() error {
		err := remote.Put(p.b.reference(p.repo("probe:1")), empty.Image, p.b.auth())
		if err == nil || !strings.Contains(err.Error(), "read only") {
			return fmt.Errorf("a push gives: %v", err)
		}
		return nil
	})
	ref := p.repo("late:1")
	digest := p.a.push(ref, image(t, 1<<14, 1))
	waitRefFailed(t, p.hq, "gd-a", ref, "403", "DENIED", "read only mode")
	writable()
	p.b.waitComplete(ref, digest)
}

// harborStaged: with a policy for staging, B has the content under a hold, and no tag until the promotion. A
// rollback restores the previous content of a tag, and removes a tag that was new.
func harborStaged(t *testing.T, p *pair) {
	const most = chatter
	ref, fresh := p.repo("staged/web:stable"), p.repo("staged/web:2.0")
	was := p.a.push(ref, image(t, 1<<16, 1))
	p.b.waitComplete(ref, was)
	prom := promotionAt(t, p.hq)
	prom.ask("policies", func(ctx context.Context, c adminv1.AdminServiceClient) error {
		_, err := c.SetPolicies(ctx, &adminv1.SetPoliciesRequest{Policies: []*catalogv1.Policy{{Name: "releases", Repositories: []string{p.project + "/staged/**"}, Delivery: "staged"}}})
		return err
	})
	img := image(t, 2*mib, 2)
	is := p.a.push(ref, img)
	if digest := p.a.push(fresh, img); digest != is {
		t.Fatalf("one image has the digests %s and %s", is, digest)
	}
	p.hq.waitStaged(ref, "gd-a")
	p.hq.waitStaged(fresh, "gd-a")
	p.waitTags("staged/web", "stable")
	p.b.waitServes(ref, was)
	crossed := func(what string, do func()) {
		t.Helper()
		before := p.hq.link.down.Load()
		do()
		n := p.hq.link.down.Load() - before
		t.Logf("%s: %d bytes down the link", what, n)
		if n == 0 || n > most {
			t.Errorf("%s: %d bytes down the link, want some and at most %d", what, n, most)
		}
	}
	crossed("promotion", func() {
		prom.begin(planOf(`{name: all, groups: ["**"]}`), "", ref, fresh)
		prom.waitPhase("succeeded", 1)
		p.b.waitComplete(ref, is)
		p.b.waitServes(fresh, is)
	})
	crossed("rollback", func() {
		prom.steer("rollback")
		prom.waitPhase("rolled-back", 1)
		p.b.waitServes(ref, was)
		p.waitTags("staged/web", "stable")
	})
}

func harborKilled(t *testing.T, p *pair) {
	const size = 16 * mib
	link := p.hq.link
	link.throttle(8 * mib)
	defer link.unthrottle()
	before := link.down.Load()
	ref := p.repo("big:1")
	digest := p.a.push(ref, image(t, size, 1))
	link.waitCarried(t, before, 6*mib)
	p.gd.kill()
	if n := link.down.Load() - before; n > 12*mib {
		t.Errorf("%d bytes had crossed already: killed too late to show anything", n)
	}
	link.unthrottle()
	p.gd.start()
	p.b.waitComplete(ref, digest)
	requireBytesBetween(t, "over the link, killed", link.down.Load()-before, size, maxLinkBytes(size)+streams*piece+buffered)
}

// harborCut: Harbor can't resume an upload after a broken connection. The agent sends the blob to its
// registry again, and fetches nothing over the link for that.
func harborCut(t *testing.T, p *pair) {
	const size = 24 * mib
	p.gd.waitReady()
	before, upBefore := p.hq.link.down.Load(), p.up.up.Load()
	p.up.limit.Store(upBefore + 14*mib)
	ref := p.repo("cut:1")
	digest := p.a.push(ref, image(t, size, 1))
	p.b.waitComplete(ref, digest)
	if p.up.limit.Load() != 0 {
		t.Error("nothing was cut")
	}
	requireBytesBetween(t, "over the link, the upload cut", p.hq.link.down.Load()-before, size, maxLinkBytes(size))
	t.Logf("sent to the registry: %d bytes for %d", p.up.up.Load()-upBefore, size)
}

// TestHarborBySweep: without webhooks, the sweep finds what was pushed, tagged and deleted. Harbor sends no
// webhooks for tags that are created or deleted with its API.
func TestHarborBySweep(t *testing.T) {
	p := harborPair(t, "sweep: {interval: 2s}\npublish: {deletes: propagate}\n")
	ref := p.repo("swept/web:1")
	digest := p.a.push(ref, image(t, 1<<16, 2))
	p.b.waitComplete(ref, digest)
	next := p.a.push(ref, image(t, 1<<16, 2))
	p.b.waitComplete(ref, next)

	artifact := "/projects/" + p.project + "/repositories/" + escape("swept/web") + "/artifacts/" + next
	p.a.api("POST", artifact+"/tags", map[string]string{"name": "stable"}, nil, http.StatusCreated)
	p.b.waitServes(p.repo("swept/web:stable"), next)
	p.a.api("DELETE", artifact+"/tags/stable", nil, nil, http.StatusOK)
	eventually(t, "the tag goes at B", func() error {
		tags, err := remote.List(p.b.reference(ref).Context(), p.b.auth())
		tags = slices.DeleteFunc(tags, func(tag string) bool { return strings.HasPrefix(tag, "fanout-hold.") }) // kept so that the deletion can be undone
		if err == nil && !slices.Equal(tags, []string{"1"}) {
			err = fmt.Errorf("it shows tags %v", tags)
		}
		return err
	})
	p.b.waitServes(ref, next)
}
