package diagnose

import (
	"strings"
	"testing"
	"time"

	"github.com/google/go-cmp/cmp"
	"google.golang.org/protobuf/types/known/timestamppb"

	"github.com/fanout-io/fanout/internal/app/install/tagrules"
	"github.com/fanout-io/fanout/pkg/catalog"
	catalogv1 "github.com/fanout-io/fanout/proto/fanout/catalog/v1"
)

func TestDescribeRepository(t *testing.T) {
	digest := func(image string) string { return "sha256:" + strings.Repeat(image, 64) }
	var records []*catalogv1.Record
	add := func(tag, image string) *catalogv1.Record {
		if tag == "" {
			tag = catalog.PinRef("app/web", digest(image)).Tag
		}
		rec := &catalogv1.Record{Repository: "app/web", Tag: tag, Target: &catalogv1.Descriptor{Digest: digest(image)},
			PublishedAt: timestamppb.New(time.Unix(int64(len(records)), 0))}
		records = append(records, rec)
		return rec
	}
	add("v0", "0").Lifecycle = &catalogv1.Lifecycle{ExpiredAt: timestamppb.Now()}
	add("v1", "1")
	add("v2", "2")
	add("", "1") // before the newest release
	add("v3", "3")
	add("latest", "3").History = []string{digest("2")}
	for _, image := range []string{"0", "2", "3"} { // only 2 is older and has a tag
		add("", image)
	}
	all := func(*catalogv1.Record) bool { return true }
	want := tagrules.Repository{Images: [][]string{{"latest", "v3"}, {"v2"}, {"v1"}}, Moving: []string{"latest"}, Pins: true, Redated: 1}
	if diff := cmp.Diff(want, describeRepository(records, all, "hq/gd")); diff != "" {
		t.Errorf("(-want +got):\n%s", diff)
	}

	add("nightly", "5").History = []string{digest("4")}
	attestation := add(catalog.SignatureTags(digest("3"))[1], "6").Tag
	if got := describeRepository(records, all, "hq/gd"); !got.Untagged || len(got.Images) != 4 ||
		!cmp.Equal(got.Attached, []string{attestation}) {
		t.Errorf("with a nightly build and an attestation: %+v", got)
	}
}
