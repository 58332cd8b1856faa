package tree_test

import (
	"context"
	"errors"
	"sync/atomic"
	"testing"

	"google.golang.org/protobuf/proto"

	"github.com/fanout-io/fanout/pkg/catalog"
	"github.com/fanout-io/fanout/pkg/trust"
	catalogv1 "github.com/fanout-io/fanout/proto/fanout/catalog/v1"
	treev1 "github.com/fanout-io/fanout/proto/fanout/tree/v1"
)

// TestFormerReferrers: a city believes only the list that headquarters has signed.
func TestFormerReferrers(t *testing.T) { inWorld(t, testFormerReferrers) }

func testFormerReferrers(t *testing.T) {
	file := &keyFile{}
	file.write(t, 1, 'k')
	hq, gd, sz := signedFabric(t, file)
	hq.cfg.Referrers = func(context.Context, catalog.Ref, string) ([]*catalogv1.Descriptor, error) {
		return []*catalogv1.Descriptor{{Digest: digest("signature")}}, nil
	}
	var strips, isOld atomic.Bool
	gd.alters = func(m proto.Message) {
		switch resp, ok := m.(*treev1.FindRecordsResponse); {
		case ok && isOld.Load():
			resp.Records = nil
		case ok && strips.Load():
			resp.Records[0].Referrers = nil
		}
	}
	hq.f.start("hq-a", "gd-a", "sz-a")
	founded(t, hq)
	hq.publish("app", "v1", "former")
	hq.publish("app", "v1", "current")
	until(t, "the city has the record", func() bool { return sz.shows("app", "v1", "current") && sz.check("app", "v1") == nil })
	ask := func(content string) ([]*catalogv1.Descriptor, error) {
		return sz.node.FormerReferrers(t.Context(), catalog.Ref{Repository: "app", Tag: "v1"}, digest(content))
	}

	if list, err := ask("former"); len(list) != 1 || list[0].GetDigest() != digest("signature") {
		t.Errorf("the former image has the referrers %v: %v", list, err)
	}
	if _, err := ask("other"); err == nil {
		t.Error("headquarters described an image that the tag never had")
	}
	strips.Store(true)
	if _, err := ask("former"); !errors.Is(err, trust.ErrForged) {
		t.Errorf("an altered list: %v", err)
	}
	isOld.Store(true)
	if _, err := ask("former"); err == nil {
		t.Error("the empty answer of an older agent counts as an unsigned image")
	}
}
