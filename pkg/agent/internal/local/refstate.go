package local

import (
	"slices"
	"strings"
	"time"

	catalogv1 "github.com/fanout-io/fanout/proto/fanout/catalog/v1"

	"github.com/fanout-io/fanout/pkg/catalog"
	"github.com/fanout-io/fanout/pkg/store"
)

// IsOld reports whether a state is that of an image that was in the registry before the agent.
func IsOld(st store.RefState) bool {
	return st.Existing || st.Base != "" && st.BaseRevision == 0 && st.Intent == ""
}

// MarkDelivered stores that the registry shows a record, and that this was seen after since. If the registry
// was found wiped or restored after that time, it is not believed to show the record.
func (s *Site) MarkDelivered(ref catalog.Ref, rec *catalogv1.Record, since time.Time) error {
	snap := s.Node.Catalog()
	st := store.RefState{BaseRevision: RevisionIn(snap, rec), Epoch: snap.Position().GetEpoch(), At: since}
	was, _, err := s.Store.RefState(ref.String())
	if err != nil {
		return err
	}
	if !rec.GetDeleted() {
		st.Base = rec.GetTarget().GetDigest()
		if IsIndex(rec) {
			st.Platforms = s.Wants.String()
		}
		st.Receipt = laterReceipt(was.Receipt, s.Receipts.take(ref, st.Base), st.Base)
	}
	if err := s.Store.PutRefState(ref.String(), st); err != nil {
		return err
	}
	if IsOld(was) {
		s.OldChanged.Set()
	}
	s.RegistryChanged.Set()
	s.Standby.Forget(ref)
	s.MarkDone(ref, rec.GetRevision())
	return nil
}

// MarkReturned stores that the registry shows again what it had before a rollout, in spite of a freeze. The revision stays,
// so that the record still counts as new.
func (s *Site) MarkReturned(ref catalog.Ref, rec *catalogv1.Record, since time.Time) error {
	was, _, err := s.Store.RefState(ref.String())
	if err != nil {
		return err
	}
	was = ForEpoch(s.Node.Catalog(), was)
	st := store.RefState{Base: catalog.TagDigest(rec), BaseRevision: was.BaseRevision, Epoch: was.Epoch, At: since}
	if IsIndex(rec) {
		st.Platforms = s.Wants.String()
	}
	if err := s.Store.PutRefState(ref.String(), st); err != nil {
		return err
	}
	s.RegistryChanged.Set()
	s.Standby.Forget(ref)
	return nil
}

// HasPlatforms reports whether the registry has all platforms of a record that this site subscribes to
// (subscribe.platforms), as far as the ref's state says. Only this site selects platforms: the catalog, and
// what others fetch through this site, are not affected.
func (s *Site) HasPlatforms(rec *catalogv1.Record, st store.RefState) bool {
	if st.Platforms == "" || st.Base != rec.GetTarget().GetDigest() {
		return true // it has all of them, or shows another image
	}
	has := strings.Fields(st.Platforms)
	lacks := func(platform string) bool { return !slices.Contains(has, platform) }
	return !s.Wants.All() && !slices.ContainsFunc(strings.Fields(s.Wants.String()), lacks)
}
