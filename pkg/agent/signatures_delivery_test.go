package agent

import (
	"net/http"
	"strings"
	"testing"
	"time"

	adminv1 "github.com/fanout-io/fanout/proto/fanout/admin/v1"

	"github.com/fanout-io/fanout/pkg/catalog"
	"github.com/fanout-io/fanout/pkg/registry/harbortest"
	"github.com/fanout-io/fanout/pkg/view"
)

// An image is delivered only together with its signature, also if that has a tag, and no notification has come.
func TestDeliveredWithItsSignature(t *testing.T) {
	inWorld(t, func(t *testing.T) {
		all := start(t, spec{name: "hq", group: "hq", fake: true, extra: "sweep: {interval: 1h}\n"},
			spec{name: "gd", group: "hq/gd", fake: true, extra: "sweep: {interval: 20s}\ndrift: {deleted: accept}\n"})
		hq, gd := all["hq"], all["gd"]
		hq.waitSiteState("gd", "synced")
		time.Sleep(time.Minute) // for the first sweep
		accept := gd.faulty.AddFault(harbortest.Fault{Status: http.StatusBadRequest, Code: "MANIFEST_INVALID",
			Match: func(r *http.Request) bool { return r.Method == http.MethodPut && strings.HasSuffix(r.URL.Path, ".sig") }})
		digest, signature := hq.push("app/web:1", image(100, 1)), image(100, 1)
		tag := catalog.SignatureTags(digest)[0]
		hq.push("app/web:"+tag, signature)

		done := make(chan error, 1)
		go func() {
			_, err := hq.publish(&adminv1.PublishRequest{Ref: "app/web:1", Wait: true})
			done <- err
		}()
		gd.waitServes("app/web:1", digest)
		hq.waitRefStatus("app/web:1", "gd", inState("failed", "its signature "+tag+" is missing"))
		why, err := getDocument[view.Why](hq, "why?ref=app/web:1&site=gd")
		must(t, err)
		must(t, checkContains(why.Answer, "its signature "+tag+" is missing"))
		if len(done) > 0 {
			t.Fatal("publish --wait has ended without the signature: ", <-done)
		}
		accept()
		must(t, <-done)
		gd.waitServes("app/web:"+tag, signature.Manifest.Digest)

		gd.faulty.RemoveManifest("app/web", signature.Manifest.Digest)
		hq.waitRefStatus("app/web:1", "gd", inState("accepted", "its signature "+tag+" is missing"))
	})
}
