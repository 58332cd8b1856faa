package transfer

import (
	"errors"
	"fmt"
	"testing"

	"google.golang.org/grpc/codes"
	"google.golang.org/grpc/status"
)

// TestOlder: an earlier version refuses SHA-512 digests with a text of its own. Every site below names the
// site that runs it.
func TestOlder(t *testing.T) {
	t.Parallel()
	long := "sha512:" + fmt.Sprintf("%0128d", 0)
	above, province := Source{Site: "hq-a", Addr: "10.0.0.1:7400"}, Source{Site: "gd", Addr: "10.0.0.2:7400"}
	for _, said := range []error{
		status.Errorf(codes.InvalidArgument, "invalid request: digest %.80q is not sha256:<64 hex digits>",
			long),
		// An earlier version in the middle forwards the text that it received.
		status.Errorf(codes.Unavailable, "unavailable: reading what is under sha256:1: manifest: hq-b at "+
			"10.0.0.3:7400: rpc error: code = Unimplemented desc = hq-a runs a version that does not carry "+
			"SHA-512; hq-b"),
		status.Errorf(codes.Unavailable, "unavailable: reading what is under sha256:1: manifest sha256:1: "+
			"layer has digest %q; only sha256 is carried: invalid", long),
	} {
		all := &SourcesError{Digest: long}
		all.add(above, above.Blame(fromStatus(said)))
		all.add(above, ErrNotFound)
		wire := toStatus(fmt.Errorf("getting it: %w", all))
		below := &SourcesError{Digest: long}
		below.add(province, province.Blame(fromStatus(wire)))
		if older := OlderVersionOf(below); older == nil ||
			older.Error() != "hq-a runs a version that does not carry SHA-512" {
			t.Errorf("%v: two hops below, %v", said, below)
		}
	}
	for _, other := range []error{ErrNotFound, ErrInvalid, status.Error(codes.Unavailable, "later"),
		status.Error(codes.Unimplemented, "unknown method")} {
		if err := fromStatus(toStatus(other)); OlderVersionOf(err) != nil ||
			errors.Is(err, &OlderVersionError{}) {
			t.Errorf("%v is taken for %v", other, err)
		}
	}
}

// TestOlder_Detail: the error passes through other sites whatever its text is.
func TestOlder_Detail(t *testing.T) {
	t.Parallel()
	want := OlderVersionError{Site: "hq-a", What: "a kind that is new"}
	err := fromStatus(toStatus(fmt.Errorf("getting it: %w", fromStatus(toStatus(&want)))))
	if got := OlderVersionOf(err); got == nil || *got != want {
		t.Errorf("got %v", err)
	}
}
