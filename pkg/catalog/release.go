package catalog

import (
	"slices"

	"github.com/fanout-io/fanout/internal/names/grouppath"
	catalogv1 "github.com/fanout-io/fanout/proto/fanout/catalog/v1"
)

// A record has a base, which is its own target, and may have releases, which give some groups another image.
// In this file, a release is always an entry of Record.Releases. It comes from a rollout or from a staged
// push. If several releases name a group, the last one applies. For example, with base A and a release of B
// for hq/gd, that group serves B, and all others serve A.
//
// This file has the functions that read such a record. ShownBy returns the digest for one group, and Project
// the whole record for it. Content returns the images of all groups. layers.go, which calls a release a layer,
// has the functions that change a record.

const (
	// maxReleases is the maximum number of releases of a record.
	maxReleases = 16
	// maxReleasePathBytes is the maximum total length of the group paths in a record's releases. It keeps a
	// record smaller than MaxItem.
	maxReleasePathBytes = maxReleases * maxPlanPaths
)

// Target is an image that a ref points to, with its referrers.
type Target struct {
	Descriptor *catalogv1.Descriptor
	Referrers  []*catalogv1.Descriptor
}

// Project returns a record as it applies to one group, given by its path. The result has that group's image as
// its target and has no releases. It is deleted if the group should not have the tag.
//
// The history of the result lists every other digest of the record, and may therefore be longer than maxHistory.
// With this list, a site recognises each image that fanout may have delivered: the image of another group, and the
// image from before a release or a rollback.
//
// A record without releases, or nil, is returned as it is. The result is shared and must not be modified.
func Project(rec *catalogv1.Record, group string) *catalogv1.Record {
	if len(rec.GetReleases()) == 0 {
		return rec
	}

	out := copyRecord(rec)
	out.Releases = nil
	if r := releaseOf(rec, group); r != nil {
		out.Traceparent = r.Traceparent
		out.Deleted = r.Target == nil // A release without a target removes the tag from its groups.
		if !out.Deleted {
			out.Target = r.Target
			out.Referrers = r.Referrers
		}
	} else if ExpiredBase(rec) != "" {
		// The group serves the base, which has expired. The time of that expiry is no longer stored, so the
		// time of the record stands in for it.
		setExpiry(out, rec.PublishedAt)
	}

	// A site may keep the tag of an expired (Optional) record. But if the group should not have the tag, for example
	// after a rollback, its sites must remove it. So clear the expiry.
	if out.Deleted && Optional(out) {
		setExpiry(out, nil)
	}

	out.History = nil
	for _, d := range knownDigests(rec) {
		if d != out.Target.GetDigest() {
			out.History = append(out.History, d)
		}
	}
	return out
}

// Within returns a record in the form that may be sent to a group, given by its path: its releases name only
// that group and the groups below it. For these groups, the target and the content stay the same. If the path
// is empty, or if no release names another group, the record is returned as it is. The result is shared and
// must not be modified.
func Within(rec *catalogv1.Record, group string) *catalogv1.Record {
	outside := func(path string) bool { return !grouppath.Within(path, group) }
	namesOutside := func(r *catalogv1.Release) bool { return slices.ContainsFunc(r.GetGroups(), outside) }
	if group == "" || !slices.ContainsFunc(rec.GetReleases(), namesOutside) {
		return rec
	}

	out := copyRecord(rec)
	out.Signature = rec.Signature // The signature stays valid: see pkg/trust.
	out.Releases = make([]*catalogv1.Release, len(rec.Releases))
	for i, r := range rec.Releases {
		out.Releases[i] = copyRelease(r)
		out.Releases[i].Groups = slices.DeleteFunc(slices.Clone(r.Groups), outside)
	}
	return out
}

// ShownBy returns the digest that a group should serve for a record, as in Project. It returns "" if the group
// should not have the tag.
func ShownBy(rec *catalogv1.Record, group string) string { return servedDigest(rec, group) }

// Content returns the images that any group may have for a record: those of the base and of every release,
// each digest once. The target of a deleted base is not included. Every site that subscribes to the ref keeps
// all these images, and protects them with hold tags if its own tag has another image.
func Content(rec *catalogv1.Record) []Target {
	var images []Target
	if !rec.GetDeleted() {
		images = appendImage(images, Target{rec.GetTarget(), rec.GetReferrers()})
	}
	for _, r := range rec.GetReleases() {
		images = appendImage(images, Target{r.Target, r.Referrers})
	}
	return images
}

// appendImage appends an image to a list. If the list has that digest already, it only adds the referrers. It ignores
// an image without a descriptor.
func appendImage(images []Target, image Target) []Target {
	if image.Descriptor == nil {
		return images
	}
	for i := range images {
		if sameTarget(images[i].Descriptor, image.Descriptor) {
			images[i].Referrers = uniteDescriptors(images[i].Referrers, image.Referrers)
			return images
		}
	}
	return append(images, image)
}

// Tombstone reports whether a record is deleted for all groups: its base is deleted, and it has no releases.
func Tombstone(rec *catalogv1.Record) bool { return rec.GetDeleted() && len(rec.GetReleases()) == 0 }

// releaseOf returns the release that applies to a group, or nil if the base applies.
func releaseOf(rec *catalogv1.Record, group string) *catalogv1.Release {
	for _, r := range slices.Backward(rec.GetReleases()) {
		if releasesTo(r, group) {
			return r
		}
	}
	return nil
}

// releasesTo reports whether a release names a group. The groups of a release are sorted.
func releasesTo(r *catalogv1.Release, group string) bool {
	_, found := slices.BinarySearch(r.GetGroups(), group)
	return found
}

// knownDigests returns all digests that a record lists, each once. The digests of the releases come first,
// newest first, then the base, and then the history.
func knownDigests(rec *catalogv1.Record) []string {
	var out []string
	add := func(d string) {
		if d != "" && !slices.Contains(out, d) {
			out = append(out, d)
		}
	}

	for _, r := range slices.Backward(rec.GetReleases()) {
		add(r.Target.GetDigest())
	}
	add(rec.GetTarget().GetDigest())
	for _, d := range rec.GetHistory() {
		add(d)
	}
	return out
}

// copyRecord returns a shallow copy of a record. The copy has no signature, since it is going to differ. It
// shares slices and messages with the original, so the caller must replace them, and never modify them.
func copyRecord(r *catalogv1.Record) *catalogv1.Record {
	return &catalogv1.Record{
		Repository:         r.Repository,
		Tag:                r.Tag,
		Target:             r.Target,
		Referrers:          r.Referrers,
		Revision:           r.Revision,
		PublishedAt:        r.PublishedAt,
		PublishedBy:        r.PublishedBy,
		Origin:             r.Origin,
		PushedAt:           r.PushedAt,
		Deleted:            r.Deleted,
		History:            r.History,
		Sum:                r.Sum,
		Traceparent:        r.Traceparent,
		Releases:           r.Releases,
		MaxFreeze:          r.MaxFreeze,
		RemovalTraceparent: r.RemovalTraceparent,
		Lifecycle:          r.Lifecycle,
	}
}

// WithSignature returns a shallow copy of a record that has the given signature. The result is shared and must
// not be modified.
func WithSignature(rec *catalogv1.Record, sig *catalogv1.Signature) *catalogv1.Record {
	out := copyRecord(rec)
	out.Signature = sig
	return out
}

// copyRelease returns a shallow copy of a release.
func copyRelease(r *catalogv1.Release) *catalogv1.Release {
	return &catalogv1.Release{
		Target:      r.Target,
		Referrers:   r.Referrers,
		Groups:      r.Groups,
		Rollout:     r.Rollout,
		Traceparent: r.Traceparent,
	}
}

// validateReferrers checks a list of referrers, which must be sorted by digest. where names the object in the
// message of the refusal.
func validateReferrers(where string, list []*catalogv1.Descriptor) *Refusal {
	for i, d := range list {
		if err := validateDescriptor(where, d); err != nil {
			return err
		}
		if i > 0 && list[i-1].Digest >= d.Digest {
			return refuse(ErrInvalid, "%s: referrers are not sorted", where)
		}
	}
	return nil
}

// countReferrers returns the number of referrers of the base and all releases together, to which maxReferrers
// applies.
func countReferrers(rec *catalogv1.Record) int {
	n := len(rec.GetReferrers())
	for _, r := range rec.GetReleases() {
		n += len(r.GetReferrers())
	}
	return n
}

// validateReleases checks the releases of a record, and its max_freeze.
func validateReleases(where string, rec *catalogv1.Record) *Refusal {
	if len(rec.Releases) > maxReleases {
		return refuse(ErrInvalid, "%s: %d releases, at most %d", where, len(rec.Releases), maxReleases)
	}

	pathBytes := 0
	for _, release := range rec.Releases {
		if err := validateOneRelease(where, release); err != nil {
			return err
		}
		for _, g := range release.GetGroups() {
			pathBytes += len(g)
		}
	}

	if pathBytes > maxReleasePathBytes {
		return refuse(ErrInvalid, "%s: releases name groups in %d bytes, at most %d", where, pathBytes,
			maxReleasePathBytes)
	}
	return validateDuration(where+": max_freeze", rec.MaxFreeze, 0, maxWait)
}

func validateOneRelease(where string, release *catalogv1.Release) *Refusal {
	if release.GetTarget() != nil {
		if err := validateDescriptor(where, release.Target); err != nil {
			return err
		}
	}
	if err := validateReferrers(where, release.GetReferrers()); err != nil {
		return err
	}
	if err := validateText(release.GetTraceparent()); err != nil {
		return err
	}
	if release.GetRollout() != "" {
		if err := validateID("rollout", release.Rollout); err != nil {
			return err
		}
	}

	for i, g := range release.GetGroups() {
		if err := validateGroupPath(g); err != nil {
			return err
		}
		if i > 0 && release.Groups[i-1] >= g {
			return refuse(ErrInvalid, "%s: the groups of a release are not sorted", where)
		}
	}
	return nil
}
