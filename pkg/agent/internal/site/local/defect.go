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
	Ref catalog.Ref
	// Kind is one of the Kind constants.
	Kind string
	// Digest identifies the manifest or blob that is affected.
	Digest string
	// Served is the digest that the registry serves for the tag, if the defect is about a tag.
	Served string

	// Reason is a summary for people, and Err is the text of the full error.
	Reason string
	Err    string

	// Manifest is true if Digest identifies a manifest.
	Manifest bool
	// Forbidden is true if a rule of the registry forbids pulling the content, which may be intact.
	Forbidden bool
	// Accepted is true if the settings allow the difference to stay.
	Accepted bool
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
	// Kind is one of the Kind constants.
	Kind string
	// Reason is a summary for people, and Err is the text of the full error.
	Reason string
	Err    string
	// Forbidden is true if a rule of the registry forbids pulling the content, which may be intact.
	Forbidden bool
}
