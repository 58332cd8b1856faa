package local

import (
	adminv1 "github.com/fanout-io/fanout/proto/fanout/admin/v1"

	"github.com/fanout-io/fanout/pkg/catalog"
)

// These are the values of Defect.Kind and Damage.Kind.
const (
	KindMissingTag      = "missing-tag"
	KindOtherDigest     = "other-digest"
	KindMissingManifest = "missing-manifest"
	KindMissingBlob     = "missing-blob"
	KindWrongBytes      = "wrong-bytes"
	KindMissingReferrer = "missing-referrer"
	KindCatalogBehind   = "catalog-behind"
	KindUnreadable      = "unreadable"
	KindCatalogUnknown  = "catalog-unknown"
)

// Defect is a difference between the registry and the catalog that a verification found.
type Defect struct {
	Ref                          catalog.Ref
	Kind, Digest, Served, Reason string
	Err                          string // the full error that the reason summarizes
	Manifest                     bool   // the digest is that of a manifest
	Forbidden                    bool   // see Fault
	Accepted                     bool   // by the settings it may stay
}

// Message converts the defect to its form in the admin API.
func (d Defect) Message() *adminv1.Difference {
	m := &adminv1.Difference{
		Kind:     d.Kind,
		Digest:   d.Digest,
		Shown:    d.Served,
		Reason:   d.Reason,
		Error:    d.Err,
		Accepted: d.Accepted,
	}
	if d.Ref != (catalog.Ref{}) {
		m.Ref = d.Ref.String()
	}
	return m
}

// Damage describes what is wrong with one manifest or blob.
type Damage struct {
	Kind, Reason string
	Err          string // the full error that the reason summarizes
	Forbidden    bool   // a rule of the registry forbids to pull it, so it may be undamaged
}
