package causes

import (
	"errors"
	"fmt"
	"strings"

	"google.golang.org/grpc/codes"
	"google.golang.org/grpc/status"

	"github.com/fanout-io/fanout/internal/registry"
	"github.com/fanout-io/fanout/internal/text/phrase"
	"github.com/fanout-io/fanout/internal/text/wording"
	"github.com/fanout-io/fanout/pkg/catalog"
)

var (
	// ErrNoParent means that there is no site to fetch from, because the group is not attached to a parent.
	ErrNoParent = errors.New("attached to no parent")
	// ErrNoMember means that there is no site to fetch from, because no other member of the group is reachable.
	ErrNoMember = errors.New("no other member is reachable")
	// ErrOnlyRegistry is the form of ErrNoMember at a headquarters that has only one registry.
	ErrOnlyRegistry = fmt.Errorf("it has no other registry, so %w", ErrNoMember)
	// errSourceConnected means that some sites were asked for content and sent none, although their agents are
	// still connected.
	errSourceConnected = errors.New("its agent is connected")

	// ErrSilent means that a check of the registry got no response in time. It is unknown whether the registry
	// hangs or the network has failed.
	ErrSilent = errors.New("the registry is silent")

	// ErrBehind means that the catalog of this member is out of date, so the leader rejects its proposals.
	ErrBehind = errors.New("this site's catalog is behind, because its raft log can't be written")

	// ErrWaits means that a step has not failed, but waits for an event, such as the end of a freeze. Every
	// refs.Wait matches it, so that packages which can't import refs can tell a wait from a failure.
	ErrWaits = errors.New("it waits")

	// ErrChanged means that the registry or the catalog changed during an attempt, which must be repeated soon.
	ErrChanged = errors.New("changed meanwhile")
)

// IncompleteError means that the registry has an image, but not all of its parts. This happens if a cleanup
// deletes untagged manifests, because the platform manifests of a multi-platform image have no tags.
type IncompleteError struct {
	MissingPart string // describes the part, including its digest
	Err         error
}

func (e *IncompleteError) Error() string {
	return "the registry lacks " + e.MissingPart + ": push the image again"
}
func (e *IncompleteError) Unwrap() error { return e.Err }

// GRPCStatus returns the status for a client that asked to publish the image.
func (e *IncompleteError) GRPCStatus() *status.Status {
	return status.New(codes.FailedPrecondition, e.Error())
}

// PolicyError means that a ref may not change, because a policy that seems to be meant for it has a fault. A
// fault is a setting that can't do what its author meant.
type PolicyError struct {
	Ref   catalog.Ref
	Fault string
}

func (e *PolicyError) Error() string {
	return fmt.Sprintf("repository %s waits until a policy is corrected: %s", e.Ref.Repository, e.Fault)
}

// GRPCStatus returns the status for a client that asked to publish or promote the ref.
func (e *PolicyError) GRPCStatus() *status.Status {
	return status.New(codes.FailedPrecondition, e.Error())
}

// ErrFrozenLost means that a tag of a frozen group is missing in the registry, and that no site can provide
// the image which the tag had before the freeze.
var ErrFrozenLost = errors.New("the image from before the freeze is lost")

// PlatformsRefusedError means that the registry rejects a multi-platform index because some of its platforms
// are missing. They are missing because this site does not subscribe to them.
type PlatformsRefusedError struct{ Err error }

func (e *PlatformsRefusedError) Error() string {
	return "an index without all its platforms is refused: " + e.Err.Error()
}
func (e *PlatformsRefusedError) Unwrap() error { return e.Err }

// LeftOutError means that some referrers of an image, such as signatures, were not published with the image.
type LeftOutError struct {
	// Revision is the revision of the record whose image the site serves.
	Revision uint64
	// Reasons contains the errors that caused referrers to be left out.
	Reasons []error
	// Surplus is the number of referrers that exceed the limit of a record, catalog.MaxReferrers.
	Surplus int
}

// IsEmpty reports whether no referrer is left out.
func (e *LeftOutError) IsEmpty() bool { return len(e.Reasons) == 0 && e.Surplus == 0 }

func (e *LeftOutError) Error() string {
	const maxReasons = 3
	var parts []string
	for _, err := range e.Reasons[:min(len(e.Reasons), maxReasons)] {
		parts = append(parts, wording.Error(err))
	}
	if n := len(e.Reasons) - maxReasons; n > 0 {
		parts = append(parts, fmt.Sprintf("%d more can't be carried", n))
	}

	if e.Surplus > 0 {
		surplus := phrase.Count(e.Surplus, "referrer")
		parts = append(parts, fmt.Sprintf("%s beyond the %d that an image can have", surplus, catalog.MaxReferrers))
	}
	return "left out: " + strings.Join(parts, "; ")
}

// unwrapListingFailure returns the error that should be explained in place of err. Referrers may be left out
// only because the registry was unavailable or denied access. Nothing is wrong with the referrers then, so the
// result is the registry's error. In all other cases it is err.
func unwrapListingFailure(err error) error {
	leftOut, ok := errors.AsType[*LeftOutError](err)
	if !ok {
		return err
	}

	for _, reason := range leftOut.Reasons {
		if errors.Is(reason, registry.ErrUnavailable) || isAccessDenied(reason) {
			return reason
		}
	}
	return err
}

// SizeError means that a manifest declares a wrong size for a layer or a config. The manifest is wrong and not
// the blob, so other images with the same blob are not affected.
type SizeError struct {
	Manifest, Blob string // digests
	DeclaredSize   int64  // the size of the blob according to the manifest
	SizeDetail     string // describes the actual size, as far as it is known
	Err            error  // may be nil
}

func (e *SizeError) Error() string { return e.What() + ": build the image again, and push it" }
func (e *SizeError) Unwrap() error { return e.Err }

// What describes what is wrong. Unlike Error, it does not include the fix.
func (e *SizeError) What() string {
	return fmt.Sprintf("manifest %s names layer %s with %d bytes, but %s",
		e.Manifest, e.Blob, e.DeclaredSize, e.SizeDetail)
}

// GRPCStatus returns the status for a client that asked to publish the image.
func (e *SizeError) GRPCStatus() *status.Status {
	return status.New(codes.FailedPrecondition, e.Error())
}

// Is makes the error match registry.ErrInvalid, because the image itself is invalid and no retry can help.
func (e *SizeError) Is(target error) bool { return target == registry.ErrInvalid }

// DamagedError means that a registry has a damaged file in place of a blob.
type DamagedError struct {
	// Blob is the digest of the blob.
	Blob string
	// ActualSize is the size of the file, and ExpectedSize is the size of the blob. If they are equal, the file
	// has wrong bytes.
	ActualSize, ExpectedSize int64
	// SurvivedUpload means that the blob was uploaded again, but the registry has kept the damaged file.
	SurvivedUpload bool
	Err            error
}

func (e *DamagedError) Error() string {
	if e.ActualSize == e.ExpectedSize {
		return fmt.Sprintf("blob %s has wrong bytes: %v", e.Blob, e.Err)
	}
	return fmt.Sprintf("blob %s has %d bytes, not %d: %v", e.Blob, e.ActualSize, e.ExpectedSize, e.Err)
}
func (e *DamagedError) Unwrap() error { return e.Err }

// BlobFile returns the relative path at which the distribution registry and Harbor store a blob. The fix for a
// DamagedError names that file, so that a person can remove it.
func BlobFile(digest string) string {
	algorithm, hex, _ := strings.Cut(digest, ":")
	return fmt.Sprintf("blobs/%s/%.2s/%s/data", algorithm, hex, hex)
}

// PrivateError means that staged content can't be kept private. An image that must not be pulled yet belongs
// in fanout's own repository, registry.HeldRepository, but the registry refuses to store it there.
type PrivateError struct{ Err error }

func (e *PrivateError) Error() string {
	return "staged content can't be kept private: " + e.Err.Error()
}
func (e *PrivateError) Unwrap() error { return e.Err }

// DiskFullError wraps an error that the embedded registry returned while its disk was full. The registry's own
// error does not mention the disk.
type DiskFullError struct {
	Err       error
	FreeBytes int64
}

func (e *DiskFullError) Error() string {
	return fmt.Sprintf("%v; the disk of the embedded registry has %s left", e.Err, phrase.Bytes(e.FreeBytes))
}
func (e *DiskFullError) Unwrap() error { return e.Err }

// NoRoomError means that content was not stored in the embedded registry, because it would use the disk space
// that the agent keeps in reserve.
type NoRoomError struct {
	// MissingBytes is how much more free space the content needs.
	MissingBytes int64
	// InTransit means that the content would fit without the blobs that are being transferred now.
	InTransit bool
}

func (e *NoRoomError) Error() string {
	return fmt.Sprintf("the disk of the registry is full, and the image needs %s more", phrase.Bytes(e.MissingBytes))
}

// noAccountError means that a registry refuses a request, and that no account is configured for it.
type noAccountError struct{ Err error }

func (e *noAccountError) Error() string { return e.Err.Error() }
func (e *noAccountError) Unwrap() error { return e.Err }

// ErrDeliveryInterrupted is the reason with which a running delivery is canceled if the group now keeps only
// newer tags, or if other work for the same ref must run first.
var ErrDeliveryInterrupted = errors.New("the delivery was interrupted")

// RefusedError means that a rule of this site's registry refuses pulls of the wanted image of Ref.
type RefusedError struct {
	Ref catalog.Ref
	// Waits means that the refusal is no failure. That is so if the tag stays on its old image for now, or if the
	// registry is still scanning the new one.
	Waits bool
	// NextDigest is the digest of the refused image. It is set only if the tag has not been moved to that image.
	NextDigest string
	Err        error
}

func (e *RefusedError) Error() string { return e.Err.Error() }
func (e *RefusedError) Unwrap() error { return e.Err }

// SignatureError means that a tag waits for a signature of its image, and that the signature can't be restored
// in the registry.
type SignatureError struct {
	Ref catalog.Ref // the ref of the signature, not of the image
	Err error
}

func (e *SignatureError) Error() string { return "its signature " + e.Ref.Tag + ": " + e.Err.Error() }
func (e *SignatureError) Unwrap() error { return e.Err }
