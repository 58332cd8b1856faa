package catalog

import (
	"slices"

	"google.golang.org/protobuf/proto"
	"google.golang.org/protobuf/types/known/timestamppb"

	"github.com/fanout-io/fanout/internal/feature"
	catalogv1 "github.com/fanout-io/fanout/proto/fanout/catalog/v1"
)

// A pin publishes an image by its digest, without a tag of the user's own. It is an ordinary record whose tag
// contains the digest (see PinRef), and it may end at a given time.
//
// A pin for all groups has its image as the record's base, which groups serve by default. A pin for only some
// groups has a deleted base, and a layer (an entry of Record.Releases) that gives the image to these groups.

// IsPin reports whether a record is a pin that has not been deleted, so that some group has it.
func IsPin(rec *catalogv1.Record) bool { return PinnedDigest(rec.GetTag()) != "" && !Tombstone(rec) }

// PinnedUntil returns when a pin ends. It returns nil for a pin without an end, and for other records.
func PinnedUntil(rec *catalogv1.Record) *timestamppb.Timestamp {
	if !IsPin(rec) {
		return nil
	}
	return rec.GetLifecycle().GetPinnedUntil()
}

// LacksGroups reports whether want asks for a group that does not have the pin yet. rec is the record of the
// pin.
func LacksGroups(rec *catalogv1.Record, want *catalogv1.Pin) bool {
	if want.GetAllGroups() {
		// A pin is for all groups only if its base is not deleted.
		return rec.GetDeleted()
	}
	lacksPin := func(group string) bool { return servedDigest(rec, group) == "" }
	return slices.ContainsFunc(want.GetGroups(), lacksPin)
}

// checkPinTarget refuses to give the tag of a pin any other image than the one that the tag names.
func (m *Machine) checkPinTarget(ref Ref, digest string) *Refusal {
	pinned := PinnedDigest(ref.Tag)
	if m.level >= feature.Lifecycle && pinned != "" && pinned != digest {
		return refuse(ErrInvalid, "the tag %s pins %s, and can't show %s: use another tag", ref.Tag, pinned, digest)
	}
	return nil
}

// pinImage creates a pin, or extends it to a later time or to more groups. stored is the current record of the
// pin, or nil.
func (e *edit) pinImage(stored *catalogv1.Record, publish *catalogv1.Publish) *Refusal {
	ref := Ref{publish.Repository, publish.Tag}
	if PinnedDigest(ref.Tag) == "" {
		return refuse(ErrInvalid, "%s is not the ref of a pin", ref)
	}
	until := publish.Pin.Until
	if err := validateTime(ref.String(), until); err != nil {
		return err
	}

	// A pin is never shortened.
	if IsPin(stored) {
		until = laterEnd(PinnedUntil(stored), until)
	}

	// If headquarters does not have the pin yet, publish it like any other push. So the record exists afterwards.
	headquarters := publish.Group
	if servedDigest(stored, headquarters) == "" {
		if err := e.push(stored, publish); err != nil {
			return err
		}
	}

	rec := e.mutableRecord(ref)
	setPinnedUntil(rec, until)

	// While a rollout of the pin runs, it controls the ref, so no groups are added.
	if LacksGroups(rec, publish.Pin) && e.machine.activeRolloutOf(rec) == nil {
		e.addGroups(rec, publish)
	}

	if proto.Equal(stored, rec) {
		return refuse(ErrUnchanged, "%s is pinned already", ref)
	}
	return validateReleases(ref.String(), rec)
}

// setPinnedUntil sets the end of a pin. It changes a copy of the lifecycle, which the stored record shares.
func setPinnedUntil(rec *catalogv1.Record, until *timestamppb.Timestamp) {
	if proto.Equal(until, rec.Lifecycle.GetPinnedUntil()) {
		return
	}
	next := &catalogv1.Lifecycle{}
	proto.Merge(next, rec.Lifecycle)
	next.PinnedUntil = proto.CloneOf(until)
	rec.Lifecycle = next
}

// laterEnd returns the later of two ends of a pin, or a if they are equal. A nil end means that the pin never ends.
func laterEnd(a, b *timestamppb.Timestamp) *timestamppb.Timestamp {
	if a == nil || b == nil {
		return nil
	}
	if a.AsTime().Before(b.AsTime()) {
		return b
	}
	return a
}

// addGroups gives a pin to headquarters and to the groups that publish.Pin asks for. Earlier rollouts of the pin
// can then no longer be rolled back.
func (e *edit) addGroups(rec *catalogv1.Record, publish *catalogv1.Publish) {
	e.settleAll(rec)
	image := Content(rec)[0] // A pin has only one image.
	headquarters := publish.Group
	top := &layer{
		Target:    image.Descriptor,
		Referrers: image.Referrers,
		Groups:    mergeSorted(publish.Pin.Groups, []string{headquarters}),
	}
	if publish.Pin.AllGroups {
		// The image becomes the base, which all groups serve, so no layer is needed.
		rebase(rec, top)
		rec.Releases = nil
		return
	}

	// A record has at most one layer that belongs to no rollout. It comes from a staged push, or from an earlier
	// call of addGroups. The new layer replaces it, and takes over its groups.
	if i := layerIndex(rec, noRollout); i >= 0 {
		top.Groups = mergeSorted(top.Groups, rec.Releases[i].Groups)
		rec.Releases = slices.Delete(rec.Releases, i, i+1)
	}
	rec.Releases = append(rec.Releases, top)
}
