package integration

import (
	"encoding/json"
	"errors"
	"fmt"
	"slices"
	"strings"
	"testing"

	ggcr "github.com/google/go-containerregistry/pkg/v1"
	"github.com/google/go-containerregistry/pkg/v1/empty"
	"github.com/google/go-containerregistry/pkg/v1/mutate"
	"github.com/google/go-containerregistry/pkg/v1/remote"

	"github.com/fanout-io/fanout/pkg/view"
)

// pushPlatforms pushes an index with an image for each architecture, and returns the digests of the index and
// of each image.
func pushPlatforms(t testing.TB, s *site, ref string, architectures ...string) (index string, images map[string]string) {
	t.Helper()
	images = map[string]string{}
	x := ggcr.ImageIndex(empty.Index)
	for _, arch := range architectures {
		img := image(t, 1<<12, 2)
		d, err := img.Digest()
		if err != nil {
			t.Fatal(err)
		}
		images[arch] = d.String()
		x = mutate.AppendManifests(x, mutate.IndexAddendum{Add: img, Descriptor: ggcr.Descriptor{Platform: &ggcr.Platform{OS: "linux", Architecture: arch}}})
	}
	if err := remote.WriteIndex(reference(t, s, ref), x); err != nil {
		t.Fatal(err)
	}
	d, err := x.Digest()
	if err != nil {
		t.Fatal(err)
	}
	return d.String(), images
}

// TestSomePlatforms: a province that wants one platform gets the index with its digest, and the image of only
// that platform. The city below still gets all platforms. When the province wants another platform, that one
// is delivered, too. If a registry accepts an index only with all its images, that is reported with a fix.
func TestSomePlatforms(t *testing.T) {
	t.Parallel()
	const often = "sweep: {interval: 2s}\n"
	sites := start(t,
		spec{name: "hq-a", group: "hq", extra: often, counted: true},
		spec{name: "gd-a", group: "hq/gd", extra: often + "subscribe: {platforms: [linux/amd64]}\n"},
		spec{name: "sz-a", group: "hq/gd/sz", extra: often},
		spec{name: "hn-a", group: "hq/hn", extra: often + "subscribe: {platforms: [linux/amd64]}\n", registry: true, distribution: true},
	)
	hq, gd, sz := sites["hq-a"], sites["gd-a"], sites["sz-a"]
	index, images := pushPlatforms(t, hq, "app/web:1", "amd64", "arm64", "s390x")
	waitServes(t, sz, "app/web:1", index)
	eventually(t, "the province shows the index", func() error { return checkServes(t, gd, "app/web:1", index) })
	has := func(s *site, want ...string) error {
		for arch, digest := range images {
			_, err := remote.Head(reference(t, s, "app/web@"+digest))
			if wanted := strings.Contains(strings.Join(want, " "), arch); wanted != (err == nil) {
				return fmt.Errorf("%s at %s: %v, wanted %t", arch, s.name, err, wanted)
			}
		}
		return nil
	}
	if err := has(gd, "amd64"); err != nil {
		t.Error(err)
	}
	requireIntact(t, gd, "app/web", images["amd64"])
	if out, code := hq.ctl("verify", "gd-a"); code != 0 {
		t.Errorf("verify: %d, %s", code, out)
	}
	eventually(t, "a registry that takes whole indexes only is reported", func() error {
		out, _ := hq.ctl("why", "app/web:1", "hn-a")
		if !strings.Contains(string(out), "only with all its platforms") || !strings.Contains(string(out), "remove subscribe.platforms") {
			return errors.New(string(out))
		}
		return nil
	})

	if _, out, code := hq.ctlWithStderr("promote", "app/web:1@"+images["arm64"], "--dry-run"); code == 0 || !strings.Contains(string(out), "is only platform linux/arm64 of app/web:1; promote the whole image as app/web:1") {
		t.Errorf("the digest of a platform is promoted: %d, %s", code, out)
	}
	alone, _ := pushPlatforms(t, hq, "app/ibm:1", "s390x")
	eventually(t, "the province shows an index of which it wants nothing", func() error { return checkServes(t, gd, "app/ibm:1", alone) })
	const why = "none of the platforms that gd-a subscribes to (linux/amd64)"
	eventually(t, "a site that has none of the platforms says so, and has nothing left to do", func() error {
		where, _ := hq.ctl("where", "app/ibm:1", "-o", "json")
		answer, _ := hq.ctl("why", "app/ibm:1", "gd-a")
		tree, _ := hq.ctl("tree", "hq/gd", "-o", "json")
		var doc struct{ Sites []view.Site }
		var all view.Tree
		if err := errors.Join(json.Unmarshal(where, &doc), json.Unmarshal(tree, &all)); err != nil {
			return err
		}
		i := slices.IndexFunc(doc.Sites, func(s view.Site) bool { return s.Site == "gd-a" })
		if s := doc.Sites[i]; s.State != "delivered" || s.Cause != "no-platform" || !strings.Contains(s.Summary, why) || s.Mend != "" {
			return fmt.Errorf("%+v", s)
		}
		if m := all.Groups[0].Members[0]; m.State != "synced" || m.Pending != 0 || m.Platforms != "linux/amd64" {
			return fmt.Errorf("%+v", m)
		}
		if !strings.Contains(string(answer), why) || !strings.Contains(string(answer), "Nothing is left to do") {
			return errors.New(string(answer))
		}
		return nil
	})

	gd.stop()
	gd.extra = strings.Replace(gd.extra, "[linux/amd64]", "[linux/amd64, linux/arm64]", 1)
	gd.start()
	gd.waitReady()
	eventually(t, "another platform comes", func() error { return has(gd, "amd64", "arm64") })
	requireIntact(t, gd, "app/web", images["arm64"])
	gd.stop()
	gd.extra = often
	gd.start()
	gd.waitReady()
	eventually(t, "all platforms come", func() error { return has(gd, "amd64", "arm64", "s390x") })
	waitServes(t, gd, "app/web:1", index)
}
