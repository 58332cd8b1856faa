package admin

import (
	"errors"
	"fmt"
	"testing"

	"google.golang.org/grpc/codes"
	"google.golang.org/grpc/status"

	"github.com/fanout-io/fanout/pkg/catalog"
	"github.com/fanout-io/fanout/pkg/tree"
)

// TestChangeStatus: the status code shows whether a change was invalid, refused, or could not be made.
func TestChangeStatus(t *testing.T) {
	refusal := func(kind error) error { return &catalog.Refusal{Kind: kind, Message: "said"} }
	for _, c := range []struct {
		err  error
		code codes.Code
	}{
		{nil, codes.OK},
		{refusal(catalog.ErrInvalid), codes.InvalidArgument},
		{refusal(catalog.ErrUnderRollout), codes.FailedPrecondition},
		{refusal(catalog.ErrNotHeadquarters), codes.FailedPrecondition},
		{fmt.Errorf("%w: no majority", tree.ErrNoRoot), codes.Unavailable},
		{tree.ErrUnknownOutcome, codes.Unavailable},
	} {
		got := changeStatus(c.err)
		if status.Code(got) != c.code {
			t.Errorf("%v: %v", c.err, got)
		}
		var r *catalog.Refusal
		if errors.As(c.err, &r) && status.Convert(got).Message() != "said" {
			t.Errorf("%v: %v", c.err, got)
		}
	}
}
