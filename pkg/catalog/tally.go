package catalog

import (
	"crypto/sha256"
	"encoding/hex"
	"hash"

	catalogv1 "github.com/fanout-io/fanout/proto/fanout/catalog/v1"
)

// Tally computes the same digest as [View.Digest] for any set of tags, such as the content of a registry. It
// hashes the tags of each repository, and then the names and digests of all repositories.
//
// The caller must add the tags sorted by repository and tag, which is the order of [Snapshot.Records]. The
// zero value is an empty Tally. It is not safe for concurrent use.
type Tally struct {
	// total hashes the names and digests of the finished repositories: see totalHash.
	total hash.Hash

	// repo is the repository whose tags are being added.
	repo string
	// repoContent contains the encoded tags of repo.
	repoContent encoder
	// hasTags is true if repoContent is not empty.
	hasTags bool

	// yield is set only by View.Digests, which needs the digest of each repository and no total. It then receives
	// these digests, and total is not used.
	yield func(repository, digest string) bool
	// stopped is true once yield has returned false.
	stopped bool
}

// Add adds a tag, with the digest of its target and the sorted digests of its referrers.
func (t *Tally) Add(repository, tag, target string, referrers ...string) {
	if repository != t.repo {
		t.flush()
		t.repo = repository
	}

	t.hasTags = true
	t.repoContent.text(tag)
	t.repoContent.text(target)
	t.repoContent.number(uint64(len(referrers)))
	for _, d := range referrers {
		t.repoContent.text(d)
	}
}

// AddRecord adds a record, which must not be that of a deleted ref. Usually that is the same as calling Add
// with its target and referrers.
//
// But during a rollout or after a staged push, a record has Releases: further images, each with the groups
// that should serve it in place of the record's own image, the base. Such a record is added as several entries:
// one for the base, and two for each release. Their names contain a space, which no tag can have. So the record
// never has the same digest as a plain tag.
func (t *Tally) AddRecord(rec *catalogv1.Record) {
	if len(rec.GetReleases()) == 0 {
		t.Add(rec.GetRepository(), rec.GetTag(), rec.GetTarget().GetDigest(), ReferrersOf(rec)...)
		return
	}

	basePrefix := "base "
	if rec.GetDeleted() {
		basePrefix = "no base " // The ref exists only for the groups of its releases.
	}
	t.Add(rec.GetRepository(), basePrefix+rec.GetTag(), rec.GetTarget().GetDigest(), ReferrersOf(rec)...)
	for _, r := range rec.GetReleases() {
		t.Add(rec.GetRepository(), "release "+rec.GetTag(), r.GetTarget().GetDigest(),
			digestsOf(r.GetReferrers())...)
		// This entry has no target, and has the groups in the place of referrers.
		t.Add(rec.GetRepository(), "released to "+rec.GetTag(), "", r.GetGroups()...)
	}
}

// flush finishes the current repository. It passes the repository's digest to yield, or adds it to the total.
func (t *Tally) flush() {
	if !t.hasTags {
		return
	}

	sum := sha256.Sum256(t.repoContent.Bytes())
	t.repoContent.Reset()
	t.hasTags = false
	digest := hex.EncodeToString(sum[:])

	switch {
	case t.yield == nil:
		var e encoder
		e.text(t.repo)
		e.text(digest)
		t.totalHash().Write(e.Bytes())
	case !t.stopped:
		wantsMore := t.yield(t.repo, digest)
		t.stopped = !wantsMore
	}
}

// totalHash returns t.total. It creates that hash on the first call, so that the zero Tally is ready for use.
func (t *Tally) totalHash() hash.Hash {
	if t.total == nil {
		t.total = sha256.New()
	}
	return t.total
}

// Digest returns the digest of all tags that were added. The caller must not add further tags afterwards.
func (t *Tally) Digest() string {
	t.flush()
	return hex.EncodeToString(t.totalHash().Sum(nil))
}
