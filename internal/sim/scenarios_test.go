package sim

import (
	"fmt"
	"math/rand/v2"
	"testing"
	"time"

	"github.com/fanout-io/fanout/internal/world"
	"github.com/fanout-io/fanout/pkg/registry/registrytest"
)

// scenario runs a fixed script with the checks of the simulation.
func scenario(t *testing.T, f func(*sim)) {
	t.Parallel()
	simulate(t, 1, "go test ./internal/sim -artifacts -run "+t.Name(), f)
}

// TestHundredGroups runs headquarters, 9 provinces and 90 cities.
func TestHundredGroups(t *testing.T) {
	scenario(t, func(s *sim) {
		hq := s.addGroup(nil, "hq", groupSpec{registries: 2, witness: true})
		for p := range 9 {
			spec := groupSpec{registries: 1, rate: 10 * world.Mbit, delay: 20 * time.Millisecond}
			if p < 2 {
				spec.registries = 3
			}
			province := s.addGroup(hq, fmt.Sprint("p", p), spec)
			for c := range 10 {
				s.addGroup(province, fmt.Sprintf("p%dc%d", p, c),
					groupSpec{registries: 1, rate: 2 * world.Mbit, delay: 10 * time.Millisecond})
			}
		}
		s.start()
		r, web := rand.New(rand.NewPCG(1, 1)), s.ref("app/web:latest")
		cutOff, crashed := hq.children[0].uplink, hq.children[1]

		cutOff.Silence()
		s.publish(r, web, s.newImage(r, web, 400<<10))
		s.until("the image is on its way to the second province", func() error {
			return unless(crashed.uplink.Forward.Bytes() > 300<<10, "it is not")
		})
		root := s.root(crashed)
		s.disturb(crashed)()
		root.crash(true)
		s.sleep(time.Minute) // longer than a link may be silent
		if hq.children[0].children[0].sites[0].shows(web) != "" || crashed.children[0].sites[0].shows(web) == "" {
			s.fail("the image must be below the crashed root, and not behind the partition")
		}
		s.publish(r, web, s.newImage(r, web, 10<<10))
		cutOff.Heal()
		root.boot()
		s.converge()
	})
}

// TestSignatureReturnsBeforeTheTag: a registry has lost an image that the agent remembers. It refuses the tag and names
// the missing layers, but not the signature.
func TestSignatureReturnsBeforeTheTag(t *testing.T) {
	scenario(t, func(s *sim) {
		city := s.addGroup(s.addGroup(nil, "hq", groupSpec{registries: 1}), "city", groupSpec{registries: 1}).sites[0]
		s.start()
		r, first, second := rand.New(rand.NewPCG(1, 1)), s.ref("app/web:v1"), s.ref("app/web:v2")
		img := &image{repo: first.repo, blobs: map[string][]byte{}}
		img.top = img.add(registrytest.NewImage(1, []byte("layer")))
		img.signed = append(img.signed, img.add(registrytest.NewArtifact("application/x.signature", "ok", &img.top)))
		s.publish(r, first, s.register(img))
		s.converge()

		city.wipe()
		city.registry.Start()
		s.publish(r, second, img)
		s.converge()
	})
}
