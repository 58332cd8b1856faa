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

// logContent lets raftio.Check verify the commands and snapshots in a raft log. Its errors distinguish data
// that a newer version has written from damaged data, because only a damaged log may be moved aside.
var logContent = raftio.Content{
	Command: func(data []byte) error {
		_, err := decodeCommand(data)
		return err
	},
	Snapshot: checkSnapshot,
}

// decodeCommand decodes a command of the raft log with catalog.DecodeCommand. If that rejects a well-formed
// protobuf message, a newer version has written the command, and the error wraps boltfile.ErrNewer.
func decodeCommand(data []byte) (*catalogv1.Command, error) {
	cmd, err := catalog.DecodeCommand(data)
	if err != nil && proto.Unmarshal(data, &catalogv1.Command{}) == nil {
		return nil, asNewer(err)
	}
	return cmd, err
}

// checkSnapshot returns an error if the beginning of a snapshot can't be read. It stops at the first record,
// because the records come last and take long to read.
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

// asNewer marks an error as caused by data that a newer version has written.
func asNewer(err error) error { return fmt.Errorf("%w: %w", boltfile.ErrNewer, err) }
