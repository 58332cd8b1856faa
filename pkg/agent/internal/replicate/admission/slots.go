package admission

import "context"

const (
	// runsPerVerifier is the number of images that one verifier checks at the same time. Only a few of them may
	// belong to one repository, so the others go on while the verifier hangs in up to three repositories.
	runsPerVerifier   = 8
	runsPerRepository = 2

	// These constants limit the runs that wait for their turn. A ref that finds no place tries again later.
	maxQueuedPerRepository = 256
	maxQueuedPerVerifier   = 8192
)

// slots limits the runs of verifiers. It has a pool for each verifier that has runs, and one for each repository of
// these runs. Checker.mu guards it.
type slots map[poolKey]*pool

// poolKey identifies a pool. repository is empty for the pool of a whole verifier.
type poolKey struct{ verifier, repository string }

// pool has the places for some runs.
type pool struct {
	// places has an element for each run that has a place. Runs get their places in the order in which they ask.
	places chan struct{}
	// runs is the number of runs that have a place or wait for one.
	runs int
}

// turn is the claim of one run to a place in each of two pools.
type turn struct{ repository, verifier *pool }

// enter adds a run, for which the caller must later call leave. It returns nil if too many runs wait.
func (s slots) enter(verifier, repository string) *turn {
	ofRepository := poolKey{verifier, repository}
	ofVerifier := poolKey{verifier: verifier}
	if s.count(ofRepository) >= maxQueuedPerRepository || s.count(ofVerifier) >= maxQueuedPerVerifier {
		return nil
	}
	return &turn{repository: s.add(ofRepository, runsPerRepository), verifier: s.add(ofVerifier, runsPerVerifier)}
}

func (s slots) count(key poolKey) int {
	if p := s[key]; p != nil {
		return p.runs
	}
	return 0
}

func (s slots) add(key poolKey, places int) *pool {
	if s[key] == nil {
		s[key] = &pool{places: make(chan struct{}, places)}
	}
	s[key].runs++
	return s[key]
}

// leave removes a run that has ended.
func (s slots) leave(verifier, repository string) {
	for _, key := range []poolKey{{verifier, repository}, {verifier: verifier}} {
		s[key].runs--
		if s[key].runs == 0 {
			delete(s, key)
		}
	}
}

// wait waits for both places, and returns the function that frees them. ok is false if ctx has ended first.
//
// A run asks the verifier's pool only when it has a place of its repository. So the repositories take turns.
func (t *turn) wait(ctx context.Context) (release func(), ok bool) {
	if !t.repository.take(ctx) {
		return nil, false
	}
	if !t.verifier.take(ctx) {
		<-t.repository.places
		return nil, false
	}

	return func() {
		<-t.verifier.places
		<-t.repository.places
	}, true
}

func (p *pool) take(ctx context.Context) bool {
	select {
	case p.places <- struct{}{}:
		return true
	case <-ctx.Done():
		return false
	}
}
