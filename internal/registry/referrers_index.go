package registry

import (
	"cmp"
	"encoding/json"
	"errors"
	"fmt"
	"slices"
	"strings"
)

// This file reads and writes the index under a fallback tag. The client and the embedded registry both use it.

// Referrer describes a manifest as an entry in a list of referrers.
type Referrer struct {
	MediaType    string            `json:"mediaType"`
	Digest       string            `json:"digest"`
	Size         int64             `json:"size"`
	ArtifactType string            `json:"artifactType,omitempty"`
	Annotations  map[string]string `json:"annotations,omitempty"`

	// Subject is the digest of the manifest to which this one refers. It is empty if there is none.
	Subject string `json:"-"`
}

// ReferrerOf returns the entry that lists m. Unlike ParseManifest, it does not check m, since a registry must
// also list a referrer that fanout can't deliver. A field that it can't read stays empty.
func ReferrerOf(m Manifest) Referrer {
	var fields struct {
		ArtifactType string            `json:"artifactType"`
		Config       wireDescriptor    `json:"config"`
		Subject      wireDescriptor    `json:"subject"`
		Annotations  map[string]string `json:"annotations"`
	}
	_ = json.Unmarshal(m.Content, &fields)

	return Referrer{
		MediaType:    m.MediaType,
		Digest:       m.Digest,
		Size:         int64(len(m.Content)),
		ArtifactType: cmp.Or(fields.ArtifactType, fields.Config.MediaType),
		Annotations:  fields.Annotations,
		Subject:      fields.Subject.Digest,
	}
}

// FallbackIndex is the content of a fallback tag. The entries and fields that other clients have written are
// kept unchanged.
type FallbackIndex struct {
	// tagExists is false if the index is empty because the registry has no such tag.
	tagExists bool
	// fields contains the top-level JSON fields of the index.
	fields  map[string]json.RawMessage
	entries []referrerEntry
}

// errIndexSize means that the index under a fallback tag would exceed the maximum size of a manifest.
var errIndexSize = fmt.Errorf("the list exceeds %d bytes: %w", MaxManifestBytes, ErrInvalid)

// referrerEntry is one entry of a FallbackIndex.
type referrerEntry struct {
	// digest is the digest as the entry states it, even if that is invalid.
	digest string
	// desc is the parsed entry. It is nil if the entry is invalid, and err then has the reason.
	desc *Descriptor
	err  error
	// raw is the JSON of the entry, which is written back to the index.
	raw json.RawMessage
}

// NewFallbackIndex returns an index without entries.
func NewFallbackIndex() *FallbackIndex {
	return &FallbackIndex{fields: map[string]json.RawMessage{}}
}

// ParseFallbackIndex parses the manifest under a fallback tag. It returns ErrNoList if that is not an index.
func ParseFallbackIndex(m Manifest) (*FallbackIndex, error) { return parseFallbackIndex(m, clean) }

// parseFallbackIndex is like ParseFallbackIndex. It passes all text from m through cleanText before it puts
// that text into an error.
func parseFallbackIndex(m Manifest, cleanText func(string) string) (*FallbackIndex, error) {
	if m.MediaType != MediaTypeOCIIndex {
		return nil, fmt.Errorf("it shows %s, not an index: %w", cleanText(m.MediaType), ErrNoList)
	}

	index := NewFallbackIndex()
	index.tagExists = true
	if err := json.Unmarshal(m.Content, &index.fields); err != nil {
		return nil, fmt.Errorf("%s: %w", cleanText(err.Error()), ErrNoList)
	}
	if index.fields == nil {
		return nil, fmt.Errorf("it shows null: %w", ErrNoList)
	}
	list := index.fields["manifests"]
	if len(list) == 0 {
		return index, nil // An index without this field has no entries.
	}

	var rawEntries []json.RawMessage
	if err := json.Unmarshal(list, &rawEntries); err != nil {
		return nil, fmt.Errorf("%s: %w", cleanText(err.Error()), ErrNoList)
	}
	for _, raw := range rawEntries {
		index.entries = append(index.entries, parseEntry(raw, cleanText))
	}
	return index, nil
}

// parseEntry parses one entry of a fallback tag's index. If the entry is invalid, the result has an error.
func parseEntry(raw json.RawMessage, cleanText func(string) string) referrerEntry {
	var w wireDescriptor
	if err := json.Unmarshal(raw, &w); err != nil {
		invalid := fmt.Errorf("referrer %s: %s: %w", cleanText(string(raw)), cleanText(err.Error()), ErrInvalid)
		return referrerEntry{raw: raw, err: invalid}
	}
	d, err := w.referrerDescriptor()
	return referrerEntry{digest: cleanText(w.Digest), desc: d, err: err, raw: raw}
}

// Referrers returns the valid entries, as the index states them.
func (x *FallbackIndex) Referrers() (referrers []Referrer) {
	for _, e := range x.entries {
		if e.err != nil {
			continue
		}
		// parseEntry has checked all fields except the annotations, which stay empty if they are invalid.
		var r Referrer
		_ = json.Unmarshal(e.raw, &r)
		referrers = append(referrers, r)
	}
	return referrers
}

// Digests returns the digests of the valid entries.
func (x *FallbackIndex) Digests() (digests []string) {
	for _, e := range x.entries {
		if e.err == nil {
			digests = append(digests, e.digest)
		}
	}
	return digests
}

// Add adds the referrers that the index lacks.
func (x *FallbackIndex) Add(referrers ...Referrer) {
	entries := make([]referrerEntry, len(referrers))
	for i, r := range referrers {
		entries[i] = newReferrerEntry(r)
	}
	x.add(entries)
}

// SetAnnotation replaces the annotations of the index itself with a single one.
func (x *FallbackIndex) SetAnnotation(key, value string) {
	x.fields["annotations"], _ = json.Marshal(map[string]string{key: value}) // Strings can always be encoded.
}

// Manifest returns the index as a manifest. If that would be too large, it leaves out the annotations of the
// entries. It returns ErrInvalid if the entries still do not fit, or if there are more than MaxEntries.
func (x *FallbackIndex) Manifest() (Manifest, error) {
	if len(x.entries) > MaxEntries {
		return Manifest{}, tooManyReferrersError(len(x.entries))
	}

	all := map[string]bool{}
	for _, digest := range x.Digests() {
		all[digest] = true
	}
	return x.encodeToFit(all)
}

// encode returns the index as a manifest. It sorts the entries by digest, so that sites with the same set of
// referrers produce the same manifest.
func (x *FallbackIndex) encode() (Manifest, error) {
	slices.SortFunc(x.entries, func(a, b referrerEntry) int { return strings.Compare(a.digest, b.digest) })
	raw := make([]json.RawMessage, len(x.entries))
	for i := range x.entries {
		raw[i] = x.entries[i].raw
	}
	list, err := json.Marshal(raw)
	if err != nil {
		return Manifest{}, err
	}

	x.fields["manifests"] = list
	x.fields["schemaVersion"] = json.RawMessage("2")
	x.fields["mediaType"] = json.RawMessage(`"` + MediaTypeOCIIndex + `"`)
	content, err := json.Marshal(x.fields)
	if err != nil {
		return Manifest{}, err
	}

	if len(content) > MaxManifestBytes {
		return Manifest{}, fmt.Errorf("%d referrers: %w", len(raw), errIndexSize)
	}
	return Manifest{MediaType: MediaTypeOCIIndex, Digest: DigestOf(content), Content: content}, nil
}

// add appends the entries that the index lacks, and returns their digests.
func (x *FallbackIndex) add(entries []referrerEntry) (added map[string]bool) {
	present := make(map[string]bool, len(x.entries))
	for _, e := range x.entries {
		present[e.digest] = true
	}

	added = map[string]bool{}
	for _, e := range entries {
		if !present[e.digest] {
			added[e.digest] = true
			x.entries = append(x.entries, e)
		}
	}
	return added
}

// dropAnnotations makes the index smaller by removing the annotations of the added entries, and reports
// whether that has saved any bytes. No information is lost, because the manifests contain the same
// annotations.
func (x *FallbackIndex) dropAnnotations(added map[string]bool) (shorter bool) {
	for i, e := range x.entries {
		if !added[e.digest] || e.err != nil {
			continue
		}
		raw, err := json.Marshal(toWireDescriptor(e.desc))
		if err == nil && len(raw) < len(e.raw) {
			x.entries[i].raw = raw
			shorter = true
		}
	}
	return shorter
}

// encodeToFit is like encode, but drops the annotations of the added entries if the index is too large with them.
func (x *FallbackIndex) encodeToFit(added map[string]bool) (Manifest, error) {
	m, err := x.encode()
	if !errors.Is(err, errIndexSize) {
		return m, err
	}
	if shorter := x.dropAnnotations(added); !shorter {
		return Manifest{}, err
	}
	return x.encode()
}

// Remove removes the entries with the given digests, and reports whether there were any.
func (x *FallbackIndex) Remove(digests []string) (removed bool) {
	countBefore := len(x.entries)
	x.entries = slices.DeleteFunc(x.entries, func(e referrerEntry) bool { return slices.Contains(digests, e.digest) })
	return len(x.entries) < countBefore
}

// newReferrerEntry returns the entry that lists r in a fallback tag.
func newReferrerEntry(r Referrer) referrerEntry {
	d := &Descriptor{
		MediaType:    r.MediaType,
		Digest:       r.Digest,
		Size:         r.Size,
		ArtifactType: r.ArtifactType,
	}
	raw, _ := json.Marshal(r) // Strings and numbers can always be encoded.
	return referrerEntry{digest: r.Digest, desc: d, raw: raw}
}

func toWireDescriptor(d *Descriptor) wireDescriptor {
	return wireDescriptor{MediaType: d.MediaType, Digest: d.Digest, Size: d.Size, ArtifactType: d.ArtifactType}
}

// ReferrersIndex builds the index that belongs under the fallback tag of subject. Of the given manifests, it
// lists each one that refers to subject. It returns ErrNotFound if none does.
func ReferrersIndex(subject string, manifests []Manifest) (Manifest, error) {
	index := NewFallbackIndex()
	for _, m := range manifests {
		parsed, err := ParseManifest(m)
		if err == nil && parsed.Subject.GetDigest() == subject {
			index.entries = append(index.entries, newReferrerEntry(ReferrerOf(m)))
		}
	}

	if len(index.entries) == 0 {
		return Manifest{}, ErrNotFound
	}
	return index.encode()
}
