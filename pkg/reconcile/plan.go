package reconcile

import (
	"cmp"
	"errors"
	"fmt"
	"maps"
	"slices"
	"strings"

	"github.com/fanout-io/fanout/pkg/catalog"
	catalogv1 "github.com/fanout-io/fanout/proto/fanout/catalog/v1"
)

// maxManifests is the maximum number of manifests in the closure of a record. The closure consists of the
// record's target (the manifest to which the tag must point), its referrers (such as signatures), and all
// manifests that these list, directly or indirectly.
const maxManifests = 1 << 16

var (
	// ErrNotLive means that a plan was requested for a record that is a deletion, or has no target.
	ErrNotLive = errors.New("record shows nothing")
	// ErrMalformed means that the manifests of a record contradict each other, name an invalid blob, or are
	// too many.
	ErrMalformed = errors.New("malformed closure")
)

// MissingError means that a plan needs more manifests. The caller should get them, and call NewPlan again.
type MissingError struct {
	// Digests are the digests of the missing manifests, sorted.
	Digests []string
}

// Error implements error.
func (e *MissingError) Error() string {
	if len(e.Digests) == 1 {
		return "a manifest is missing: " + e.Digests[0]
	}

	const maxNamed = 3
	named := e.Digests[:min(len(e.Digests), maxNamed)]
	return fmt.Sprintf("%d manifests are missing: %s", len(e.Digests), strings.Join(named, ", "))
}

// Manifest is the part of a manifest that a plan needs.
type Manifest struct {
	// Digest is the digest of the manifest.
	Digest string
	// Blobs are its config and layers.
	Blobs []*catalogv1.Descriptor
	// Children are the manifests listed in an index.
	Children []string
	// Subject is the digest of the manifest to which this one refers. It is empty if this manifest is not a
	// referrer.
	Subject string
}

// Have reports which content the registry already has. A nil function means that the registry has no content
// of that kind.
type Have struct {
	// Manifest reports whether the ref's repository has a manifest.
	Manifest func(digest string) bool
	// Referrer reports whether the ref's repository lists a manifest as a referrer of its subject. Without the
	// referrers API, putting the manifest and listing it are two steps, and a delivery may have stopped
	// between them. If Referrer is nil, a referrer counts as listed when the repository has its manifest.
	Referrer func(digest string) bool
	// Blob reports whether the ref's repository has a blob.
	Blob func(digest string) bool
	// BlobElsewhere returns other repositories of the registry that have a blob.
	BlobElsewhere func(digest string) []string
}

// Kind is the kind of a Step.
type Kind int

// The kinds.
const (
	// MountBlob mounts a blob from one of the repositories in From. If the registry refuses, the blob is
	// fetched instead.
	MountBlob Kind = iota
	// FetchBlob fetches a blob and uploads it.
	FetchBlob
	// PutManifest uploads a manifest by digest.
	PutManifest
	// PutReferrer uploads a manifest by digest. If the registry has no referrers API, it also adds the
	// manifest to the index that lists the referrers of its subject under a special tag.
	PutReferrer
	// PutTag uploads the target with the tag.
	PutTag
)

var kindNames = [...]string{"mount-blob", "fetch-blob", "put-manifest", "put-referrer", "put-tag"}

// String returns the name of the kind.
func (k Kind) String() string {
	if k < 0 || int(k) >= len(kindNames) {
		return "unknown"
	}
	return kindNames[k]
}

// Step is one operation of a plan.
type Step struct {
	// Kind is the operation.
	Kind Kind
	// Digest is the digest of the blob or manifest.
	Digest string
	// Size is the size of a blob in bytes.
	Size int64
	// From lists the repositories from which a blob can be mounted.
	From []string
}

// Plan lists the steps that make a ref at a site match a record. The steps are grouped into stages. The steps
// of one stage can run concurrently and in any order. A stage starts when the previous one is complete. An
// interrupted plan can be repeated.
//
// The stages have this order:
//
//  1. All blobs. Mounts come first, and small blobs come before large ones.
//  2. Manifests and referrers, each in a later stage than the manifests that it needs.
//  3. The tag, alone.
//
// Referrers come before the tag, so that a system that admits only signed images never finds the image without its
// signature. This works because registries accept a referrer before its subject. The target is uploaded together with the
// tag, unless a referrer is an index that lists the target.
type Plan struct {
	// Stages are the stages, in the order in which they must run.
	Stages [][]Step
	// BytesToFetch is the total size of the blobs to fetch.
	BytesToFetch int64
}

// NewPlan returns the plan that makes a ref match a record. It returns ErrNotLive if the record is a deletion
// or has no target. manifests contains the manifests that the caller has read so far, by digest. These are
// called "available".
//
// If a manifest is not available but the registry has it, the plan assumes that the registry has its content,
// too. The record's target must always be available. If the plan needs more manifests, NewPlan returns an
// error that wraps a *MissingError with their digests. These may list further manifests, so the caller may
// need several rounds.
func NewPlan(ref catalog.Ref, rec *catalogv1.Record, manifests map[string]Manifest, have Have) (Plan, error) {
	target := rec.GetTarget().GetDigest()
	if rec.GetDeleted() || target == "" {
		return Plan{}, fmt.Errorf("planning %s at revision %d: %w", ref, rec.GetRevision(), ErrNotLive)
	}

	p := planner{
		manifests: manifests,
		have:      have,
		target:    target,
		blobSizes: map[string]int64{},
		referrers: map[string]bool{},
	}

	starts := []string{target}
	for _, referrer := range rec.GetReferrers() {
		p.referrers[referrer.GetDigest()] = true
		starts = append(starts, referrer.GetDigest())
	}
	if err := p.walk(starts); err != nil {
		return Plan{}, fmt.Errorf("planning %s at revision %d: %w", ref, rec.GetRevision(), err)
	}

	plan, err := p.stages()
	if err != nil {
		return Plan{}, fmt.Errorf("planning %s at revision %d: %w", ref, rec.GetRevision(), err)
	}
	return plan, nil
}

// planner holds the state of NewPlan, which works in two phases. walk finds the manifests and the missing
// blobs. stages then puts them in order, and uses levels to sort the manifests by their dependencies.
type planner struct {
	manifests map[string]Manifest
	have      Have
	// target is the digest that the tag must point to.
	target string
	// referrers is the set of the record's referrers.
	referrers map[string]bool

	// closure lists the available manifests that walk has reached, in the order in which it found them.
	closure []string
	// targetIsChild means that another manifest of the closure lists the target, so the target must be
	// uploaded before that manifest.
	targetIsChild bool
	// blobSizes has the size of each blob that was seen so far.
	blobSizes map[string]int64
	// blobSteps are the steps for the blobs that must be mounted or fetched.
	blobSteps []Step
}

// walk finds all manifests that can be reached from starts, and adds the steps for their blobs. It returns a
// *MissingError if it needs manifests that are not available. It uses a stack instead of recursion, so that
// deeply nested manifests do not exhaust the goroutine's stack.
func (p *planner) walk(starts []string) error {
	seen := map[string]bool{}
	missing := map[string]bool{}
	todo := slices.Clone(starts)

	for len(todo) > 0 {
		digest := todo[len(todo)-1]
		todo = todo[:len(todo)-1]
		if seen[digest] {
			continue
		}
		seen[digest] = true
		if len(seen) > maxManifests {
			return fmt.Errorf("%w: more than %d manifests", ErrMalformed, maxManifests)
		}

		m, ok := p.manifests[digest]
		if !ok {
			// The caller must supply an unavailable manifest if the registry lacks it. The caller must always
			// supply the target, because putting the tag uploads the target's bytes.
			if digest == p.target || !p.hasManifest(digest) {
				missing[digest] = true
			}
			continue
		}

		p.closure = append(p.closure, digest)
		if err := p.addBlobs(m); err != nil {
			return err
		}
		for _, child := range m.Children {
			p.targetIsChild = p.targetIsChild || child == p.target
			todo = append(todo, child)
		}
	}

	if len(missing) > 0 {
		return &MissingError{Digests: slices.Sorted(maps.Keys(missing))}
	}
	return nil
}

// addBlobs adds the steps for the blobs of a manifest that the registry lacks. It checks the blobs even if the
// registry has the manifest, because the registry may have lost a blob.
func (p *planner) addBlobs(m Manifest) error {
	for _, blob := range m.Blobs {
		digest := blob.GetDigest()
		if digest == "" || blob.GetSize() < 0 {
			return fmt.Errorf("%w: manifest %s names a blob %q of size %d", ErrMalformed, m.Digest, digest,
				blob.GetSize())
		}

		if size, seen := p.blobSizes[digest]; seen {
			if size != blob.GetSize() {
				return fmt.Errorf("%w: blob %s has size %d and size %d", ErrMalformed, digest, size,
					blob.GetSize())
			}
			continue
		}
		p.blobSizes[digest] = blob.GetSize()

		if p.have.Blob != nil && p.have.Blob(digest) {
			continue
		}
		step := Step{Kind: FetchBlob, Digest: digest, Size: blob.GetSize()}
		if p.have.BlobElsewhere != nil {
			if from := p.have.BlobElsewhere(digest); len(from) > 0 {
				step.Kind = MountBlob
				step.From = from
			}
		}
		p.blobSteps = append(p.blobSteps, step)
	}
	return nil
}

// hasManifest reports whether the ref's repository has a manifest.
func (p *planner) hasManifest(digest string) bool {
	return p.have.Manifest != nil && p.have.Manifest(digest)
}

// isPresent reports whether the registry already has a manifest, so that it needs no step. A referrer must
// also be listed for its subject.
func (p *planner) isPresent(digest string) bool {
	if p.referrers[digest] && p.have.Referrer != nil {
		return p.have.Referrer(digest) && p.hasManifest(digest)
	}
	return p.hasManifest(digest)
}

// stages builds the plan from the results of walk. Plan describes the order of the stages.
func (p *planner) stages() (Plan, error) {
	size, err := p.bytesToFetch()
	if err != nil {
		return Plan{}, err
	}
	plan := Plan{BytesToFetch: size}

	// The blobs are the first stage. MountBlob is less than FetchBlob, so the mounts come first.
	slices.SortFunc(p.blobSteps, func(a, b Step) int {
		return cmp.Or(cmp.Compare(a.Kind, b.Kind), cmp.Compare(a.Size, b.Size),
			strings.Compare(a.Digest, b.Digest))
	})
	if len(p.blobSteps) > 0 {
		plan.Stages = append(plan.Stages, p.blobSteps)
	}

	// Each level of manifests is a stage.
	levels, err := p.levels()
	if err != nil {
		return Plan{}, err
	}
	for _, level := range levels {
		if stage := p.manifestSteps(level); len(stage) > 0 {
			plan.Stages = append(plan.Stages, stage)
		}
	}

	plan.Stages = append(plan.Stages, []Step{{Kind: PutTag, Digest: p.target}})
	return plan, nil
}

// bytesToFetch returns the total size of the blobs that must be fetched.
func (p *planner) bytesToFetch() (int64, error) {
	var total int64
	for _, step := range p.blobSteps {
		if step.Kind != FetchBlob {
			continue
		}
		total += step.Size
		if total < 0 {
			return 0, fmt.Errorf("%w: the sizes of its blobs overflow", ErrMalformed)
		}
	}
	return total, nil
}

// manifestSteps returns the steps that upload the given manifests. It leaves out those that the registry has,
// and the target if the step PutTag uploads it in time.
func (p *planner) manifestSteps(digests []string) []Step {
	var steps []Step
	for _, digest := range digests {
		isPutWithTag := digest == p.target && !p.targetIsChild
		if isPutWithTag || p.isPresent(digest) {
			continue
		}

		step := Step{Kind: PutManifest, Digest: digest}
		if p.referrers[digest] {
			step.Kind = PutReferrer
		}
		steps = append(steps, step)
	}
	return steps
}

// dependencies returns the manifests that must be uploaded before the given one: its children, and its subject
// if it has one. The target does not count as a subject, because its referrers must arrive before it.
func (p *planner) dependencies(digest string) []string {
	m := p.manifests[digest]
	if m.Subject == "" || m.Subject == p.target {
		return m.Children
	}
	return slices.Concat(m.Children, []string{m.Subject})
}

// dependencyGraph returns the dependencies within the closure. needCounts has the number of dependencies of
// each manifest, and neededBy maps a manifest to the manifests that depend on it.
func (p *planner) dependencyGraph() (needCounts map[string]int, neededBy map[string][]string) {
	needCounts = map[string]int{}
	for _, digest := range p.closure {
		needCounts[digest] = 0
	}

	neededBy = map[string][]string{}
	for _, digest := range p.closure {
		for _, need := range p.dependencies(digest) {
			if _, inClosure := needCounts[need]; inClosure {
				needCounts[digest]++
				neededBy[need] = append(neededBy[need], digest)
			}
		}
	}
	return needCounts, neededBy
}

// levels sorts the closure topologically, into levels. The first level has the manifests that need no other
// manifest. Each further level has the manifests whose dependencies are all in earlier levels. So the
// manifests of one level do not need each other.
//
// Real digests cannot form a cycle. But manifests that were not verified against their digests can, and levels
// returns an error for them.
func (p *planner) levels() ([][]string, error) {
	// unplacedNeeds counts, for each manifest, the dependencies that are not in a level yet.
	unplacedNeeds, neededBy := p.dependencyGraph()

	// The first level has the manifests without dependencies.
	var levels [][]string
	var level []string
	for digest, n := range unplacedNeeds {
		if n == 0 {
			level = append(level, digest)
		}
	}

	// Placing a level may complete the dependencies of other manifests, which then form the next level.
	placed := 0
	for len(level) > 0 {
		slices.Sort(level)
		levels = append(levels, level)
		placed += len(level)

		var next []string
		for _, digest := range level {
			for _, dependent := range neededBy[digest] {
				unplacedNeeds[dependent]--
				if unplacedNeeds[dependent] == 0 {
					next = append(next, dependent)
				}
			}
		}
		level = next
	}

	// A manifest that was never placed is part of a cycle, or depends on one.
	if placed != len(p.closure) {
		return nil, fmt.Errorf("%w: its manifests contain each other", ErrMalformed)
	}
	return levels, nil
}
