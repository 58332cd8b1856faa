package transfer

import (
	"context"
	"errors"
	"fmt"
	"net"
	"slices"
	"syscall"
	"testing"

	"google.golang.org/grpc/codes"
	"google.golang.org/grpc/status"
)

// TestSourcesError_PlainWords: the failures of connections are described as people read them, also in the
// status that another site gets.
func TestSourcesError_PlainWords(t *testing.T) {
	t.Parallel()
	all := &SourcesError{Digest: "sha256:1"}
	all.add(Source{Site: "a", Addr: "10.0.0.1:7400"}, fmt.Errorf("%w: %w", ErrUnavailable, &net.OpError{
		Op: "read", Net: "tcp", Err: syscall.ECONNRESET}))
	all.add(Source{Site: "b", Addr: "10.0.0.2:7400"}, fromStatus(status.Error(codes.NotFound, "no blob")))
	const want = "fetching sha256:1: no source could give it; a at 10.0.0.1:7400: unavailable: the connection " +
		"was cut; b at 10.0.0.2:7400: content not found: no blob"
	if all.Error() != want {
		t.Errorf("got %q\nwant %q", all, want)
	}
	got := status.Convert(toStatus(fmt.Errorf("%w: %w", all, context.DeadlineExceeded)))
	if got.Code() != codes.DeadlineExceeded || got.Message() != want+": no answer in time" {
		t.Errorf("got %v", got)
	}
}

// TestSilent: the site that asked first learns which site is down, however many sites forwarded the request.
func TestSilent(t *testing.T) {
	t.Parallel()
	down := fromStatus(status.Error(codes.Unavailable,
		`connection error: desc = "transport: Error while dialing: dial tcp 10.0.0.3:7400: connect: connection refused"`))
	asked := func(errs ...error) error {
		all := &SourcesError{Digest: "sha256:1"}
		for i, err := range errs {
			all.add(Source{Site: fmt.Sprint("s", i)}, err)
		}
		return fmt.Errorf("manifest: %w", all)
	}
	passedOn := func(err error) error { return fromStatus(toStatus(err)) }
	for name, c := range map[string]struct {
		err  error
		want []string
	}{
		"one does not answer": {asked(ErrNotFound, down), []string{"s1"}},
		"no site has it":      {asked(ErrNotFound, passedOn(ErrNotFound)), nil},
		"asked by another":    {asked(passedOn(asked(ErrNotFound, ErrNotFound, down))), []string{"s2"}},
		"by another of another": {asked(passedOn(asked(passedOn(asked(ErrNotFound, ErrNotFound, down))))),
			[]string{"s2"}},
		"it answers that it can't": {asked(passedOn(
			fmt.Errorf("%w: has not seen revision 7 yet", ErrUnavailable))), nil},
		"known to be down": {asked(passedOn(
			asked(ErrNotFound, fmt.Errorf("choosing sources: %w", &SilentError{"hq-c"})))), []string{"hq-c"}},
		"stalled":       {asked(ErrStalled), []string{"s0"}},
		"another error": {errors.New("no"), nil},
		"none":          {nil, nil},
	} {
		if got := SilentSites(c.err); !slices.Equal(got, c.want) {
			t.Errorf("%s: %v, want %v; of %v", name, got, c.want, c.err)
		}
	}
	broken := errors.New("the registry answers 503")
	for name, c := range map[string]struct {
		err  error
		want []string
	}{
		"its registry fails": {asked(ErrNotFound, passedOn(broken)), []string{"s1"}},
		"asked by another": {asked(passedOn(asked(ErrNotFound, ErrNotFound, passedOn(broken)))),
			[]string{"s2"}},
		"it only can't yet":  {asked(passedOn(fmt.Errorf("%w: not yet", ErrUnavailable))), nil},
		"it does not answer": {asked(down), nil},
	} {
		if got := FailingSites(c.err); !slices.Equal(got, c.want) {
			t.Errorf("%s: %v, want %v; of %v", name, got, c.want, c.err)
		}
	}
	if err := passedOn(&SilentError{"hq-c"}); !errors.Is(err, ErrUnavailable) {
		t.Errorf("%v is not ErrUnavailable", err)
	}
}
