package catalog

import (
	"cmp"
	"testing"
	"time"

	"google.golang.org/protobuf/types/known/timestamppb"

	catalogv1 "github.com/fanout-io/fanout/proto/fanout/catalog/v1"
)

func TestCompareAgeIsATotalOrder(t *testing.T) {
	at := func(s int64) *timestamppb.Timestamp { return timestamppb.New(time.Unix(s, 0)) }
	oldestFirst := []*catalogv1.Record{
		{Tag: "9.0", Revision: 90, PublishedAt: at(9), PushedAt: at(9), Lifecycle: &catalogv1.Lifecycle{OrderedAt: at(1)}},
		{Tag: "8.0", Revision: 80, PublishedAt: at(9), PushedAt: at(2)},
		// Records of an older headquarters are not ordered by version.
		{Tag: "7.0", Revision: 70, PublishedAt: at(3)},
		{Tag: "6.0", Revision: 71, PublishedAt: at(9), PushedAt: at(3), Lifecycle: &catalogv1.Lifecycle{}},
	}
	for i, tag := range []string{"3fa9c1e", "main", "sha-9b1", "0.9", "v1.2", "1.9", "1.10-rc2", "1.10-rc10", "1.10",
		"release-1.10.1", "1.011", "build-17", "99999999999999999999998", "99999999999999999999999", "latest"} {
		oldestFirst = append(oldestFirst, &catalogv1.Record{Tag: tag, Revision: uint64(60 - i),
			Lifecycle: &catalogv1.Lifecycle{OrderedAt: at(3)}})
	}
	oldestFirst = append(oldestFirst, &catalogv1.Record{Tag: "0.1", Revision: 1, PublishedAt: at(4)})
	for i, a := range oldestFirst {
		for j, b := range oldestFirst {
			if got := CompareAge(a, b); got != cmp.Compare(j, i) {
				t.Errorf("CompareAge(%s, %s) = %d", a.Tag, b.Tag, got)
			}
		}
	}
}
