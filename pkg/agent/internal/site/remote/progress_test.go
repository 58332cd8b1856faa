package remote

import (
	"testing"

	adminv1 "github.com/fanout-io/fanout/proto/fanout/admin/v1"
)

func TestProgressIn(t *testing.T) {
	w := &adminv1.WhereResponse{Revision: 7, Sites: []*adminv1.SiteRef{
		{Site: "gd-a", State: "delivering", BytesLeft: 10}, {Site: "gd-b", State: "failed", BytesLeft: 10},
	}}
	first, _ := progressIn(w, "gd-a")
	w.Sites[0].BytesLeft = 5
	if second, _ := progressIn(w, "gd-a"); first == "" || second == first {
		t.Errorf("progress from %q to %q is not seen", first, second)
	}
	for _, site := range []string{"gd-b", "gd-z"} {
		if got, _ := progressIn(w, site); got != "" {
			t.Errorf("%s made progress: %q", site, got)
		}
	}
}
