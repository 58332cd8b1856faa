package ondemand

import (
	"context"
	"time"

	"golang.org/x/time/rate"
	"google.golang.org/grpc/codes"
	"google.golang.org/grpc/status"
	"google.golang.org/protobuf/proto"

	catalogv1 "github.com/fanout-io/fanout/proto/fanout/catalog/v1"

	"github.com/fanout-io/fanout/internal/domain/groupconfig"
	"github.com/fanout-io/fanout/internal/lru"
	"github.com/fanout-io/fanout/internal/registry"
	"github.com/fanout-io/fanout/internal/wait"
	"github.com/fanout-io/fanout/pkg/catalog"
)

// A group that keeps only some tags can have a partial catalog, which lacks the records of the other tags.
// When a client pulls such a tag, the site sends a query for its record to the parent group. This file caches
// these queries and limits their rate.
//
// There are two kinds of saved records. An answer is the result of any query, and is only in memory. A note
// (see notes.go) is the record of a ref that was served on demand. It is on the disk, and is used when a query
// fails.

const (
	// askTimeout limits how long a query to the parent may take.
	askTimeout = 5 * time.Second

	// A site may send askBurst queries at once, and then one in each askInterval. So no client can fill a metered
	// link with them.
	askBurst    = 200
	askInterval = 5 * time.Second

	// emptyAnswerTTL is how long an answer without records is reused.
	emptyAnswerTTL = time.Minute
	// failedAnswerTTL is how long the error of a failed query is reused.
	failedAnswerTTL = 5 * time.Second
)

// imageName is the name under which a client requests content: a repository, and a reference that is a tag or
// a digest.
type imageName struct{ repo, reference string }

func (n imageName) String() string {
	if catalog.ValidDigest(n.reference) {
		return n.repo + "@" + n.reference
	}
	return n.repo + ":" + n.reference
}

func (n imageName) ref() catalog.Ref { return catalog.Ref{Repository: n.repo, Tag: n.reference} }

// answerCache contains the results of recent queries for records.
type answerCache struct {
	locks   *wait.Locks   // one lock for each name, so that concurrent clients share one query
	limiter *rate.Limiter // limits the queries to the parent
	byName  lru.Cache[imageName, answer]
}

// answer is the result of one query.
type answer struct {
	records    []*catalogv1.Record
	err        error
	receivedAt time.Time
	// position is the epoch and the revision that this site's catalog had before the query.
	position *catalogv1.Position
}

func newAnswerCache() answerCache {
	return answerCache{
		locks:   new(wait.Locks),
		limiter: rate.NewLimiter(rate.Every(askInterval), askBurst),
		byName:  lru.New[imageName, answer](maxRemembered),
	}
}

// isCurrent reports whether the answer may be reused while the catalog is at the given position.
func (a answer) isCurrent(position *catalogv1.Position) bool {
	if a.err != nil {
		return time.Since(a.receivedAt) < failedAnswerTTL
	}

	// An empty answer expires even if the catalog has not changed, because the parent may have more manifests
	// by now.
	hasExpired := len(a.records) == 0 && time.Since(a.receivedAt) >= emptyAnswerTTL
	return !hasExpired && proto.Equal(a.position, position)
}

// findRecords returns the records that may contain the tag or digest of a name. It reuses a cached answer if
// it can. Otherwise it searches the catalog or, if that is partial, queries the parent. Its errors are meant
// for clients.
func (s *Site) findRecords(ctx context.Context, name imageName) ([]*catalogv1.Record, error) {
	unlock, err := s.answers.locks.Lock(ctx, name.String())
	if err != nil {
		return nil, s.toRefusal(err)
	}
	defer unlock()

	snap := s.Node.Catalog()
	cached, isCached := s.answers.byName.Get(name)
	if isCached && cached.isCurrent(snap.Position()) {
		return cached.records, cached.err
	}

	// The search of a complete catalog needs no link, so only a query to the parent must be admitted.
	if asksParent := snap.Partial() != nil; asksParent {
		if admitted, err := s.admitQuery(name, cached, isCached); !admitted {
			return nil, err
		}
	}
	return s.queryAndCache(ctx, snap, name)
}

// admitQuery reports whether the parent may be queried for a name now. If so, it takes a token of the rate
// limit. If not, refusal is the error for the client, or nil if the name counts as having no records. outdated
// is the last answer for the name, and is valid only if isCached is true.
func (s *Site) admitQuery(name imageName, outdated answer, isCached bool) (admitted bool, refusal error) {
	isNoted := s.noteOf(name.ref()).record != nil
	isRecent := isCached && time.Since(outdated.receivedAt) < emptyAnswerTTL
	tokensAreScarce := s.answers.limiter.Tokens() < reservedTokens(isNoted, isRecent, isCached)

	// If the name did not exist a moment ago, repeat that answer to save a token.
	wasJustAbsent := isRecent && outdated.err == nil && len(outdated.records) == 0
	if tokensAreScarce && wasJustAbsent && !isNoted {
		return false, nil
	}

	if s.isDetached() {
		return false, s.temporaryRefusal(reasonLinkDown)
	}
	if tokensAreScarce || !s.answers.limiter.Allow() {
		// If the ref has a note, Record answers from the note instead.
		return false, s.temporaryRefusal("%s gets too many requests for images that it lacks; try again in a minute")
	}
	return true, nil
}

// queryAndCache finds the records for a name, in the catalog or at the parent, and caches the answer. snap is
// the catalog before the query.
func (s *Site) queryAndCache(ctx context.Context, snap *catalog.Snapshot, name imageName) ([]*catalogv1.Record, error) {
	// The query continues if this client leaves, because other clients may be waiting for the answer.
	ctx, cancel := context.WithTimeout(context.WithoutCancel(ctx), askTimeout)
	defer cancel()
	records, err := s.Node.FindRecords(ctx, name.repo, name.reference)

	switch {
	case status.Code(err) == codes.Unimplemented:
		err = registry.ErrNotFound // The parent runs an older version.
	case err != nil:
		err = s.toRefusal(err)
	case len(records) == 0:
		s.noteAbsent(name.ref())
	}

	s.answers.byName.Add(name, answer{records: records, err: err, receivedAt: time.Now(), position: snap.Position()})
	return records, err
}

// reservedTokens returns how many tokens of the rate limit a query must leave for new names. Each query to the
// parent takes one token. Clients endlessly poll tags that were already served, and retry mistyped names. Such
// queries must not use up the limit.
func reservedTokens(isNoted, isRecent, isCached bool) float64 {
	switch {
	case isNoted, isRecent:
		// The ref was served before, or the name was queried a moment ago.
		return askBurst / 2
	case isCached:
		// The name was queried some time ago.
		return askBurst / 4
	}

	// The query for a new name may take the last token.
	return 0
}

// Record returns the current record of a ref, or nil if there is none. If a partial catalog lacks the record,
// it queries the parent. If that query fails, it returns the record in the ref's note, if there is one.
func (s *Site) Record(ctx context.Context, ref catalog.Ref) (*catalogv1.Record, error) {
	snap := s.Node.Catalog()
	record, listed := snap.Get(ref)

	// Only the group's setting counts here. Site.On would also require the embedded registry. But the carrier,
	// the member that fetches over the link, looks up records for the other members whatever its own registry.
	isOnDemand := groupconfig.FetchesOnDemand(snap.GroupConfigs(), s.Config.Group)
	if listed || snap.Partial() == nil || !isOnDemand {
		return record, nil
	}

	records, err := s.findRecords(ctx, imageName{repo: ref.Repository, reference: ref.Tag})
	noted := s.noteOf(ref).record
	switch {
	case len(records) > 0:
		return s.newestRecord(records[0]), nil
	case err != nil && noted != nil:
		return noted, nil
	}
	return nil, err
}

// newestRecord returns the newest of three records of the same ref: the given record, the one in the catalog,
// and the one in the ref's note.
func (s *Site) newestRecord(record *catalogv1.Record) *catalogv1.Record {
	ref := catalog.RefOf(record)
	listed, _ := s.Node.Catalog().Get(ref)
	noted := s.noteOf(ref).record
	for _, other := range []*catalogv1.Record{listed, noted} {
		if other.GetRevision() > record.GetRevision() {
			record = other
		}
	}
	return record
}
