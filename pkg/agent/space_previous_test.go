package agent

import (
	"testing"
	"time"

	adminv1 "github.com/fanout-io/fanout/proto/fanout/admin/v1"

	"github.com/fanout-io/fanout/internal/testing/world"
	"github.com/fanout-io/fanout/pkg/registry/harbortest"
)

// The disk has room for four images. While the third is on its way, its copy in the spool takes the place of the fourth.
func TestSpace_PreviousImageAndTheSpool(t *testing.T) {
	const size = mib
	for name, urgent := range map[string]bool{"an image waits": false, "an urgent one does not": true} {
		subtestInWorld(t, name, func(t *testing.T) {
			hq, city, d := startSmallCity(t, "")
			d.resize(5 * size)
			previous := image(size, 1)
			city.waitServes("shop/web:latest", hq.push("shop/web:latest", previous))
			city.waitServes("shop/web:latest", hq.push("shop/web:latest", image(size, 1)))
			time.Sleep(time.Minute)

			hq.linkTo(city).Shape(world.Mbit/4, time.Millisecond)
			third := hq.push("shop/pay:1", image(size, 1))
			time.Sleep(2 * time.Second)
			fourth := hq.push("shop/cart:1", image(size, 1))
			_, err := hq.publish(&adminv1.PublishRequest{Ref: "shop/cart:1", Urgent: urgent})
			must(t, err)

			city.waitServes("shop/cart:1", fourth)
			if overtook := city.checkGone("shop/pay:1") == nil; overtook != urgent {
				t.Errorf("the fourth image arrived before the third: %t, want %t", overtook, urgent)
			}
			city.waitServes("shop/pay:1", third)
			if !urgent && !city.storesImage(previous) {
				t.Error("the previous image was removed, although all four fit")
			}
		})
	}
}

// An image that waits for the spool is not held up by one whose layer never arrives.
func TestSpace_BrokenImageInTheSpool(t *testing.T) {
	inWorld(t, func(t *testing.T) {
		const size = mib
		d := &smallDisk{size: 5 * size}
		sites := start(t,
			spec{name: "hq-a", group: "hq", fake: true, harbor: true, webhooks: true},
			spec{name: "c", group: "hq/c", edit: d.mount})
		hq, city := sites["hq-a"], sites["c"]
		hq.faulty.SetProject("app", harbortest.Project{})
		for range 2 {
			city.waitServes("app/web:latest", hq.push("app/web:latest", image(size, 1)))
		}
		time.Sleep(time.Minute)

		broken := image(size, 1)
		hq.hangOn(broken.Blobs[len(broken.Blobs)-1])
		hq.push("app/pay:1", broken)
		time.Sleep(2 * time.Second)
		hq.push("app/cart:1", image(size, 1))
		within(t, 30*time.Second, "the city has the next image", func() error {
			_, err := city.registry.Resolve(t.Context(), "app/cart", "1")
			return err
		})
		must(t, city.checkGone("app/pay:1"))
	})
}
