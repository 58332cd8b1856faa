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
	// askTime bounds a question to the parent.
	askTime = 5 * time.Second
	// askBurst questions may be asked at once, and then one every askEvery. So no client can load a metered link with them.
	askBurst, askEvery = 200, 5 * time.Second
	// absentFor is how long an empty answer is reused, and failedFor how long a failure is.
	absentFor, failedFor = time.Minute, 5 * time.Second
)

// name is a repository with a tag or a digest.
type name struct{ repo, reference string }

func (n name) String() string {
	if catalog.ValidDigest(n.reference) {
		return n.repo + "@" + n.reference
	}
	return n.repo + ":" + n.reference
}

// answers has the results of searches for records.
type answers struct {
	asking *wait.Locks // by name, so that many clients share one question
	limit  *rate.Limiter
	byName lru.Cache[name, answer]
}

type answer struct {
	records  []*catalogv1.Record
	err      error
	at       time.Time
	position *catalogv1.Position // of the catalog before the question
}

func newAnswers() answers {
	return answers{
		asking: new(wait.Locks),
		limit:  rate.NewLimiter(rate.Every(askEvery), askBurst),
		byName: lru.New[name, answer](maxRemembered),
	}
}

func (a answer) isCurrent(position *catalogv1.Position) bool {
	if a.err != nil {
		return time.Since(a.at) < failedFor
	}
	hasExpired := len(a.records) == 0 && time.Since(a.at) >= absentFor // the parent may have more manifests by now
	return !hasExpired && proto.Equal(a.position, position)
}

// ask returns the records that may have a name. Its errors are for clients.
func (s *Site) ask(ctx context.Context, n name) ([]*catalogv1.Record, error) {
	done, err := s.answers.asking.Lock(ctx, n.String())
	if err != nil {
		return nil, s.explain(err)
	}
	defer done()
	snap := s.Node.Catalog()
	a, known := s.answers.byName.Get(n)
	asksParent := snap.Partial() != nil
	ref := catalog.Ref{Repository: n.repo, Tag: n.reference}
	isNoted := s.noteOf(ref).record != nil
	isRecent := known && time.Since(a.at) < absentFor
	// Clients poll cached tags, and retry mistyped ones, without end. They must leave questions for new names.
	reserved := 0.0
	switch {
	case isNoted, isRecent:
		reserved = askBurst / 2
	case known:
		reserved = askBurst / 4
	}
	areScarce := s.answers.limit.Tokens() < reserved
	wasJustAbsent := isRecent && a.err == nil && len(a.records) == 0
	switch {
	case known && a.isCurrent(snap.Position()):
		return a.records, a.err
	case !asksParent:
	case areScarce && wasJustAbsent && !isNoted:
		return nil, nil
	case s.isDetached():
		return nil, s.postpone(linkDown)
	case areScarce || !s.answers.limit.Allow(): // a note answers instead, if there is one
		return nil, s.postpone("%s gets too many requests for images that it lacks; try again in a minute")
	}

	ctx, cancel := context.WithTimeout(context.WithoutCancel(ctx), askTime) // other clients wait for this answer
	defer cancel()
	records, err := s.Node.FindRecords(ctx, n.repo, n.reference)
	if status.Code(err) == codes.Unimplemented {
		err = registry.ErrNotFound // the parent is older
	} else if err != nil {
		err = s.explain(err)
	} else if len(records) == 0 {
		s.noteAbsent(ref)
	}
	s.answers.byName.Add(n, answer{records: records, err: err, at: time.Now(), position: snap.Position()})
	return records, err
}

// Record returns the current record of a ref, also if a partial catalog lacks it. It is nil if there is none.
func (s *Site) Record(ctx context.Context, ref catalog.Ref) (*catalogv1.Record, error) {
	snap := s.Node.Catalog()
	record, listed := snap.Get(ref)
	on := groupconfig.OnDemand(snap.GroupConfigs(), s.Config.Group) // a carrier with another registry asks, too
	if listed || snap.Partial() == nil || !on {
		return record, nil
	}
	records, err := s.ask(ctx, name{ref.Repository, ref.Tag})
	noted := s.noteOf(ref).record
	switch {
	case len(records) > 0:
		return s.newest(records[0]), nil
	case err != nil && noted != nil:
		return noted, nil
	}
	return nil, err
}

// newest returns a record, or a later one of its ref that this site knows.
func (s *Site) newest(record *catalogv1.Record) *catalogv1.Record {
	listed, _ := s.Node.Catalog().Get(catalog.RefOf(record))
	for _, other := range []*catalogv1.Record{listed, s.noteOf(catalog.RefOf(record)).record} {
		if other.GetRevision() > record.GetRevision() {
			record = other
		}
	}
	return record
}
