package catalog

import (
	"slices"
	"strings"
	"time"

	"google.golang.org/protobuf/proto"

	"github.com/fanout-io/fanout/internal/feature"
	catalogv1 "github.com/fanout-io/fanout/proto/fanout/catalog/v1"
)

// A freeze keeps the tags of a group, and of the groups below it, as they are until it ends.
//
// An exception lets the rollback of one rollout move tags in spite of a freeze. It lists a "return"
// (catalogv1.FrozenReturn) for each tag: the image that was rolled back, and the image to which the tag returns.
//
// Several steps depend on m.level, the feature level that all members of the group support. Below the level of
// a feature its fields are left alone, since all members must compute the same state.

const (
	// MaxFreeze is the maximum duration of a freeze, unless a policy sets a lower limit.
	MaxFreeze = 90 * 24 * time.Hour
	// maxFreezes is the maximum number of freezes above a group. Each group above can have one.
	maxFreezes = 64

	// maxExceptions is the maximum number of exceptions of a freeze. Exceptions are limited, because heartbeats
	// carry them.
	maxExceptions = 32
	// maxReturns is the maximum number of returns in all exceptions of a freeze.
	maxReturns = 2 * maxItems
	// maxReturnPathBytes is the maximum total length of the group paths in all returns of a freeze.
	maxReturnPathBytes = 64 << 10
)

// setFreeze starts or extends the freeze of this group, or ends it if set.Freeze is nil. With set.Restored, it
// brings back the freeze that the group had before it lost its data.
//
// It changes no record. Instead, the group's members leave their tags as they are while the freeze is active.
func (m *Machine) setFreeze(set *catalogv1.SetFreeze) *Refusal {
	freeze := set.GetFreeze()
	if set.GetRestored() && m.level >= feature.FreezeMemory {
		return m.restoreFreeze(freeze)
	}
	if freeze == nil {
		if m.freeze == nil {
			return refuse(ErrUnchanged, "nothing is frozen here")
		}
		m.freeze = nil
		return nil
	}

	if err := validateFreeze(freeze); err != nil {
		return err
	}
	until := freeze.Until.AsTime()
	now := m.time()
	switch {
	case !until.After(now):
		return refuse(ErrInvalid, "a freeze until %s, which is past: it is %s", formatTime(until), formatTime(now))
	case until.Sub(now) > MaxFreeze:
		return refuse(ErrInvalid, "a freeze until %s: at most %v are allowed", formatTime(until), MaxFreeze)
	}

	freeze = proto.CloneOf(freeze)
	isExtension := isFreezeActive(m.freeze, now) && m.freeze.Group == freeze.Group
	if isExtension {
		m.inheritFreezeStart(freeze)
	} else {
		m.setFreezeStart(freeze)
	}
	m.freeze = freeze
	return nil
}

// isFreezeActive reports whether a freeze has not ended at a time. It returns false for nil.
func isFreezeActive(f *catalogv1.Freeze, now time.Time) bool {
	return f != nil && f.Until.AsTime().After(now)
}

// setFreezeStart makes a freeze start now, without exceptions. Its revision marks the last change from before
// the freeze.
func (m *Machine) setFreezeStart(freeze *catalogv1.Freeze) {
	freeze.Since = m.now()
	if m.level >= feature.FreezeExceptions {
		freeze.Exceptions = nil
	}
	if m.level >= feature.FreezeMemory {
		snap := &Snapshot{state: m.state}
		freeze.Revision = new(snap.Reached().GetRevision())
	}
}

// inheritFreezeStart makes a freeze continue the group's current one, whose start and exceptions it gets.
func (m *Machine) inheritFreezeStart(freeze *catalogv1.Freeze) {
	freeze.Since = m.freeze.Since
	if m.level >= feature.FreezeExceptions {
		freeze.Exceptions = m.freeze.Exceptions
	}
	if m.level >= feature.FreezeMemory {
		freeze.Revision = m.freeze.Revision
	}
}

// addFreezeException adds an exception to this group's freeze, so that the rollback of a rollout moves tags
// back in spite of the freeze.
func (m *Machine) addFreezeException(exception *catalogv1.FreezeException, actor string) *Refusal {
	switch {
	case m.level < feature.FreezeExceptions:
		return refuse(ErrUnknown, "a member of this group is too old for exceptions from a freeze: upgrade its agent")
	case !isFreezeActive(m.freeze, m.time()):
		return refuse(ErrUnchanged, "nothing is frozen here")
	case Excepts(m.freeze, exception.GetRollout()):
		return refuse(ErrUnchanged, "the freeze has an exception for rollout %s", exception.GetRollout())
	}

	f := proto.CloneOf(m.freeze)
	f.Exceptions = append(f.Exceptions, &catalogv1.FreezeException{
		Rollout: exception.GetRollout(),
		By:      actor,
		At:      m.now(),
		Reason:  exception.GetReason(),
		Returns: proto.CloneOf(exception).GetReturns(),
	})
	if err := validateExceptions(f); err != nil {
		return err
	}
	m.freeze = f
	return nil
}

// Excepts reports whether a freeze has an exception for a rollout.
func Excepts(f *catalogv1.Freeze, rollout string) bool {
	isForRollout := func(x *catalogv1.FreezeException) bool { return x.GetRollout() == rollout }
	return slices.ContainsFunc(f.GetExceptions(), isForRollout)
}

// ReturnsTo reports whether an exception of a freeze moves a group's tag back. digest is the digest that the tag
// has now. The latest exception that moves the tag decides.
//
// If ok is true, before is the digest from before the rolled-back rollout, or "" if the tag did not exist then.
// If ok is false, the tag stays as it is.
func ReturnsTo(f *catalogv1.Freeze, ref Ref, group, digest string) (before string, ok bool) {
	for _, x := range slices.Backward(f.GetExceptions()) {
		found := findReturn(x, ref, group, digest)
		if found != nil && found.GetBefore() != digest {
			return found.GetBefore(), true
		}
	}
	return "", false
}

// findReturn returns the entry of an exception that applies to a group whose tag has a digest, or nil. An entry
// without groups is the default. An entry that names the group takes precedence over it.
func findReturn(x *catalogv1.FreezeException, ref Ref, group, digest string) (found *catalogv1.FrozenReturn) {
	for _, r := range x.GetReturns() {
		if r.GetRepository() != ref.Repository || r.GetTag() != ref.Tag || r.GetDigest() != digest {
			continue
		}
		namesGroup := slices.Contains(r.GetGroups(), group)
		isDefault := len(r.GetGroups()) == 0
		if namesGroup || (isDefault && found == nil) {
			found = r
		}
	}
	return found
}

func validateExceptions(f *catalogv1.Freeze) *Refusal {
	returns, pathBytes := 0, 0
	for _, exception := range f.Exceptions {
		if err := validateID("rollout", exception.GetRollout()); err != nil {
			return err
		}
		if err := validateText(exception.By, exception.Reason); err != nil {
			return err
		}
		if err := validateTime("exception from a freeze", exception.At); err != nil {
			return err
		}
		for _, r := range exception.Returns {
			if err := validateReturn(r); err != nil {
				return err
			}
			for _, g := range r.GetGroups() {
				pathBytes += len(g)
			}
		}
		returns += len(exception.Returns)
	}

	if len(f.Exceptions) > maxExceptions || returns > maxReturns || pathBytes > maxReturnPathBytes {
		return refuse(ErrInvalid, "the freeze of %s has too many exceptions; run fanoutctl thaw %s instead", f.Group, f.Group)
	}
	return nil
}

func validateReturn(r *catalogv1.FrozenReturn) *Refusal {
	ref := Ref{Repository: r.GetRepository(), Tag: r.GetTag()}
	if err := ref.validate(); err != nil {
		return err
	}

	isBeforeValid := r.GetBefore() == "" || ValidDigest(r.GetBefore())
	if !ValidDigest(r.GetDigest()) || !isBeforeValid {
		return refuse(ErrInvalid, "exception from a freeze: %s goes back from %s to %s",
			ref, quote(r.GetDigest()), quote(r.GetBefore()))
	}

	for _, g := range r.GetGroups() {
		if err := validateGroupPath(g); err != nil {
			return err
		}
	}
	return nil
}

func formatTime(t time.Time) string { return t.UTC().Format(time.RFC3339) }

// setFreezesAbove stores the freezes above this group, as the parent reported them.
func (m *Machine) setFreezesAbove(list []*catalogv1.Freeze) *Refusal {
	if m.isHeadquarters {
		return refuse(ErrFounded, "nothing is above headquarters")
	}
	if m.restoreID != "" {
		return refuse(ErrFounded, "restore %s is in progress: nothing is above headquarters", m.restoreID)
	}
	if err := validateFreezesAbove(list); err != nil {
		return err
	}
	if m.level >= feature.FreezeExceptions {
		for _, f := range list {
			if err := validateExceptions(f); err != nil {
				return err
			}
		}
	}

	above := make([]*catalogv1.Freeze, len(list))
	for i, f := range list {
		above[i] = proto.CloneOf(f)
	}
	slices.SortFunc(above, compareFreezes)
	isEqual := func(a, b *catalogv1.Freeze) bool { return proto.Equal(a, b) }
	if slices.EqualFunc(above, m.freezesAbove, isEqual) {
		return refuse(ErrUnchanged, "these freezes are already known")
	}
	m.freezesAbove = above
	return nil
}

func compareFreezes(a, b *catalogv1.Freeze) int { return strings.Compare(a.Group, b.Group) }

func validateFreezesAbove(list []*catalogv1.Freeze) *Refusal {
	if len(list) > maxFreezes {
		return refuse(ErrInvalid, "%d freezes above, at most %d", len(list), maxFreezes)
	}

	seen := map[string]bool{}
	for _, f := range list {
		if err := validateFreeze(f); err != nil {
			return err
		}
		if seen[f.Group] {
			return refuse(ErrInvalid, "two freezes of group %s", quote(f.Group))
		}
		seen[f.Group] = true
	}
	return nil
}

func validateFreeze(f *catalogv1.Freeze) *Refusal {
	if err := validateGroupPath(f.GetGroup()); err != nil {
		return err
	}
	where := "freeze of " + f.Group
	if f.Until == nil {
		return refuse(ErrInvalid, "%s: no end: say until when", where)
	}

	if err := validateTime(where, f.Until); err != nil {
		return err
	}
	if err := validateTime(where, f.Since); err != nil {
		return err
	}
	return validateText(f.Reason, f.By)
}

// Freezes returns the freezes that apply to this group at a time, ordered by group. These are its own freeze
// and the freezes of the groups above it.
func (s *Snapshot) Freezes(now time.Time) []*catalogv1.Freeze {
	var out []*catalogv1.Freeze
	for _, f := range append(slices.Clone(s.freezesAbove), s.freeze) {
		if isFreezeActive(f, now) {
			out = append(out, f)
		}
	}

	slices.SortFunc(out, compareFreezes)
	return out
}

// Freeze returns this group's own freeze, even if it has expired. It returns nil if there is none.
func (s *Snapshot) Freeze() *catalogv1.Freeze { return s.freeze }

// FrozenBy returns the freeze that keeps a record's tag unchanged for the longest time, and the time at which
// that freeze ends for the tag. It returns nil if no freeze applies. The record's policy may limit the duration
// of freezes (MaxFreeze). For this tag, a freeze then ends that long after its start at the latest.
func FrozenBy(freezes []*catalogv1.Freeze, rec *catalogv1.Record, now time.Time) (by *catalogv1.Freeze, until time.Time) {
	for _, f := range freezes {
		end := freezeEndFor(f, rec)
		if end.After(now) && end.After(until) {
			by = f
			until = end
		}
	}
	return by, until
}

// freezeEndFor returns when a freeze ends for the tag of a record, whose policy may limit its duration.
func freezeEndFor(f *catalogv1.Freeze, rec *catalogv1.Record) time.Time {
	end := f.GetUntil().AsTime()
	limit := rec.GetMaxFreeze().AsDuration()
	if limit <= 0 {
		return end // The policy sets no limit.
	}

	if latest := f.GetSince().AsTime().Add(limit); latest.Before(end) {
		return latest
	}
	return end
}
