package registry

import (
	"context"
	"encoding/json"
	"errors"
	"fmt"
	"slices"
	"strings"
)

// A referrer is a manifest, such as a signature, that names another manifest as its subject. A registry
// without the referrers API does not list the referrers of a subject by itself. Clients then keep that list as
// an index under a tag that is derived from the subject's digest, the fallback tag, such as sha256-<hex
// digits>.
//
// A registry can't update a tag atomically, so concurrent clients may overwrite each other's entries. This
// client therefore reads the index again after each push.

// mergeTries is how often mergeFallback writes a fallback tag before it gives up. One write may not be enough,
// because another client may overwrite the tag.
const mergeTries = 5

// referrerIndex is the content of a fallback tag. The entries and fields that other clients have written are
// kept unchanged.
type referrerIndex struct {
	// tagExists is false if the index is empty because the registry has no such tag.
	tagExists bool
	// fields contains the top-level JSON fields of the index.
	fields  map[string]json.RawMessage
	entries []referrerEntry
}

// ErrNoList means that the fallback tag of a manifest points to something other than a list of referrers.
var ErrNoList = fmt.Errorf("not a list of referrers: %w", ErrInvalid)

// errServesSubject means that the registry answers a request for a manifest's fallback tag with that manifest
// itself. GitLab's registry does so.
var errServesSubject = fmt.Errorf("the registry shows the manifest itself: %w", ErrNoList)

// errIndexSize means that the index under a fallback tag would exceed the maximum size of a manifest.
var errIndexSize = fmt.Errorf("the list exceeds %d bytes: %w", MaxManifestBytes, ErrInvalid)

// referrerEntry is one entry of a referrerIndex.
type referrerEntry struct {
	// digest is the digest as the entry states it, even if that is invalid.
	digest string
	// desc is the parsed entry. It is nil if the entry is invalid, and err then has the reason.
	desc *Descriptor
	err  error
	// raw is the JSON of the entry, which is written back to the index.
	raw json.RawMessage
}

// readFallbackIndex reads the index under the fallback tag of subject. If the tag doesn't exist, the index is
// empty. It returns ErrNoList if the tag points to something other than an index.
func (c *Client) readFallbackIndex(ctx context.Context, repo, subject string,
	scopes []string) (*referrerIndex, error) {
	index := &referrerIndex{fields: map[string]json.RawMessage{}}
	manifest, err := c.getManifest(ctx, repo, FallbackTag(subject), scopes)
	if errors.Is(err, ErrNotFound) {
		return index, nil
	}
	if err != nil {
		return nil, err
	}
	index.tagExists = true

	if hasDigest(manifest.Content, subject) {
		return nil, fmt.Errorf("fallback tag %s:%s: %w", repo, FallbackTag(subject), errServesSubject)
	}
	if manifest.MediaType != MediaTypeOCIIndex {
		return nil, noListError(repo, subject, "it shows "+c.clean(manifest.MediaType)+", not an index")
	}

	if err := json.Unmarshal(manifest.Content, &index.fields); err != nil {
		return nil, noListError(repo, subject, c.clean(err.Error()))
	}
	list := index.fields["manifests"]
	if len(list) == 0 {
		return index, nil // An index without this field has no entries.
	}

	var rawEntries []json.RawMessage
	if err := json.Unmarshal(list, &rawEntries); err != nil {
		return nil, noListError(repo, subject, c.clean(err.Error()))
	}
	for _, raw := range rawEntries {
		index.entries = append(index.entries, c.parseEntry(raw))
	}
	return index, nil
}

// noListError returns an ErrNoList for the fallback tag of subject, with the reason why.
func noListError(repo, subject, why string) error {
	return fmt.Errorf("fallback tag %s:%s: %s: %w", repo, FallbackTag(subject), why, ErrNoList)
}

// parseEntry parses one entry of a fallback tag's index. If the entry is invalid, the result has an error.
func (c *Client) parseEntry(raw json.RawMessage) referrerEntry {
	var w wireDescriptor
	if err := json.Unmarshal(raw, &w); err != nil {
		invalid := fmt.Errorf("referrer %s: %s: %w", c.clean(string(raw)), c.clean(err.Error()), ErrInvalid)
		return referrerEntry{raw: raw, err: invalid}
	}
	d, err := w.referrerDescriptor()
	return referrerEntry{digest: c.clean(w.Digest), desc: d, err: err, raw: raw}
}

// encode returns the index as a manifest. It sorts the entries by digest, so that sites with the same set of
// referrers produce the same manifest.
func (x *referrerIndex) encode() (Manifest, error) {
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

// EnterReferrers makes sure that the registry lists the manifests as referrers of subject. It adds the
// manifests that the referrers API does not list to the subject's fallback tag, all in one push. It then reads
// the tag again, because another client may have overwritten it. Within one Client, the changes of a fallback
// tag are serialised.
func (c *Client) EnterReferrers(ctx context.Context, repo, subject string, manifests ...Manifest) error {
	if err := checkDigest(repo, subject); err != nil {
		return err
	}

	fromAPI, _, err := c.queryReferrersAPI(ctx, repo, subject)
	if err != nil {
		return err
	}
	listed := map[string]bool{}
	for _, d := range fromAPI.Referrers {
		listed[d.Digest] = true
	}

	var entries []referrerEntry
	for _, m := range manifests {
		parsed, err := ParseManifest(m)
		if err != nil {
			return fmt.Errorf("enter referrer of %s@%s: %w", repo, subject, err)
		}
		if parsed.Subject.GetDigest() != subject {
			return fmt.Errorf("enter referrer of %s@%s: %s does not refer to it: %w", repo, subject, m.Digest,
				ErrInvalid)
		}

		if listed[m.Digest] {
			continue
		}
		listed[m.Digest] = true // A manifest that is passed twice gets only one entry.
		entry, err := newReferrerEntry(m, parsed)
		if err != nil {
			return err
		}
		entries = append(entries, entry)
	}

	if len(entries) == 0 {
		return nil
	}
	return c.mergeFallback(ctx, repo, subject, entries)
}

// mergeFallback adds the entries to the fallback tag of subject. It reads the index, adds the missing entries
// and pushes the index, and repeats that until it reads an index that contains all entries.
func (c *Client) mergeFallback(ctx context.Context, repo, subject string, entries []referrerEntry) error {
	unlock, err := c.fallbackLocks.lock(ctx, repo+"@"+subject)
	if err != nil {
		return fmt.Errorf("enter referrer of %s@%s: %w", repo, subject, err)
	}
	defer unlock()

	for pushes := 0; ; pushes++ {
		index, err := c.readFallbackIndex(ctx, repo, subject, c.pushScopes(repo))
		if err != nil {
			return err
		}

		added := index.add(entries)
		if len(added) == 0 {
			return nil
		}

		if pushes == mergeTries {
			return lostEntriesError(repo, subject, index)
		}
		if err := c.putIndex(ctx, repo, subject, index, added); err != nil {
			return err
		}
	}
}

// lostEntriesError explains why index, which was read after the last push of mergeFallback, lacks the new entries.
func lostEntriesError(repo, subject string, index *referrerIndex) error {
	if !index.tagExists {
		return fmt.Errorf("fallback tag %s:%s: the registry accepts the list but does not return it: %w", repo,
			FallbackTag(subject), ErrNoList)
	}
	return &Error{
		Op:         string(OpEnterReferrer),
		Repository: repo,
		Reference:  subject,
		Message:    "other clients keep overwriting the fallback tag",
		kind:       ErrUnavailable,
	}
}

// add appends the entries that the index lacks, and returns their digests.
func (x *referrerIndex) add(entries []referrerEntry) (added map[string]bool) {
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
func (x *referrerIndex) dropAnnotations(added map[string]bool) (shorter bool) {
	for i, e := range x.entries {
		if !added[e.digest] {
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
func (x *referrerIndex) encodeToFit(added map[string]bool) (Manifest, error) {
	m, err := x.encode()
	if !errors.Is(err, errIndexSize) {
		return m, err
	}
	if shorter := x.dropAnnotations(added); !shorter {
		return Manifest{}, err
	}
	return x.encode()
}

// remove removes the entries with the given digests, and reports whether there were any.
func (x *referrerIndex) remove(digests []string) (removed bool) {
	countBefore := len(x.entries)
	x.entries = slices.DeleteFunc(x.entries, func(e referrerEntry) bool { return slices.Contains(digests, e.digest) })
	return len(x.entries) < countBefore
}

// putIndex pushes index to the fallback tag of subject. added has the digests of the new entries. If the registry
// refuses the index because the manifests of older entries are missing, putIndex removes these entries and tries
// again.
func (c *Client) putIndex(ctx context.Context, repo, subject string, index *referrerIndex,
	added map[string]bool) error {
	for {
		m, err := index.encodeToFit(added)
		if err != nil {
			return fmt.Errorf("fallback tag %s:%s: %w", repo, FallbackTag(subject), err)
		}

		_, err = c.sendManifest(ctx, repo, FallbackTag(subject), m)
		if err == nil {
			return nil
		}
		var refusal *Error
		if !errors.Is(err, ErrBlobUnknown) || !errors.As(err, &refusal) {
			return err
		}

		if removed := index.remove(refusal.Missing); !removed {
			return err // The same index would be refused again.
		}
		if slices.ContainsFunc(refusal.Missing, func(digest string) bool { return added[digest] }) {
			return err // The manifest of a new entry is missing, so the caller's referrer can't be listed.
		}
		c.log.Warn("referrers that the registry lacks are left out of its fallback tag", "repository", repo,
			"digest", subject, "missing", refusal.Missing)
	}
}

// newReferrerEntry returns the entry that lists m in a fallback tag. p is the parsed content of m.
func newReferrerEntry(m Manifest, p Parsed) (referrerEntry, error) {
	d := &Descriptor{
		MediaType:    m.MediaType,
		Digest:       m.Digest,
		Size:         int64(len(m.Content)),
		ArtifactType: p.ArtifactType,
	}

	raw, err := json.Marshal(struct {
		wireDescriptor
		Annotations map[string]string `json:"annotations,omitempty"`
	}{toWireDescriptor(d), p.Annotations})
	return referrerEntry{digest: d.Digest, desc: d, raw: raw}, err
}

func toWireDescriptor(d *Descriptor) wireDescriptor {
	return wireDescriptor{MediaType: d.MediaType, Digest: d.Digest, Size: d.Size, ArtifactType: d.ArtifactType}
}

// ReferrersIndex builds the index that belongs under the fallback tag of subject. Of the given manifests, it
// lists each one that refers to subject. It returns ErrNotFound if none does.
func ReferrersIndex(subject string, manifests []Manifest) (Manifest, error) {
	index := referrerIndex{fields: map[string]json.RawMessage{}}
	for _, m := range manifests {
		parsed, err := ParseManifest(m)
		if err != nil || parsed.Subject.GetDigest() != subject {
			continue
		}
		entry, err := newReferrerEntry(m, parsed)
		if err != nil {
			return Manifest{}, err
		}
		index.entries = append(index.entries, entry)
	}

	if len(index.entries) == 0 {
		return Manifest{}, ErrNotFound
	}
	return index.encode()
}
