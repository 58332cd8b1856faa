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

// maxManifests bounds the closure of one record.
const maxManifests = 1 << 16

var (
	// ErrNotLive means that a plan was requested for a record without a target.
	ErrNotLive = errors.New("record shows nothing")
	// ErrMalformed means that the manifests of a closure contradict each other.
	ErrMalformed = errors.New("malformed closure")
)

// MissingError means that a plan needs more manifests. Get them and call NewPlan again.
type MissingError struct {
	// Digests of the missing manifests, sorted.
	Digests []string
}

// Error implements error.
func (e *MissingError) Error() string {
	if len(e.Digests) == 1 {
		return "a manifest is missing: " + e.Digests[0]
	}
	return fmt.Sprintf("%d manifests are missing: %s", len(e.Digests),
		strings.Join(e.Digests[:min(len(e.Digests), 3)], ", "))
}

// Manifest is the part of a manifest that a plan needs.
type Manifest struct {
	// Digest of the manifest.
	Digest string
	// Blobs are its config and layers.
	Blobs []*catalogv1.Descriptor
	// Children are the manifests listed in an index.
	Children []string
	// Subject is the manifest to which it refers, or empty.
	Subject string
}

// Have reports what the registry has. A nil function means that it has nothing.
type Have struct {
	// Manifest reports whether the ref's repository has a manifest.
	Manifest func(digest string) bool
	// Referrer reports whether the ref's repository lists a manifest as a referrer of its subject. A registry
	// without the referrers API may have the manifest but not the list entry, if a delivery stopped in
	// between. If Referrer is nil, having the manifest is enough.
	Referrer func(digest string) bool
	// Blob reports whether the ref's repository has a blob.
	Blob func(digest string) bool
	// BlobElsewhere returns other repositories of the registry that have a blob.
	BlobElsewhere func(digest string) []string
}

// Kind of a step.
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
	// PutReferrer uploads a manifest by digest and, if the registry has no referrers API, adds it to the
	// fallback index of its subject.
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
	// Kind of step.
	Kind Kind
	// Digest of the blob or manifest.
	Digest string
	// Size of a blob in bytes.
	Size int64
	// From lists the repositories to mount from.
	From []string
}

// Plan lists the steps that make a ref at a site match a record. The steps of a stage can run in any order
// and concurrently; a stage starts when the previous one is complete. An interrupted plan can be repeated.
//
// The order is: all blobs, first mounts, then small before large; manifests and referrers, each after those
// it needs; finally the tag alone. Referrers come before the tag, so that a system that admits only signed
// images never finds the image without its signature. Registries accept a referrer before its subject. The
// target is uploaded together with the tag, unless the index of a referrer lists it.
type Plan struct {
	// Stages in order.
	Stages [][]Step
	// BytesToFetch is the total size of the blobs to fetch.
	BytesToFetch int64
}

// NewPlan returns the plan for a live record. manifests has the available manifests by digest. A manifest
// that is not among them counts as complete if the registry has it. Otherwise NewPlan returns a *MissingError
// with all such manifests.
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

type planner struct {
	manifests     map[string]Manifest
	have          Have
	target        string
	referrers     map[string]bool
	closure       []string         // available manifests, in the order found
	targetIsChild bool             // the target is a child of another manifest
	blobSizes     map[string]int64 // of all blobs
	blobSteps     []Step           // those to mount or fetch
}

// walk finds the closure. It does not recurse, so that a deep closure does not exhaust the stack.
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
			// The tag is uploaded with the target's bytes, so they are needed even if the registry has them.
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

// addBlobs adds the steps for a manifest's blobs. It does so also if the registry has the manifest, because
// the registry may have lost a blob.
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

func (p *planner) hasManifest(digest string) bool {
	return p.have.Manifest != nil && p.have.Manifest(digest)
}

// isPresent reports whether a manifest needs no step.
func (p *planner) isPresent(digest string) bool {
	if p.referrers[digest] && p.have.Referrer != nil {
		return p.have.Referrer(digest) && p.hasManifest(digest)
	}
	return p.hasManifest(digest)
}

func (p *planner) stages() (Plan, error) {
	var plan Plan
	for _, step := range p.blobSteps {
		if step.Kind == FetchBlob {
			plan.BytesToFetch += step.Size
			if plan.BytesToFetch < 0 {
				return Plan{}, fmt.Errorf("%w: the sizes of its blobs overflow", ErrMalformed)
			}
		}
	}
	slices.SortFunc(p.blobSteps, func(a, b Step) int {
		return cmp.Or(cmp.Compare(a.Kind, b.Kind), cmp.Compare(a.Size, b.Size),
			strings.Compare(a.Digest, b.Digest))
	})
	if len(p.blobSteps) > 0 {
		plan.Stages = append(plan.Stages, p.blobSteps)
	}
	levels, err := p.levels()
	if err != nil {
		return Plan{}, err
	}
	for _, level := range levels {
		var stage []Step
		for _, digest := range level {
			if digest == p.target && !p.targetIsChild || p.isPresent(digest) {
				continue
			}
			step := Step{Kind: PutManifest, Digest: digest}
			if p.referrers[digest] {
				step.Kind = PutReferrer
			}
			stage = append(stage, step)
		}
		if len(stage) > 0 {
			plan.Stages = append(plan.Stages, stage)
		}
	}
	plan.Stages = append(plan.Stages, []Step{{Kind: PutTag, Digest: p.target}})
	return plan, nil
}

// dependencies returns the manifests to upload before this one: its children, and its subject if that is uploaded
// too. The target does not count as a subject, because it comes last.
func (p *planner) dependencies(digest string) []string {
	m := p.manifests[digest]
	if m.Subject == "" || m.Subject == p.target {
		return m.Children
	}
	return append(slices.Clip(m.Children), m.Subject)
}

// levels orders the closure by the longest chain of needed manifests. Manifests of one level do not need each
// other. Real digests cannot form a cycle. Manifests that were not verified against their digests can, and
// are refused.
func (p *planner) levels() ([][]string, error) {
	unplacedNeeds := map[string]int{} // number of needed manifests that are not placed yet
	neededBy := map[string][]string{}
	for _, digest := range p.closure {
		unplacedNeeds[digest] = 0
	}
	for _, digest := range p.closure {
		for _, need := range p.dependencies(digest) {
			if _, inClosure := unplacedNeeds[need]; inClosure {
				unplacedNeeds[digest]++
				neededBy[need] = append(neededBy[need], digest)
			}
		}
	}
	var levels [][]string
	var level []string
	for digest, n := range unplacedNeeds {
		if n == 0 {
			level = append(level, digest)
		}
	}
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
	if placed != len(p.closure) {
		return nil, fmt.Errorf("%w: its manifests contain each other", ErrMalformed)
	}
	return levels, nil
}
