package web

import (
	"context"
	"time"

	"google.golang.org/grpc/codes"
	"google.golang.org/grpc/status"
	"google.golang.org/protobuf/types/known/durationpb"

	"github.com/fanout-io/fanout/internal/wait"
	"github.com/fanout-io/fanout/pkg/view"
	adminv1 "github.com/fanout-io/fanout/proto/fanout/admin/v1"
)

const (
	// historyWindow is how far back the history on the page reaches.
	historyWindow = 7 * 24 * time.Hour
	// historyInterval is the time that the source of the history waits after each request.
	historyInterval = 10 * time.Second
)

// historyFabric is an optional interface of a Fabric that can also return the history of problems. An episode
// is a period during which one problem lasted.
type historyFabric interface {
	Episodes(context.Context, *adminv1.EpisodesRequest) (*adminv1.EpisodesResponse, error)
}

// historySource returns the source of the feed "history". The feed has a part for each episode, a part with
// the times since which the groups are recorded, and a part for the rest of the document. Only that last part
// changes with every response.
func historySource(fabric Fabric) source {
	return func(ctx context.Context, f *feed) error {
		h, ok := fabric.(historyFabric)
		if !ok {
			return status.Error(codes.Unimplemented, "this server has no history")
		}

		r, err := h.Episodes(ctx, &adminv1.EpisodesRequest{Last: durationpb.New(historyWindow)})
		if err != nil {
			return err
		}

		doc := view.HistoryOf(r)
		p := parts{}
		for _, e := range doc.Episodes {
			p.put("e/"+e.ID+" "+e.Start.Format(time.RFC3339), e)
		}

		// Store the other two parts. The fields that have parts of their own are cleared in the rest of the
		// document.
		p.put("recorded", doc.GroupRecordedSince)
		doc.Episodes = nil
		doc.GroupRecordedSince = nil
		p.put("history", doc)
		if err := p.storeIn(f); err != nil {
			return err
		}

		return wait.For(ctx, historyInterval)
	}
}
