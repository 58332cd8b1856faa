package tree

import (
	"errors"
	"fmt"
	"io"

	"google.golang.org/protobuf/proto"

	catalogv1 "github.com/fanout-io/fanout/proto/fanout/catalog/v1"

	"github.com/fanout-io/fanout/internal/files/boltfile"
	"github.com/fanout-io/fanout/pkg/catalog"
	"github.com/fanout-io/fanout/pkg/tree/internal/raftio"
)

// logContent tells commands and snapshots of a newer version from damaged ones. Only damaged ones may be moved aside.
var logContent = raftio.Content{
	Command: func(data []byte) error {
		_, err := decodeCommand(data)
		return err
	},
	Snapshot: checkSnapshot,
}

// decodeCommand is catalog.DecodeCommand. If the command is well-formed, the error wraps boltfile.ErrNewer.
func decodeCommand(data []byte) (*catalogv1.Command, error) {
	cmd, err := catalog.DecodeCommand(data)
	if err != nil && proto.Unmarshal(data, &catalogv1.Command{}) == nil {
		return nil, asNewer(err)
	}
	return cmd, err
}

// checkSnapshot reads a snapshot up to its records. They come last, and take long to read.
func checkSnapshot(r io.Reader) error {
	errReachedRecords := errors.New("the records begin")
	_, err := catalog.Scan(r, func(*catalogv1.Record) error { return errReachedRecords })
	switch {
	case errors.Is(err, errReachedRecords):
		return nil
	case errors.Is(err, catalog.ErrNewer):
		return asNewer(err)
	}
	return err
}

func asNewer(err error) error { return fmt.Errorf("%w: %w", boltfile.ErrNewer, err) }
