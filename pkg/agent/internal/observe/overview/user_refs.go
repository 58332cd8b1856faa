package overview

import (
	"strings"

	"google.golang.org/grpc/codes"
	"google.golang.org/grpc/status"

	catalogv1 "github.com/fanout-io/fanout/proto/fanout/catalog/v1"

	"github.com/fanout-io/fanout/internal/registry"
	"github.com/fanout-io/fanout/pkg/catalog"
)

// ParseRef parses a ref that a user has given. REPOSITORY@DIGEST stands for the ref of a pin. The error is a
// gRPC status.
func ParseRef(s string) (catalog.Ref, error) {
	repo, digest, _ := strings.Cut(s, "@")
	if registry.ValidRepository(repo) && registry.ValidDigest(digest) {
		return catalog.PinRef(repo, digest), nil
	}

	repo, tag, err := registry.ParseRef(s)
	if err != nil {
		return catalog.Ref{}, status.Error(codes.InvalidArgument, err.Error())
	}
	return catalog.Ref{Repository: repo, Tag: tag}, nil
}

// RequireRecord returns the record of a ref that a user has given. If the catalog has no such record, it
// returns a NotFound error with advice for the user.
func (o *Overview) RequireRecord(ref catalog.Ref) (*catalogv1.Record, error) {
	rec, ok := o.Node.Catalog().Get(ref)
	if !ok && catalog.PinnedDigest(ref.Tag) != "" {
		return nil, o.notPinnedError(ref)
	}
	if !ok {
		return nil, status.Errorf(codes.NotFound, "%s is not in the catalog; 'fanoutctl images' lists what is%s",
			ref, HostHint(ref))
	}
	return rec, nil
}

// NoSettingsError returns the error for a request that needs the settings while the catalog has none yet.
func NoSettingsError() error {
	return status.Error(codes.Unavailable, "the catalog was not read yet; the group may have no root: try again")
}

// NotPublishableError returns the error for a ref that headquarters is not configured to publish.
func NotPublishableError(ref catalog.Ref) error {
	return status.Errorf(codes.FailedPrecondition, "%s is not in publish.repositories, or is excluded", ref)
}

// ExpiredError returns the error for a ref that can't be used because it has expired.
func ExpiredError(ref catalog.Ref) error {
	return status.Errorf(codes.FailedPrecondition,
		"%s has expired, since the registries of headquarters have deleted it; push it again, or run 'fanoutctl undo %s'",
		ref, ref)
}
