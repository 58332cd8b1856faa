// Package admission gets the verdicts that policies require, and stores the admissions in the catalog. DESIGN.md
// describes the model.
package admission

import (
	"context"
	"fmt"
	"log/slog"
	"os"
	"path/filepath"
	"sync"
	"time"

	catalogv1 "github.com/fanout-io/fanout/proto/fanout/catalog/v1"

	"github.com/fanout-io/fanout/internal/env"
	"github.com/fanout-io/fanout/internal/lru"
	"github.com/fanout-io/fanout/internal/text/sentence"
	"github.com/fanout-io/fanout/internal/wait"
	"github.com/fanout-io/fanout/pkg/agent/internal/model/causes"
	"github.com/fanout-io/fanout/pkg/agent/internal/model/queue"
	"github.com/fanout-io/fanout/pkg/agent/internal/site/telemetry"
	"github.com/fanout-io/fanout/pkg/catalog"
	"github.com/fanout-io/fanout/pkg/config"
)

const (
	// maxRemembered is the number of finished checks that a member remembers.
	maxRemembered = 10_000
	// maxWoken is the number of refs that the end of one check wakes. Further refs of the image find the result when their
	// wait ends.
	maxWoken = 32

	// After a run without an admission, the next one is due after a quarter of the time since the first, within these
	// limits.
	minRetry = 5 * time.Second
	maxRetry = 10 * time.Minute
)

// Node is this site's member of its raft group.
type Node interface {
	Catalog() *catalog.Snapshot
	// Change proposes one change, and waits until this member's catalog has it.
	Change(ctx context.Context, actor string, c *catalogv1.Change) error
}

// Deps contains the dependencies of a Checker.
type Deps struct {
	Config *config.Config
	Env    *env.Env
	Node   Node
	// Registry is nil at a witness.
	Registry Registry
	Members  Members
	// Wake queues a ref whose check has news.
	Wake func(queue.Key)
	// Report is set when the result of Failure may have changed.
	Report wait.Notifier
	Events *telemetry.Events
	Logger *slog.Logger
}

// Request asks for the verdicts on an image.
type Request struct {
	// Ref is the ref under which the registry has the image. The verifiers read the image from its repository.
	Ref    catalog.Ref
	Digest string
	// Verifiers run in this order, each after the one before it has admitted the image.
	Verifiers []string
}

// Checker runs the verifiers of this member. It is safe for concurrent use.
type Checker struct {
	Deps

	// ctx ends when the agent stops, and kills the programs that still run.
	ctx    context.Context
	cancel context.CancelFunc
	runs   sync.WaitGroup

	mu sync.Mutex
	// running has the checks whose verifier runs or waits for its turn. finished has the others.
	running  map[checkKey]*check
	finished lru.Cache[checkKey, *check]
	slots    slots
	// failures has the failure of the last run of each verifier, if it has failed.
	failures map[string]failure

	// unfinished has the commands whose last call has ended before the verdict.
	unfinished lru.Cache[commandKey, unfinishedCommand]
}

// checkKey identifies a check. It includes the repository, since the signature of an image may be in only one.
type checkKey struct{ repository, digest, verifier string }

// check is the state of one verifier's work on one image. Checker.mu guards its fields.
type check struct {
	checkKey

	// done is closed when the current run ends. It is nil if there is none.
	done chan struct{}
	// result is the result of the last run that has ended.
	result result
	runs   int
	// firstAt is when the check was created. startedAt is when its program last started.
	firstAt, startedAt time.Time
	// dueAt is when result becomes too old for a worker.
	dueAt time.Time

	// isOutdated is true if something was attached to the image after startedAt.
	isOutdated bool
	// signatures is the set of the signature tags that have made the check outdated, each with its digest.
	signatures map[string]string
	// waiting is the set of refs to wake when the check has news.
	waiting map[catalog.Ref]bool
}

// New returns a Checker. Its owner must call Close.
func New(deps Deps) *Checker {
	c := &Checker{
		Deps:     deps,
		running:  map[checkKey]*check{},
		finished: lru.New[checkKey, *check](maxRemembered),
		slots:    slots{},
		failures: map[string]failure{},

		unfinished: lru.New[commandKey, unfinishedCommand](maxRemembered),
	}
	c.ctx, c.cancel = context.WithCancel(context.Background())

	// A crash leaves the directories of its runs behind. If they can't be removed, they only take space.
	_ = os.RemoveAll(c.workDir())
	return c
}

// workDir returns the directory in which each run has a directory of its own.
func (c *Checker) workDir() string { return filepath.Join(c.Config.DataDir, "verifiers") }

// Close stops all verifiers, and waits for their end.
func (c *Checker) Close() {
	// With the lock, no run starts between the cancellation and the wait.
	c.mu.Lock()
	c.cancel()
	c.mu.Unlock()
	c.runs.Wait()
}

// MissingError is the error of Check. It wraps the reason why a verifier has not admitted the image. That is a
// *causes.VerdictError, or the error with which the registry has failed the verifier.
type MissingError struct {
	Request Request
	Err     error
}

func (e *MissingError) Error() string { return e.Err.Error() }
func (e *MissingError) Unwrap() error { return e.Err }

// Check returns nil if all verifiers have admitted the image, and the catalog has their admissions. It never waits
// for a verifier. If a run is due, Check starts it, and the ref is woken when that run ends.
func (c *Checker) Check(ctx context.Context, req Request) error {
	return c.admit(ctx, req, func(name string) error {
		isPauseOver := func(k *check) bool { return !time.Now().Before(k.dueAt) }
		if _, err := c.poll(req, name, isPauseOver); err != nil {
			return &MissingError{Request: req, Err: err}
		}
		return nil
	})
}

// admit stores the admissions that the image still lacks, in the order of the request. verdictOf returns nil if a
// verifier has admitted the image. admit stops at the first error.
func (c *Checker) admit(ctx context.Context, req Request, verdictOf func(verifier string) error) error {
	for _, name := range req.Verifiers {
		if c.Node.Catalog().IsAdmitted(req.Digest, name) {
			continue
		}

		if err := verdictOf(name); err != nil {
			return err
		}
		if err := c.store(ctx, req, name); err != nil {
			return err
		}
	}
	return nil
}

// poll returns nil if the last run of a verifier has admitted the image. Otherwise it returns why not,
// and starts a run if one is due. isTooOld reports whether the caller needs a newer run than the last one. done is
// not nil while a run is under way, and is closed at its end.
func (c *Checker) poll(req Request, name string, isTooOld func(*check) bool) (done <-chan struct{}, _ error) {
	c.mu.Lock()
	defer c.mu.Unlock()

	key := checkKey{req.Ref.Repository, req.Digest, name}
	check := c.findLocked(key)
	if check == nil {
		check = newCheck(key)
	}
	if check.done == nil && check.result.isAdmitted {
		return nil, nil
	}

	// A pin has no work in the queue before it is published.
	if len(check.waiting) < maxWoken && catalog.PinnedDigest(req.Ref.Tag) == "" {
		check.waiting[req.Ref] = true
	}

	isDue := check.isOutdated || isTooOld(check)
	if check.done == nil && !isDue {
		return nil, check.errorFor(req.Ref)
	}
	if check.done == nil {
		c.startLocked(check)
	}
	return check.done, &causes.VerdictError{Ref: req.Ref, Digest: req.Digest, Verifier: name, State: causes.Running}
}

func newCheck(key checkKey) *check {
	return &check{
		checkKey:   key,
		firstAt:    time.Now(),
		signatures: map[string]string{},
		waiting:    map[catalog.Ref]bool{},
	}
}

// findLocked returns the check with a key, or nil if there is none.
func (c *Checker) findLocked(key checkKey) *check {
	if check, ok := c.running[key]; ok {
		return check
	}
	check, _ := c.finished.Get(key)
	return check
}

// errorFor returns why the last run has not admitted the image of a ref.
func (k *check) errorFor(ref catalog.Ref) error {
	if k.result.registryErr != nil {
		return k.result.registryErr
	}
	return &causes.VerdictError{
		Ref:      ref,
		Digest:   k.digest,
		Verifier: k.verifier,
		State:    k.result.state,
		Reason:   k.result.reason,
		Runs:     k.runs,
		RetryIn:  time.Until(k.dueAt),
	}
}

// startLocked starts a run of a check in the background. It does nothing if too many runs wait, or if the agent stops.
func (c *Checker) startLocked(check *check) {
	if c.ctx.Err() != nil {
		return
	}
	turn := c.slots.enter(check.verifier, check.repository)
	if turn == nil {
		return
	}

	check.done = make(chan struct{})
	c.finished.Remove(check.checkKey)
	c.running[check.checkKey] = check
	c.runs.Go(func() {
		result := result{state: causes.Failed, reason: "the agent stops"}
		if release, ok := turn.wait(c.ctx); ok {
			c.noteStart(check)
			result = c.run(c.ctx, check.checkKey)
			release()
		}
		c.finish(check, result)
	})
}

// noteStart notes that the program of a check starts, and will see all that is attached to the image by now.
func (c *Checker) noteStart(check *check) {
	c.mu.Lock()
	defer c.mu.Unlock()
	check.startedAt = time.Now()
	check.isOutdated = false
}

// finish stores the result of a run, and wakes those who wait for it.
func (c *Checker) finish(check *check, result result) {
	c.mu.Lock()
	defer c.mu.Unlock()

	check.result = result
	check.runs++
	pause := min(max(time.Since(check.firstAt)/4, minRetry), maxRetry)
	if result.registryErr != nil {
		pause = minRetry
	}
	check.dueAt = time.Now().Add(pause)

	c.slots.leave(check.verifier, check.repository)
	delete(c.running, check.checkKey)
	c.finished.Add(check.checkKey, check)
	c.noteResultLocked(check.verifier, result)

	close(check.done)
	check.done = nil
	c.wakeLocked(check)
}

// wakeLocked wakes the refs that wait for a check. Each adds itself again if it still needs the image.
func (c *Checker) wakeLocked(check *check) {
	for ref := range check.waiting {
		c.Wake(queue.KeyOf(ref))
	}
	clear(check.waiting)
}

// store stores the admission that a verifier has given. If that fails, the next attempt needs no further run.
func (c *Checker) store(ctx context.Context, req Request, name string) error {
	admission := &catalogv1.Admission{Digest: req.Digest, Verifier: name}
	change := &catalogv1.Change{Kind: &catalogv1.Change_Admit{Admit: admission}}
	if err := c.Node.Change(ctx, c.Config.Site, change); err != nil {
		return fmt.Errorf("storing the admission of %s: %w", req.Digest, err)
	}

	message := sentence.New("admitted-by-verifier", "%s, by the verifier %s", req.Digest, name)
	c.Events.AddSentence("Normal", "Admitted", []string{req.Ref.String()}, message, "" /* errorText */)
	return nil
}

// NoteReferrers notes that the referrers of an image have changed, so that a verifier may now decide otherwise.
func (c *Checker) NoteReferrers(repository, digest string) {
	c.outdate(repository, digest, func(*check) bool { return true })
}

// NoteSignature is like NoteReferrers for the tag of a signature, which has the given digest. The caller may report
// the same signature again and again.
func (c *Checker) NoteSignature(signature catalog.Ref, digest string) {
	c.outdate(signature.Repository, catalog.SignedDigest(signature.Tag), func(check *check) bool {
		isNew := check.signatures[signature.Tag] != digest
		check.signatures[signature.Tag] = digest
		return isNew
	})
}

// outdate makes the next run due at once for each check of an image for which isAffected returns true.
func (c *Checker) outdate(repository, digest string, isAffected func(*check) bool) {
	c.mu.Lock()
	defer c.mu.Unlock()

	for _, entry := range c.Config.Verifiers {
		check := c.findLocked(checkKey{repository, digest, entry.Name})
		if check == nil || check.result.isAdmitted || !isAffected(check) {
			continue
		}

		check.isOutdated = true
		if check.done == nil {
			c.wakeLocked(check)
		}
	}
}
