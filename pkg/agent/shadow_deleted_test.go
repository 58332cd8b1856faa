package agent

import (
	"fmt"
	"strings"
	"testing"

	"github.com/fanout-io/fanout/pkg/catalog"
	"github.com/fanout-io/fanout/pkg/config"
	"github.com/fanout-io/fanout/pkg/registry"
)

// TestNewestPushIsGone: the deletion of the newest push is published, also in shadow mode. A backup from before
// the push deletes nothing.
func TestNewestPushIsGone(t *testing.T) {
	t.Parallel()
	for _, tt := range []struct {
		name               string
		mode               string
		blobsStay          bool
		notifiedLate       bool // after the agent has taken it for a backup
		isDeletion, shared bool
		tagOnly, alias     bool // the manifest stays; another tag shows it
	}{
		{name: "with a marker", isDeletion: true},
		{name: "the blobs stay", mode: config.ModeShadow, blobsStay: true, isDeletion: true},
		{name: "a late notification", mode: config.ModeShadow, notifiedLate: true, isDeletion: true},
		{name: "the manifest stays", mode: config.ModeShadow, blobsStay: true, tagOnly: true, isDeletion: true},
		{name: "a backup with the same manifest", mode: config.ModeShadow, blobsStay: true, shared: true, tagOnly: true, alias: true},
		{name: "a backup", mode: config.ModeShadow},
		{name: "a backup with the same blobs", mode: config.ModeShadow, blobsStay: true, shared: true},
	} {
		subtestInWorld(t, tt.name, func(t *testing.T) {
			url := embeddedRegistry(t)
			g := newGate(t, url)
			g.lost = true
			m := newMaster(t, g.url, "")
			m.cfg.Mode, m.cfg.Publish.Deletes = tt.mode, "propagate"
			m.start().waitReady()
			l := &live{Agent: m.Agent, t: t, reg: strings.TrimPrefix(url, "http://")}
			image := func(tag, content string) string {
				l.putBlob("app/oops", []byte(content))
				digest := l.putRaw("app/oops", tag, registry.MediaTypeOCIManifest, map[string]any{
					"layers": []any{},
					"config": map[string]any{"mediaType": "application/vnd.oci.image.config.v1+json",
						"digest": registry.DigestOf([]byte(content)), "size": len(content)},
					"annotations": map[string]string{"first": fmt.Sprint(tag == "1" || tt.alias)},
				})
				m.waitPublished("app/oops:" + tag)
				l.waitRefState("app/oops:"+tag, "")
				return digest
			}
			image("1", "{}")
			secret := `{"secret":1}`
			if tt.shared {
				secret = "{}"
			}
			digest := image("leak", secret)
			if !tt.blobsStay {
				g.refuseRequests(pathHasPrefix("/v2/app/oops/blobs/" + registry.DigestOf([]byte(secret))))
			}
			deleted := digest
			if tt.tagOnly {
				deleted = "leak"
			}
			l.request("DELETE", "/v2/app/oops/manifests/"+deleted, "", nil)
			if !tt.isDeletion || tt.notifiedLate {
				l.waitRefState("app/oops:leak", "accepted", "would deliver "+digest)
			}
			if tt.notifiedLate {
				m.handleEvent(t.Context(), registry.Event{Action: registry.ActionDelete, Repository: "app/oops", Digest: digest})
			}
			eventually(t, "the deletion is listed or not", func() error {
				rec, _ := m.desired.Record(refOf("app/oops:leak"))
				listed := m.Node.Catalog().Deletion(refOf("app/oops:leak"), m.cfg.Site) != nil || catalog.Tombstone(rec)
				if listed != tt.isDeletion {
					return fmt.Errorf("listed: %t", listed)
				}
				return nil
			})
		})
	}
}
