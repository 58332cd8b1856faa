package registry

import (
	"context"
	"errors"
	"fmt"
	"slices"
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

// ErrNoList means that the fallback tag of a manifest points to something other than a list of referrers.
var ErrNoList = fmt.Errorf("not a list of referrers: %w", ErrInvalid)

// errServesSubject means that the registry answers a request for a manifest's fallback tag with that manifest
// itself. GitLab's registry does so.
var errServesSubject = fmt.Errorf("the registry shows the manifest itself: %w", ErrNoList)

// readFallbackIndex reads the index under the fallback tag of subject. If the tag doesn't exist, the index is
// empty. It returns ErrNoList if the tag points to something other than an index.
func (c *Client) readFallbackIndex(ctx context.Context, repo, subject string,
	scopes []string) (*FallbackIndex, error) {
	manifest, err := c.getManifest(ctx, repo, FallbackTag(subject), scopes)
	if errors.Is(err, ErrNotFound) {
		return NewFallbackIndex(), nil
	}
	if err != nil {
		return nil, err
	}
	if hasDigest(manifest.Content, subject) {
		return nil, fmt.Errorf("fallback tag %s:%s: %w", repo, FallbackTag(subject), errServesSubject)
	}

	index, err := parseFallbackIndex(manifest, c.clean)
	if err != nil {
		return nil, fmt.Errorf("fallback tag %s:%s: %w", repo, FallbackTag(subject), err)
	}
	return index, nil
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
		entries = append(entries, newReferrerEntry(ReferrerOf(m)))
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
func lostEntriesError(repo, subject string, index *FallbackIndex) error {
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

// putIndex pushes index to the fallback tag of subject. added has the digests of the new entries. If the registry
// refuses the index because the manifests of older entries are missing, putIndex removes these entries and tries
// again.
func (c *Client) putIndex(ctx context.Context, repo, subject string, index *FallbackIndex,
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

		if removed := index.Remove(refusal.Missing); !removed {
			return err // The same index would be refused again.
		}
		if slices.ContainsFunc(refusal.Missing, func(digest string) bool { return added[digest] }) {
			return err // The manifest of a new entry is missing, so the caller's referrer can't be listed.
		}
		c.log.Warn("referrers that the registry lacks are left out of its fallback tag", "repository", repo,
			"digest", subject, "missing", refusal.Missing)
	}
}
