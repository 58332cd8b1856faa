package integration

import (
	"errors"
	"fmt"
	"path/filepath"
	"strings"
	"testing"

	"github.com/google/go-containerregistry/pkg/name"
	"github.com/google/go-containerregistry/pkg/v1/remote"

	"github.com/fanout-io/fanout/pkg/registry/registrytest"
)

// TestOtherNamesAtASite: the registry of a province accepts only names below mirror/. With registry.names, it
// gets all images there, and the city below gets them under their original names. If another image already
// has the new name, the image waits until that one is gone. When the rules change, images are mounted under
// their new names, and stay under the old ones.
func TestOtherNamesAtASite(t *testing.T) {
	t.Parallel()
	const often = "sweep: {interval: 2s}\n"
	rules := `{match: "fanout/**", as: "mirror/fanout/**"}, {match: "library/**", as: "mirror/**"}`
	var double *registrytest.Double
	sites := start(t,
		spec{name: "hq-a", group: "hq", extra: often},
		spec{name: "gd-a", group: "hq/gd", registry: true, laid: func(s *site) {
			double = registrytest.NewDouble(t, "http://"+s.reg, registrytest.NamesBelow("mirror"))
			s.extra = fmt.Sprintf("%sregistry: {type: oci, url: %q, names: [%s]}\n", often, double.URL, rules)
		}},
		spec{name: "sz-a", group: "hq/gd/sz", extra: often},
	)
	hq, gd, sz := sites["hq-a"], sites["gd-a"], sites["sz-a"]
	app := push(t, hq, "library/team/app:1", image(t, 1<<12, 2))
	shows(t, gd, "mirror/team/app:1", app)
	shows(t, sz, "library/team/app:1", app)
	eventually(t, "where names the image as it is in the registry", func() error {
		var w struct {
			Sites []struct{ Site, State, RegistryRef string }
		}
		if _, err := hq.ask(&w, "where", "ref", "library/team/app:1"); err != nil {
			return err
		}
		for _, s := range w.Sites {
			if s.State != "delivered" || (s.Site == "gd-a") != (s.RegistryRef == "mirror/team/app:1") {
				return fmt.Errorf("%+v", s)
			}
		}
		return nil
	})
	if out, code := gd.ctl("verify", "gd-a"); code != 0 {
		t.Errorf("verify: %d, %s", code, out)
	}

	// Another image with that name.
	other := push(t, hq, "mirror/team/app:1", image(t, 1<<16, 1))
	shows(t, sz, "mirror/team/app:1", other)
	eventually(t, "the second image is refused", func() error {
		for _, s := range hq.where("mirror/team/app:1") {
			if s.Site == "gd-a" && s.State == "failed" && strings.Contains(s.Reason, "library/team/app") {
				return nil
			}
		}
		return errors.New("it is not")
	})
	shows(t, gd, "mirror/team/app:1", app)
	if out, code := hq.ctl("unpublish", "library/team/app:1"); code != 0 {
		t.Fatalf("unpublish: %s", out)
	}
	shows(t, gd, "mirror/team/app:1", other)

	// Other rules.
	web := push(t, hq, "library/web:1", image(t, 1<<12, 2))
	shows(t, gd, "mirror/web:1", web)
	gd.stop()
	gd.extra = strings.Replace(gd.extra, `as: "mirror/**"`, `as: "mirror/library/**"`, 1)
	double.Requests("")
	gd.start()
	gd.waitReady()
	shows(t, gd, "mirror/library/web:1", web)
	shows(t, gd, "mirror/web:1", web)
	for _, r := range double.Requests("/mirror/library/web/blobs/") {
		if r.Method == "PATCH" || r.Method == "PUT" {
			t.Errorf("a blob was sent again: %s", r)
		}
	}
	tag, err := name.NewTag(gd.reg+"/mirror/fanout/marker:x", name.Insecure)
	if err != nil {
		t.Fatal(err)
	}
	if tags, err := remote.List(tag.Context()); err != nil || len(tags) == 0 {
		t.Errorf("%s has no marker: %v", filepath.Base(gd.dir), err)
	}
}
