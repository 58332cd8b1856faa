package audit

import (
	"fmt"
	"testing"

	"google.golang.org/protobuf/types/known/timestamppb"

	catalogv1 "github.com/fanout-io/fanout/proto/fanout/catalog/v1"

	"github.com/fanout-io/fanout/pkg/agent/internal/replicate/source"
	"github.com/fanout-io/fanout/pkg/agent/internal/site/local"
	"github.com/fanout-io/fanout/pkg/agent/internal/testing/parttest"
	"github.com/fanout-io/fanout/pkg/config"
	"github.com/fanout-io/fanout/pkg/registry/registrytest"
	"github.com/fanout-io/fanout/pkg/store"
)

// BenchmarkScrubPass lists all slices of a pass over a large catalog with 100 tags in each repository.
func BenchmarkScrubPass(b *testing.B) {
	for _, tags := range []int{5000, 50_000} {
		b.Run(fmt.Sprint(tags), func(b *testing.B) {
			s := parttest.New(b, &config.Config{Site: "hq1", Group: "hq", DataDir: b.TempDir()})
			apply := func(c *catalogv1.Change) {
				if r := s.Catalog.Apply(&catalogv1.Command{Actor: "test", Time: timestamppb.Now(), Changes: []*catalogv1.Change{c}})[0]; r.Err != nil {
					b.Fatal(r.Err)
				}
			}
			apply(&catalogv1.Change{Kind: &catalogv1.Change_Found{Found: &catalogv1.Found{Epoch: "e1"}}})
			var manifests []store.Manifest
			for i := range tags {
				m := registrytest.NewImage(uint64(i), fmt.Append(nil, i)).Manifest
				apply(&catalogv1.Change{Kind: &catalogv1.Change_Publish{Publish: &catalogv1.Publish{
					Revision: uint64(i + 1), Repository: fmt.Sprint("app/", i/100), Tag: fmt.Sprint(i), Origin: "hq1",
					Target: &catalogv1.Descriptor{MediaType: m.MediaType, Digest: m.Digest, Size: int64(len(m.Content))},
				}}})
				if manifests = append(manifests, store.Manifest(m)); len(manifests) == 1000 {
					if err := s.Store.PutManifests(manifests...); err != nil {
						b.Fatal(err)
					}
					manifests = nil
				}
			}
			x := &Auditor{
				Config: s.Config, Store: s.Store, Desired: s.Desired, Refs: s.Refs, Logger: s.Logger,
				Registry: &local.Registry{Store: s.Store}, Content: &source.Local{Store: s.Store},
			}
			for b.Loop() {
				items := 0
				for at, last := "", false; !last; at = sliceEnd(at) {
					for range x.ScrubList(b.Context(), at, sliceEnd(at)) {
						items++
					}
					last = sliceEnd(at) == ""
				}
				if items != 3*tags {
					b.Fatalf("%d items", items)
				}
			}
		})
	}
}
