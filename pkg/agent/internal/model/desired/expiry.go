package desired

import (
	catalogv1 "github.com/fanout-io/fanout/proto/fanout/catalog/v1"

	"github.com/fanout-io/fanout/pkg/catalog"
)

// MayLack reports whether the registry of a site need not show a record: it has expired, or that registry of
// headquarters has deleted the tag.
func (v *View) MayLack(site string, rec *catalogv1.Record) bool {
	return catalog.Optional(rec) || v.Catalog().Lapsed(catalog.RefOf(rec), site)
}

// MustNotExpire reports whether a record must not expire. Only headquarters knows that.
func (v *View) MustNotExpire(record *catalogv1.Record) bool {
	snap := v.Catalog()
	v.mu.Lock()
	defer v.mu.Unlock()
	if v.expirySnap != snap {
		v.expirySnap, v.expiry = snap, snap.Expiry()
	}
	return v.expiry.Lasts(record)
}

// StaysDeleted reports whether this registry has deleted the tag of a record, and nothing is left to do about it.
func (v *View) StaysDeleted(ref catalog.Ref) bool {
	snap := v.Catalog()
	record, _ := snap.Get(ref)
	return snap.Lapsed(ref, v.config.Site) && !v.MustNotExpire(record)
}
