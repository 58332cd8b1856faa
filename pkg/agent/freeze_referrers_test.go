package agent

import (
	"testing"
	"time"

	"github.com/fanout-io/fanout/pkg/registry"
	"github.com/fanout-io/fanout/proto/fanout/admin/v1"
	"github.com/fanout-io/fanout/proto/fanout/catalog/v1"
)

const frozenRef = "app/web:main"

// attestedImage is an image with an SBOM, which has a signature.
type attestedImage struct{ image, sbom, signature registry.Manifest }

func pushAttested(hq *site) attestedImage {
	img := image(100, 1)
	hq.push(frozenRef, img)
	sbom := hq.sign("app/web", img.Manifest, "sbom")
	return attestedImage{img.Manifest, sbom, hq.sign("app/web", sbom, "ok")}
}

func (a attestedImage) waitServedBy(s *site) {
	s.t.Helper()
	s.waitServes(frozenRef, a.image.Digest)
	s.waitReferrers("app/web", a.image, a.sbom)
	s.waitReferrers("app/web", a.sbom, a.signature)
}

// freezeBehind freezes the province after a change of the tag that the city has missed.
func freezeBehind(hq, city *site, change func()) attestedImage {
	had := pushAttested(hq)
	had.waitServedBy(city)
	city.stop()
	change()
	time.Sleep(time.Minute)
	hq.freezeGroup("hq/gd", 3*time.Hour)
	city.start()
	time.Sleep(time.Minute)
	city.waitServes(frozenRef, had.image.Digest)
	return had
}

// TestFreeze_BehindKeepsReferrers: a site that was behind gets its older image back with the referrers.
func TestFreeze_BehindKeepsReferrers(t *testing.T) {
	for _, c := range []struct {
		name           string
		wiped, deleted bool
	}{
		{name: "new machine"},
		{name: "wiped registry", wiped: true},
		{name: "deleted tag", wiped: true, deleted: true},
	} {
		t.Run(c.name, func(t *testing.T) {
			inWorld(t, func(t *testing.T) {
				hq, _, city := startWithCity(t, spec{fake: c.wiped})
				had := freezeBehind(hq, city, func() {
					if c.deleted {
						hq.unpublish(frozenRef)
					} else {
						hq.pushBuilds("app/web", "main")
					}
				})
				if c.wiped {
					city.faulty.Wipe()
					time.Sleep(5 * time.Minute)
				} else {
					city.destroy()
					city.start()
				}
				had.waitServedBy(city)
			})
		})
	}
}

// TestFreeze_ReferrersAreUnknown: the tag stays away for as long as headquarters can't list the referrers.
func TestFreeze_ReferrersAreUnknown(t *testing.T) {
	inWorld(t, func(t *testing.T) {
		hq, gd, city := startWithCity(t, spec{})
		had := freezeBehind(hq, city, func() { hq.pushBuilds("app/web", "main") })
		hq.stop()
		city.destroy()
		city.start()
		city.requireSettledTags("app/web", "")
		gd.waitSiteState(city.name, "degraded", frozenRef+" had before the freeze")
		hq.start()
		time.Sleep(5 * time.Minute)
		had.waitServedBy(city)
	})
}

// TestFreeze_ReturnHasReferrers: a rollback past a freeze brings the referrers of an image that the site never had. One
// member of headquarters has missed it, too.
func TestFreeze_ReturnHasReferrers(t *testing.T) {
	inWorld(t, func(t *testing.T) {
		all := start(t, spec{name: "hq-a", group: "hq"}, spec{name: "hq-b", group: "hq"}, spec{name: "hq-c", group: "hq"},
			spec{name: "gd-a", group: "hq/gd"})
		hq, behind := all["hq-b"], []*site{all["hq-a"], all["gd-a"]}
		for _, s := range behind {
			s.stop()
		}
		good := pushAttested(hq)
		good.waitServedBy(all["hq-c"])
		bad := hq.pushBuilds("app/web", "main")
		for _, s := range behind {
			s.start()
			s.waitServes(frozenRef, bad)
		}
		hq.freezeGroup("hq/gd", time.Hour)
		hq.pushBuilds("app/web", "main")
		back := &catalogv1.FrozenReturn{Repository: "app/web", Tag: "main", Digest: bad, Before: good.image.Digest}
		_, err := hq.admin.SetFreeze(t.Context(), &adminv1.SetFreezeRequest{
			Group: "hq/gd", Exception: &catalogv1.FreezeException{Rollout: "r1", Returns: []*catalogv1.FrozenReturn{back}}})
		must(t, err)
		good.waitServedBy(all["gd-a"])
	})
}
