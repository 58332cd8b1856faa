package web

import (
	"context"
	"net/http"
	"time"

	"google.golang.org/grpc/codes"
	"google.golang.org/grpc/status"

	"github.com/fanout-io/fanout/internal/board"
	"github.com/fanout-io/fanout/internal/wait"
	"github.com/fanout-io/fanout/pkg/view"
	adminv1 "github.com/fanout-io/fanout/proto/fanout/admin/v1"
)

// boardFabric is an optional interface of a Fabric that can also say which versions the sites serve.
type boardFabric interface {
	Board(context.Context, *adminv1.BoardRequest) (*adminv1.BoardResponse, error)
}

var errNoBoard = status.Error(codes.Unimplemented, "this agent is too old to list versions; upgrade it")

func fetchBoard(ctx context.Context, fabric Fabric, req *adminv1.BoardRequest) (board.Board, error) {
	f, ok := fabric.(boardFabric)
	if !ok {
		return board.Board{}, errNoBoard
	}

	resp, err := f.Board(ctx, req)
	if status.Code(err) == codes.Unimplemented {
		err = errNoBoard
	}
	return board.Of(resp, view.SchemaVersion), err
}

func getBoard(r *http.Request, f Fabric) (any, error) {
	return fetchBoard(r.Context(), f, &adminv1.BoardRequest{})
}

// boardSource returns the source of the feed "versions". The feed has a part for each application and for each
// column. Each call of the source polls once, and the hub calls it again after it has returned.
func boardSource(fabric Fabric) source {
	return func(ctx context.Context, f *feed) error {
		doc, err := fetchBoard(ctx, fabric, &adminv1.BoardRequest{Polling: true})
		if err != nil {
			return err
		}

		p := parts{}
		groups := 0
		for _, column := range doc.Columns {
			p.put("c/"+column.Group, column)
			groups += len(column.Groups)
		}
		for _, app := range doc.Applications {
			// A product may have the name of a repository.
			p.put("a/"+app.Repository+"/"+app.Name, app)
		}
		if err := p.storeIn(f); err != nil {
			return err
		}
		return wait.For(ctx, time.Duration(groups)*boardPausePerGroup)
	}
}

// boardPausePerGroup is how much longer the pause between two polls gets for each group.
const boardPausePerGroup = 10 * time.Millisecond
