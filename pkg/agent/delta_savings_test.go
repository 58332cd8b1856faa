package agent

import (
	"fmt"
	"testing"
	"time"

	"github.com/fanout-io/fanout/pkg/registry/registrytest"
	"github.com/fanout-io/fanout/pkg/view"
)

// TestDelta_Shown: where and links have the savings that the metrics have, also after a restart. The city's layer passes
// through a window of its spool.
func TestDelta_Shown(t *testing.T) { inWorld(t, testDeltaShown) }

func testDeltaShown(t *testing.T) {
	sites := start(t, spec{name: "hq", group: "hq"}, spec{name: "gd", group: "hq/gd"},
		spec{name: "sz", group: "hq/gd/sz", extra: "limits: {spool: 1MiB}\n"})
	hq, layer := sites["hq"], registrytest.Bytes(1, 3*mib/2)
	hq.throttleLink("hq", "hq/gd")
	hq.throttleLink("hq/gd", "hq/gd/sz")
	hq.waitDeliveredEverywhere("app/web:1", hq.push("app/web:1", registrytest.NewImage(1, layer)))
	hq.waitDeliveredEverywhere("app/web:2", hq.push("app/web:2", registrytest.NewImage(2, append([]byte("new"), layer...))))
	saved := map[string]int64{}
	for _, name := range []string{"gd", "sz"} {
		saved[name] = int64(sumMetric(`fanout_delivery_saved_bytes_total{how="delta"}`, sites[name]))
	}
	check := func() {
		for i, name := range []string{"gd", "sz"} {
			hq.waitRefStatus("app/web:2", name, func(x view.Site) error {
				rest := x.BytesReceived + x.BytesSaved - int64(len(layer)) // the config
				if x.BytesSaved < mib || x.BytesSaved != saved[name] || rest < 0 || rest > 2000 {
					return fmt.Errorf("%d bytes received and %d saved, want %d saved", x.BytesReceived, x.BytesSaved, saved[name])
				}
				return nil
			})
			eventually(t, "the link to "+name+" has its savings", func() error {
				doc, err := getDocument[view.Links](hq, "links")
				if err == nil && (len(doc.Links) != 3 || doc.Links[i+1].SavedMonth != saved[name]) {
					return fmt.Errorf("%+v, want %d saved", doc.Links, saved[name])
				}
				return err
			})
		}
	}
	check()
	time.Sleep(6 * time.Minute) // the counts are stored
	sites["gd"].kill()
	sites["gd"].start()
	check()
}
