package catalog

import (
	"slices"

	"github.com/fanout-io/fanout/internal/names/grouppath"
	catalogv1 "github.com/fanout-io/fanout/proto/fanout/catalog/v1"
)

const (
	// maxReleases is the maximum number of releases of a record.
	maxReleases = 16
	// maxReleasePathBytes bounds the total length of the paths in a record's releases, in bytes, so that a record
	// stays below MaxItem.
	maxReleasePathBytes = maxReleases * maxPlanPaths
)

// Target is the content of a ref, with its referrers.
type Target struct {
	Descriptor *catalogv1.Descriptor
	Referrers  []*catalogv1.Descriptor
}

// Project returns a record as it applies to a group, given by its path: with one target, deleted if the group
// should have none, and without releases. Its history also has every other digest that the record knows, so
// that sites recognise as fanout's own whatever other groups have, or this one had before a release or a
// rollback. It may be longer than maxHistory. A record without releases, or nil, is returned as it is. The
// result is shared: read only.
func Project(rec *catalogv1.Record, group string) *catalogv1.Record {
	if len(rec.GetReleases()) == 0 {
		return rec
	}
	out := copyRecord(rec)
	out.Releases = nil
	if r := releaseOf(rec, group); r != nil {
		out.Traceparent = r.Traceparent
		out.Deleted = r.Target == nil
		if !out.Deleted {
			out.Target = r.Target
			out.Referrers = r.Referrers
		}
	} else if ExpiredBase(rec) != "" {
		setExpiry(out, rec.PublishedAt)
	}
	if out.Deleted && Optional(out) { // only images expire, so a site that has missed a rollback must still remove the tag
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

// Within returns a record as a group, given by its path, may see it: its releases name only that group and
// those below it. For these groups the target and the content are the same. With an empty path, or if nothing
// must be left out, the record is returned as it is. The result is shared: read only.
func Within(rec *catalogv1.Record, group string) *catalogv1.Record {
	outside := func(path string) bool { return !grouppath.Within(path, group) }
	if group == "" || !slices.ContainsFunc(rec.GetReleases(),
		func(r *catalogv1.Release) bool { return slices.ContainsFunc(r.GetGroups(), outside) }) {
		return rec
	}
	out := copyRecord(rec)
	out.Signature = rec.Signature // it stays valid: see pkg/trust
	out.Releases = make([]*catalogv1.Release, len(rec.Releases))
	for i, r := range rec.Releases {
		out.Releases[i] = copyRelease(r)
		out.Releases[i].Groups = slices.DeleteFunc(slices.Clone(r.Groups), outside)
	}
	return out
}

// ShownBy returns the digest that a group should have for a record, as in Project; empty: none.
func ShownBy(rec *catalogv1.Record, group string) string { return servedDigest(rec, group) }

// Content returns what any group may have for a record: the base and every release, each digest once. Every
// site whose scope includes the ref keeps all of it, with hold tags if the ref itself has something else. The
// last target of a tombstone is not included.
func Content(rec *catalogv1.Record) []Target {
	var out []Target
	add := func(target *catalogv1.Descriptor, referrers []*catalogv1.Descriptor) {
		if target == nil {
			return
		}
		i := slices.IndexFunc(out, func(t Target) bool {
			return t.Descriptor.GetDigest() == target.GetDigest()
		})
		if i < 0 {
			out = append(out, Target{target, referrers})
			return
		}
		out[i].Referrers = uniteDescriptors(out[i].Referrers, referrers)
	}
	if !rec.GetDeleted() {
		add(rec.GetTarget(), rec.GetReferrers())
	}
	for _, r := range rec.GetReleases() {
		add(r.Target, r.Referrers)
	}
	return out
}

// Tombstone reports whether no group has anything for a record, now or by a rollout.
func Tombstone(rec *catalogv1.Record) bool { return rec.GetDeleted() && len(rec.GetReleases()) == 0 }

// releaseOf returns the release that applies to a group; nil: the base does.
func releaseOf(rec *catalogv1.Record, group string) *catalogv1.Release {
	for _, r := range slices.Backward(rec.GetReleases()) {
		if releasesTo(r, group) {
			return r
		}
	}
	return nil
}

// releasesTo reports whether a release names a group.
func releasesTo(r *catalogv1.Release, group string) bool {
	_, found := slices.BinarySearch(r.GetGroups(), group)
	return found
}

// knownDigests returns all digests that a record knows, each once: those of releases, newest first, the base,
// and the history.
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

// copyRecord returns a shallow copy without the signature, since the copy will differ. What a record points to is
// replaced, never modified.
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

// WithSignature returns a record with a signature. The result is shared: read only.
func WithSignature(rec *catalogv1.Record, sig *catalogv1.Signature) *catalogv1.Record {
	out := copyRecord(rec)
	out.Signature = sig
	return out
}

func copyRelease(r *catalogv1.Release) *catalogv1.Release {
	return &catalogv1.Release{
		Target:      r.Target,
		Referrers:   r.Referrers,
		Groups:      r.Groups,
		Rollout:     r.Rollout,
		Traceparent: r.Traceparent,
	}
}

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

// countReferrers counts the referrers of the base and all releases, which are bounded together.
func countReferrers(rec *catalogv1.Record) int {
	n := len(rec.GetReferrers())
	for _, r := range rec.GetReleases() {
		n += len(r.GetReferrers())
	}
	return n
}

func validateReleases(where string, rec *catalogv1.Record) *Refusal {
	if len(rec.Releases) > maxReleases {
		return refuse(ErrInvalid, "%s: %d releases, at most %d", where, len(rec.Releases), maxReleases)
	}
	pathBytes := 0
	for _, release := range rec.Releases {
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
			pathBytes += len(g)
		}
	}
	if pathBytes > maxReleasePathBytes {
		return refuse(ErrInvalid, "%s: releases name groups in %d bytes, at most %d", where, pathBytes,
			maxReleasePathBytes)
	}
	return validateDuration(where+": max_freeze", rec.MaxFreeze, 0, maxWait)
}
