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

const (
	// askTimeout bounds a question to the parent.
	askTimeout = 5 * time.Second
	// askBurst questions may be asked at once, and then one every askInterval. So no client can load a metered link with them.
	askBurst, askInterval = 200, 5 * time.Second
	// emptyAnswerTTL is how long an empty answer is reused, and failedAnswerTTL how long a failure is.
	emptyAnswerTTL, failedAnswerTTL = time.Minute, 5 * time.Second
)

// imageName is a repository with a tag or a digest.
type imageName struct{ repo, reference string }

func (n imageName) String() string {
	if catalog.ValidDigest(n.reference) {
		return n.repo + "@" + n.reference
	}
	return n.repo + ":" + n.reference
}

// answerCache has the results of searches for records.
type answerCache struct {
	locks   *wait.Locks // by name, so that many clients share one question
	limiter *rate.Limiter
	byName  lru.Cache[imageName, answer]
}

type answer struct {
	records    []*catalogv1.Record
	err        error
	receivedAt time.Time
	position   *catalogv1.Position // of the catalog before the question
}

func newAnswerCache() answerCache {
	return answerCache{
		locks:   new(wait.Locks),
		limiter: rate.NewLimiter(rate.Every(askInterval), askBurst),
		byName:  lru.New[imageName, answer](maxRemembered),
	}
}

func (a answer) isCurrent(position *catalogv1.Position) bool {
	if a.err != nil {
		return time.Since(a.receivedAt) < failedAnswerTTL
	}
	hasExpired := len(a.records) == 0 && time.Since(a.receivedAt) >= emptyAnswerTTL // the parent may have more manifests by now
	return !hasExpired && proto.Equal(a.position, position)
}

// ask returns the records that may have a name. Its errors are for clients.
func (s *Site) ask(ctx context.Context, name imageName) ([]*catalogv1.Record, error) {
	unlock, err := s.answers.locks.Lock(ctx, name.String())
	if err != nil {
		return nil, s.toMiss(err)
	}
	defer unlock()
	snap := s.Node.Catalog()
	cached, isCached := s.answers.byName.Get(name)
	asksParent := snap.Partial() != nil
	ref := catalog.Ref{Repository: name.repo, Tag: name.reference}
	isNoted := s.noteOf(ref).record != nil
	isRecent := isCached && time.Since(cached.receivedAt) < emptyAnswerTTL
	// Clients poll cached tags, and retry mistyped ones, without end. They must leave questions for new names.
	reserved := 0.0
	switch {
	case isNoted, isRecent:
		reserved = askBurst / 2
	case isCached:
		reserved = askBurst / 4
	}
	tokensAreScarce := s.answers.limiter.Tokens() < reserved
	wasJustAbsent := isRecent && cached.err == nil && len(cached.records) == 0
	switch {
	case isCached && cached.isCurrent(snap.Position()):
		return cached.records, cached.err
	case !asksParent:
	case tokensAreScarce && wasJustAbsent && !isNoted:
		return nil, nil
	case s.isDetached():
		return nil, s.temporaryRefusal(reasonLinkDown)
	case tokensAreScarce || !s.answers.limiter.Allow(): // a note answers instead, if there is one
		return nil, s.temporaryRefusal("%s gets too many requests for images that it lacks; try again in a minute")
	}

	ctx, cancel := context.WithTimeout(context.WithoutCancel(ctx), askTimeout) // other clients wait for this answer
	defer cancel()
	records, err := s.Node.FindRecords(ctx, name.repo, name.reference)
	if status.Code(err) == codes.Unimplemented {
		err = registry.ErrNotFound // the parent is older
	} else if err != nil {
		err = s.toMiss(err)
	} else if len(records) == 0 {
		s.noteAbsent(ref)
	}
	s.answers.byName.Add(name, answer{records: records, err: err, receivedAt: time.Now(), position: snap.Position()})
	return records, err
}

// Record returns the current record of a ref, also if a partial catalog lacks it. It is nil if there is none.
func (s *Site) Record(ctx context.Context, ref catalog.Ref) (*catalogv1.Record, error) {
	snap := s.Node.Catalog()
	record, listed := snap.Get(ref)
	isOnDemand := groupconfig.OnDemand(snap.GroupConfigs(), s.Config.Group) // a carrier with another registry asks, too
	if listed || snap.Partial() == nil || !isOnDemand {
		return record, nil
	}
	records, err := s.ask(ctx, imageName{ref.Repository, ref.Tag})
	noted := s.noteOf(ref).record
	switch {
	case len(records) > 0:
		return s.newestRecord(records[0]), nil
	case err != nil && noted != nil:
		return noted, nil
	}
	return nil, err
}

// newestRecord returns a record, or a later one of its ref that this site knows.
func (s *Site) newestRecord(record *catalogv1.Record) *catalogv1.Record {
	listed, _ := s.Node.Catalog().Get(catalog.RefOf(record))
	for _, other := range []*catalogv1.Record{listed, s.noteOf(catalog.RefOf(record)).record} {
		if other.GetRevision() > record.GetRevision() {
			record = other
		}
	}
	return record
}
