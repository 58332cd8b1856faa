package admin

import (
	"fmt"
	"testing"
	"time"

	"google.golang.org/protobuf/types/known/timestamppb"

	adminv1 "github.com/fanout-io/fanout/proto/fanout/admin/v1"

	"github.com/fanout-io/fanout/pkg/agent/internal/replicate/source"
	"github.com/fanout-io/fanout/pkg/store"
	"github.com/fanout-io/fanout/pkg/transfer"
	"github.com/fanout-io/fanout/pkg/tree"
)

// TestTop_Bounded: the response has the transfers that began first, and the number of the others.
func TestTop_Bounded(t *testing.T) {
	r, noon := &adminv1.TopResponse{LeftOut: 7}, time.Date(2026, 11, 24, 12, 0, 0, 0, time.UTC)
	for i := range 5 {
		r.Transfers = append(r.Transfers, &adminv1.Transfer{Site: fmt.Sprint("s", i),
			Since: timestamppb.New(noon.Add(-time.Duration(i) * time.Second))})
	}
	limitTop(r, 3)
	if len(r.Transfers) != 3 || r.Transfers[0].GetSite() != "s4" || r.Transfers[2].GetSite() != "s2" || r.LeftOut != 9 {
		t.Errorf("%v", r)
	}
}

// TestTop_Transfer: a transfer has the group that a blob comes from, and the number of complete pieces.
func TestTop_Transfer(t *testing.T) {
	s := &StatusHandlers{Base: baseOf("gd-a", "hq/gd")}
	roster := tree.Roster{Parent: "hq"}
	flight := func(have int64, s transfer.Source) transfer.Progress {
		return transfer.Progress{Digest: "sha256:1", Size: 2*store.PieceSize + 1, Have: have, Source: s,
			Request: transfer.Request{Repository: "team/app", Tag: "1"}}
	}
	for _, tt := range []struct {
		f      transfer.Progress
		from   string
		pieces uint64
	}{
		{flight(0, transfer.Source{}), "", 0},
		{flight(store.PieceSize+5, transfer.Source{Site: "hq-a", Upstream: true}), "hq", 1},
		{flight(2*store.PieceSize, transfer.Source{Site: "gd-b"}), "hq/gd", 2},
		{flight(2*store.PieceSize+1, transfer.Source{Site: "sz-a", Addr: source.BelowScheme + "hq/gd/sz", Upstream: true}), "hq/gd/sz", 3},
	} {
		got := s.transferOf(tt.f, roster)
		if got.GetFromGroup() != tt.from || got.GetPiecesHave() != tt.pieces || got.GetPieces() != 3 ||
			got.GetRef() != "team/app:1" || got.GetSite() != "gd-a" {
			t.Errorf("%v", got)
		}
	}
}

// TestTop_Place: a request for one place goes only to agents on the route to it, so an unresponsive one
// elsewhere delays nothing.
func TestTop_Place(t *testing.T) {
	for _, c := range []struct {
		about  topFilter
		member bool // the request goes to gd-b of hq/gd
		child  bool // the request goes to hq/gd/sz
	}{
		{topFilter{}, true, true},
		{topFilter{group: "hq/gd", site: ""}, true, false},
		{topFilter{group: "hq/gd", site: "gd-b"}, true, false},
		{topFilter{group: "hq/gd", site: "gd-a"}, false, false},
		{topFilter{group: "hq/gd/sz", site: "sz-a"}, false, true},
		{topFilter{group: "hq/gd/sz/ft", site: ""}, false, true},
		{topFilter{group: "hq/gd/szx", site: "szx-a"}, false, false},
	} {
		if f, ch := c.about.includesMember("hq/gd", "gd-b"), c.about.includesGroup("hq/gd/sz"); f != c.member || ch != c.child {
			t.Errorf("%v: %v, %v", c.about, f, ch)
		}
	}
}
