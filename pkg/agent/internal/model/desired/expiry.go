package desired

import (
	catalogv1 "github.com/fanout-io/fanout/proto/fanout/catalog/v1"

	"github.com/fanout-io/fanout/pkg/catalog"
)

// MayLack reports whether the registry of a site is allowed to lack the tag of a record. There are two such
// cases:
//
//   - Optional: the record has expired, which means that headquarters' retention has deleted the tag.
//   - Lapsed: the record has not expired, but the site is a registry of headquarters that has deleted the tag.
func (v *View) MayLack(site string, rec *catalogv1.Record) bool {
	return catalog.Optional(rec) || v.Catalog().Lapsed(catalog.RefOf(rec), site)
}

// MustNotExpire reports whether a record must stay even if retention deletes its tag, for example because it
// is a pin or a live release. The result is meaningful only at headquarters.
func (v *View) MustNotExpire(record *catalogv1.Record) bool {
	snap := v.Catalog()
	v.mu.Lock()
	defer v.mu.Unlock()

	if v.expirySnap != snap {
		v.expirySnap = snap
		v.expiry = snap.Expiry()
	}
	return v.expiry.Lasts(record)
}

// StaysDeleted reports whether this site's registry has deleted the tag of a ref, and the agent leaves it
// deleted. That applies only at headquarters, and only to records that may expire.
func (v *View) StaysDeleted(ref catalog.Ref) bool {
	snap := v.Catalog()
	record, _ := snap.Get(ref)
	return snap.Lapsed(ref, v.config.Site) && !v.MustNotExpire(record)
}
