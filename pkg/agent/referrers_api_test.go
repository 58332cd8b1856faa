package agent

import (
	"encoding/json"
	"errors"
	"fmt"
	"net/http"
	"slices"
	"testing"
	"time"

	"github.com/fanout-io/fanout/pkg/registry"
	"github.com/fanout-io/fanout/pkg/registry/registrytest"
)

// checkReferrersAPI checks that the site's referrers API lists exactly these referrers of a subject.
func (s *site) checkReferrersAPI(repo string, subject registry.Manifest, referrers ...registry.Manifest) error {
	url := "http://" + s.addr(5000) + "/v2/" + repo + "/referrers/" + subject.Digest
	req, err := http.NewRequestWithContext(s.t.Context(), http.MethodGet, url, nil)
	must(s.t, err)
	resp, err := s.http.Do(req)
	if err != nil {
		return err
	}
	defer resp.Body.Close()
	if resp.StatusCode != http.StatusOK {
		return errors.New(resp.Status)
	}

	var index struct{ Manifests []struct{ Digest string } }
	must(s.t, json.NewDecoder(resp.Body).Decode(&index))
	var got, want []string
	for _, entry := range index.Manifests {
		got = append(got, entry.Digest)
	}
	for _, m := range referrers {
		want = append(want, m.Digest)
	}
	slices.Sort(want)
	if !slices.Equal(got, want) {
		return fmt.Errorf("%s lists %v, want %v", s.name, got, want)
	}
	return nil
}

// A signature that is pushed after its image needs no sweep, also if it has a tag. A city lists neither the
// signatures of a staged image nor those of a purged one.
func TestReferrersAPI_FollowsTheImage(t *testing.T) { inWorld(t, testReferrersAPIFollowsTheImage) }

func testReferrersAPIFollowsTheImage(t *testing.T) {
	sites := start(t,
		spec{name: "hq", group: "hq", extra: "sweep: {interval: 24h}\n"},
		spec{name: "sz", group: "hq/sz", extra: "holds: {staged: private}\n"})
	hq, sz := sites["hq"], sites["sz"]
	hq.setStagedPolicy()
	img, staged := image(100, 1), image(101, 1)
	hq.push("prod/web:1", staged)
	stagedSignature := hq.sign("prod/web", staged.Manifest, "staged")
	sz.waitServes("app/web:1", hq.push("app/web:1", img))
	time.Sleep(time.Minute)

	signature := hq.sign("app/web", img.Manifest, "by digest")
	time.Sleep(time.Minute)
	must(t, sz.checkReferrersAPI("app/web", img.Manifest, signature))
	tagged := registrytest.NewArtifact("application/vnd.example.sbom", "by tag", &img.Manifest)
	hq.push("app/web:sbom", tagged)
	time.Sleep(time.Minute)
	must(t, sz.checkReferrersAPI("app/web", img.Manifest, signature, tagged.Manifest))

	must(t, sz.checkReferrersAPI("prod/web", staged.Manifest))
	hq.promote("prod/web:1", "live", everyGroup).waitPhase("succeeded", 1)
	must(t, sz.checkReferrersAPI("prod/web", staged.Manifest, stagedSignature))

	purged := image(102, 1)
	hq.push("app/leaked:1", purged)
	sz.waitReferrers("app/leaked", purged.Manifest, hq.sign("app/leaked", purged.Manifest, "purged"))
	hq.purge("app/leaked:1")
	for _, s := range []*site{hq, sz} {
		eventually(t, "the signature is purged", func() error { return s.checkReferrersAPI("app/leaked", purged.Manifest) })
	}
}

func TestReferrersAPI_OnDemand(t *testing.T) { inWorld(t, testReferrersAPIOnDemand) }

func testReferrersAPIOnDemand(t *testing.T) {
	d := startDemandTree(t, spec{name: "sz", group: "hq/gd/sz", extra: "holds: {staged: private}\n"})
	d.hq.setStagedPolicy()
	old, unasked, kept, staged := image(101, 1), image(102, 1), image(103, 1), image(104, 1)
	var signature registry.Manifest
	d.whileAway(func() {
		d.hq.push("prod/web:1", staged)
		d.hq.sign("prod/web", staged.Manifest, "staged")
		d.hq.push("app/web:1", old)
		signature = d.hq.sign("app/web", old.Manifest, "signed")
		d.hq.push("app/web:2", unasked)
		time.Sleep(5 * time.Second)
		d.hq.push("app/web:3", kept)
	})
	must(t, d.sz.checkReferrersAPI("app/web", old.Manifest, signature))
	must(t, d.sz.checkReferrersAPI("prod/web", staged.Manifest))

	// Without a link, the city does not claim that an image is unsigned unless it knows that.
	d.gd.linkTo(d.sz).Cut()
	time.Sleep(time.Minute)
	must(t, d.sz.checkReferrersAPI("app/web", old.Manifest, signature))
	must(t, d.sz.checkReferrersAPI("app/web", kept.Manifest))
	must(t, checkContains(fmt.Sprint(d.sz.checkReferrersAPI("app/web", unasked.Manifest)), "503"))
}
