package audit

import (
	"context"
	"crypto/sha256"
	"errors"
	"slices"
	"sync"
	"sync/atomic"

	"golang.org/x/sync/errgroup"
	"golang.org/x/time/rate"

	catalogv1 "github.com/fanout-io/fanout/proto/fanout/catalog/v1"
	transferv1 "github.com/fanout-io/fanout/proto/fanout/transfer/v1"

	"github.com/fanout-io/fanout/internal/registry"
	"github.com/fanout-io/fanout/internal/text/wording"
	"github.com/fanout-io/fanout/internal/wait"
	"github.com/fanout-io/fanout/pkg/agent/internal/model/causes"
	"github.com/fanout-io/fanout/pkg/agent/internal/site/local"
	"github.com/fanout-io/fanout/pkg/catalog"
)

// checker checks the content of this site's registry. It asks the registry itself, and trusts neither the
// store nor the cache of manifests. It caches its results so that it requests nothing twice, which means that
// each pass needs a new checker. Use it from one goroutine.
type checker struct {
	auditor *Auditor
	deep    bool
	limiter *rate.Limiter // of bytes that are read

	// What is known of the current repository, by digest.
	repo      string
	manifests map[string]*local.Damage
	blobs     map[string]*local.Damage
	referrers map[string]map[string]bool // by subject
	tags      map[string]bool            // nil: not listed yet

	mu      sync.Mutex
	intact  map[[sha256.Size]byte]bool // SHA-256 of the digests whose bytes are correct
	damaged map[string]*local.Damage   // digests whose bytes are wrong or can't be read

	counts counts
}

// counts contains the numbers of refs, manifests and blobs that were checked, and of the bytes that were read.
type counts struct{ refs, manifests, blobs, bytes atomic.Int64 }

// mergeFirstPass turns the counts of a second pass, which checked some refs again, into the counts of both
// passes. The bytes are added up. The other counts are those of the first pass, so that nothing is counted
// twice.
func (c *counts) mergeFirstPass(first *counts) {
	c.refs.Store(first.refs.Load())
	c.manifests.Store(first.manifests.Load())
	c.blobs.Store(first.blobs.Load())
	c.bytes.Add(first.bytes.Load())
}

func (x *Auditor) newChecker(deep bool, limiter *rate.Limiter) *checker {
	return &checker{
		auditor: x,
		deep:    deep,
		limiter: limiter,
		intact:  map[[sha256.Size]byte]bool{},
		damaged: map[string]*local.Damage{},
	}
}

// enterRepository makes repo the current repository, and drops the cached results of the previous one. They
// are not needed again, because refs are checked in the order of their repositories.
func (c *checker) enterRepository(repo string) {
	if repo != c.repo || c.manifests == nil {
		c.repo = repo
		c.manifests = map[string]*local.Damage{}
		c.blobs = map[string]*local.Damage{}
		c.referrers = map[string]map[string]bool{}
		c.tags = nil
	}
}

// refResult is the result of checking one ref.
type refResult struct {
	served    string   // the digest that the tag shows
	referrers []string // those of the record that the registry lists
	defects   []local.Defect
	isHeld    bool // the tag shows something else, which is intended for now
}

// defectList collects the defects of a ref. It lists each defect only once, although several manifests may
// share a damaged blob.
type defectList struct {
	ref   catalog.Ref
	note  string // added to each reason
	items []local.Defect
	seen  map[string]bool
}

func (l *defectList) add(isManifest bool, digest string, damage *local.Damage) {
	if l.seen[damage.Kind+digest] {
		return
	}
	if l.seen == nil {
		l.seen = map[string]bool{}
	}
	l.seen[damage.Kind+digest] = true
	l.items = append(l.items, defectOf(l.ref, isManifest, digest, damage, l.note))
}

// defectOf converts the damage of a manifest or blob into a defect of a ref. It appends note to the reason.
func defectOf(ref catalog.Ref, isManifest bool, digest string, damage *local.Damage, note string) local.Defect {
	return local.Defect{
		Ref:       ref,
		Kind:      damage.Kind,
		Digest:    digest,
		Reason:    damage.Reason + note,
		Err:       damage.Err,
		Manifest:  isManifest,
		Forbidden: damage.Forbidden,
	}
}

// checkRecord checks the tag of a live record and, unless tagsOnly is set, all content under it. It returns an
// error only if ctx has ended.
func (c *checker) checkRecord(ctx context.Context, rec *catalogv1.Record, tagsOnly bool) (f refResult, err error) {
	ref := catalog.RefOf(rec)
	want := rec.GetTarget().GetDigest()
	c.enterRepository(ref.Repository)
	c.counts.refs.Add(1)
	l := &defectList{ref: ref}
	defer func() { f.defects = l.items }()
	addAttached := func(manifest bool, digest string, f *local.Damage) { // no client runs it, so a rule may refuse it
		if !f.Forbidden {
			l.add(manifest, digest, f)
		}
	}
	add := l.add
	if !c.auditor.Registry.PullRulesMatter(ref) {
		add = addAttached
	}
	d, refusal, err := c.auditor.Registry.Client.Look(ctx, ref.Repository, ref.Tag)
	if d == nil && err == nil {
		err = refusal
	}
	switch {
	case ctx.Err() != nil:
		return f, ctx.Err()
	case errors.Is(err, registry.ErrNotFound):
		if c.hasTag(ctx, ref) {
			l.add(true, want, &local.Damage{
				Kind:   local.KindMissingManifest,
				Reason: "the tag exists, but its manifest is missing",
				Err:    wording.Error(err),
			})
		} else {
			l.add(true, want, &local.Damage{
				Kind:   local.KindMissingTag,
				Reason: "the registry has no such tag",
				Err:    wording.Error(err),
			})
		}
		return f, ctx.Err()
	case err != nil:
		add(true, want, c.auditor.unreadableDamage(err))
		return f, nil
	}
	f.served = d.GetDigest()
	if f.served != want {
		l.items = append(l.items, local.Defect{
			Ref:      ref,
			Kind:     local.KindOtherDigest,
			Digest:   want,
			Served:   f.served,
			Reason:   "the tag shows another digest",
			Manifest: true,
		})
		return f, nil
	}
	if refusal == nil && !tagsOnly {
		refusal = c.auditor.Registry.CheckPlatforms(ctx, ref, want)
	}
	if errors.Is(refusal, registry.ErrPullRule) {
		add(true, want, c.auditor.unreadableDamage(&causes.RefusedError{Ref: ref, Err: refusal}))
	}
	if !tagsOnly {
		if err := c.checkTarget(ctx, rec, rec.GetTarget(), add); err != nil {
			return f, err
		}
	}
	for _, r := range rec.GetReferrers() {
		if !tagsOnly {
			if err := c.checkTarget(ctx, rec, r, addAttached); err != nil {
				return f, err
			}
		}
		why, err := c.checkReferrerListed(ctx, rec, r)
		if err != nil {
			return f, err
		}
		if why == nil {
			f.referrers = append(f.referrers, r.GetDigest())
			continue
		}
		l.add(true, r.GetDigest(), why)
	}
	return f, nil
}

// checkAhead checks the images that this site should have ahead of a release, before the tag points to them.
// record is the record as the catalog contains it, and projected is the same record as it applies to this
// group.
func (c *checker) checkAhead(ctx context.Context, record, projected *catalogv1.Record) ([]local.Defect, error) {
	defects := &defectList{ref: catalog.RefOf(record), note: "; it should be here ahead of a release"}
	for _, image := range c.auditor.Desired.Needed(record) {
		if d := image.Descriptor.GetDigest(); d == catalog.TagDigest(projected) || d == catalog.ExpiredBase(record) {
			continue
		}
		c.enterRepository(c.auditor.Registry.LocationOf(record.GetRepository(), image.Descriptor.GetDigest()))
		for _, target := range append([]*catalogv1.Descriptor{image.Descriptor}, image.Referrers...) {
			if err := c.checkTarget(ctx, record, target, defects.add); err != nil {
				return defects.items, err
			}
		}
	}
	return defects.items, nil
}

// CheckContent asks the registry for all content under target, regardless of what the store remembers, and
// returns the first damage as an error. It is used when a user publishes content that was not pushed just now.
func (x *Auditor) CheckContent(ctx context.Context, ref catalog.Ref, target *catalogv1.Descriptor) error {
	c := x.newChecker(false, rate.NewLimiter(verifyRate, MinBurst))
	c.enterRepository(ref.Repository)
	var lacks *local.Damage
	rec := &catalogv1.Record{Repository: ref.Repository, Tag: ref.Tag, Target: target}
	err := c.checkTarget(ctx, rec, target, func(_ bool, _ string, t *local.Damage) {
		if lacks == nil {
			lacks = t
		}
	})
	if err == nil && lacks != nil {
		err = errors.New(lacks.Reason)
	}
	return err
}

// hasTag reports whether the registry lists the tag of ref, which it may do even if it can't resolve the tag.
// The tags of the current repository are listed only once.
func (c *checker) hasTag(ctx context.Context, ref catalog.Ref) bool {
	if c.tags == nil {
		tags := map[string]bool{}
		for tag, err := range c.auditor.Registry.Tags(ctx, ref.Repository) {
			if err != nil {
				break
			}
			tags[tag] = true
		}
		c.tags = tags
	}
	return c.tags[ref.Tag]
}

// checkTarget checks all manifests and blobs under target, which is an image or a referrer of rec. It calls
// add for each one that is missing or damaged. It returns an error only if ctx has ended.
func (c *checker) checkTarget(
	ctx context.Context, rec *catalogv1.Record, target *catalogv1.Descriptor,
	add func(manifest bool, digest string, f *local.Damage),
) error {
	var blobs, foreign []*catalogv1.Descriptor
	listed := map[string]bool{}
	named := false // what stops the walk
	get := func(ctx context.Context, digest string) (registry.Manifest, error) {
		t, err := c.checkManifest(ctx, digest)
		if err != nil {
			return registry.Manifest{}, err
		}
		if t != nil {
			add(true, digest, t)
		}
		m, err := c.readManifest(ctx, rec, target, digest)
		named = err != nil
		if named && t == nil {
			add(true, digest, c.auditor.unreadableDamage(err))
		}
		return m, err
	}
	err := c.auditor.Desired.Platforms.Walk(ctx, get, target, func(_ *registry.Descriptor, _ registry.Manifest, p registry.Parsed) error {
		for _, b := range p.Blobs {
			if !listed[b.GetDigest()] {
				listed[b.GetDigest()] = true
				blobs = append(blobs, b)
			}
		}
		foreign = append(foreign, p.Foreign...)
		return nil
	})
	if ctx.Err() != nil {
		return ctx.Err()
	}
	if err != nil && !named {
		add(true, target.GetDigest(), c.auditor.unreadableDamage(err))
	}
	foreign = slices.DeleteFunc(foreign, func(f *catalogv1.Descriptor) bool { return listed[f.GetDigest()] })
	needed := len(blobs)
	blobs = append(blobs, foreign...)
	damages := make([]*local.Damage, len(blobs))
	g, gctx := errgroup.WithContext(ctx)
	g.SetLimit(wait.ParallelSteps)
	for i, b := range blobs {
		g.Go(func() (err error) {
			if i < needed {
				damages[i], err = c.checkBlob(gctx, b)
			} else {
				damages[i], err = c.checkForeign(gctx, PurposeOf(rec, target.GetDigest()), b)
			}
			return err
		})
	}
	if err := g.Wait(); err != nil {
		return err
	}
	for i, t := range damages {
		if t != nil {
			add(false, blobs[i].GetDigest(), t)
		}
	}
	return nil
}

// readManifest reads a manifest from this site or, if that fails, from another site. So the content under a
// missing manifest can still be checked.
func (c *checker) readManifest(
	ctx context.Context, rec *catalogv1.Record, target *catalogv1.Descriptor, digest string,
) (registry.Manifest, error) {
	m, err := c.auditor.Content.ReadManifest(ctx, rec.GetRepository(), digest)
	if err != nil {
		m, err = c.auditor.Sites.ManifestFromPeers(ctx, PurposeOf(rec, target.GetDigest()), digest)
	}
	return registry.Manifest(m), err
}

// PurposeOf returns the purpose that goes with a request to another site for content under target, which is
// the digest of an image or a referrer of rec.
func PurposeOf(rec *catalogv1.Record, target string) *transferv1.Purpose {
	return &transferv1.Purpose{
		Repository: rec.GetRepository(),
		Tag:        rec.GetTag(),
		Revision:   rec.GetRevision(),
		Root:       target,
	}
}

// checkManifest checks a manifest in the current repository. It returns nil if it finds no damage, and an
// error only if ctx has ended.
func (c *checker) checkManifest(ctx context.Context, digest string) (*local.Damage, error) {
	if damage, known := c.manifests[digest]; known {
		return damage, nil
	}

	c.counts.manifests.Add(1)
	var err error
	if c.deep {
		var m registry.Manifest
		if m, err = c.auditor.Registry.Manifest(ctx, c.repo, digest); err == nil {
			c.counts.bytes.Add(int64(len(m.Content)))
			err = c.limiter.WaitN(ctx, min(len(m.Content), c.limiter.Burst()))
		}
	} else {
		_, err = c.auditor.Registry.Resolve(ctx, c.repo, digest)
	}
	if ctx.Err() != nil {
		return nil, ctx.Err()
	}

	damage := c.auditor.damageOf(err, local.KindMissingManifest)
	c.manifests[digest] = damage
	return damage, nil
}

// unreadableDamage returns the damage of content that the registry failed to return with err.
func (x *Auditor) unreadableDamage(err error) *local.Damage {
	return &local.Damage{
		Kind:      local.KindUnreadable,
		Reason:    x.Summarize(err),
		Err:       wording.Error(err),
		Forbidden: errors.Is(err, registry.ErrPullRule),
	}
}

// damageOf converts an error of the registry into damage. It returns nil if err is nil. A "not found" error
// becomes damage of the kind notFoundKind.
func (x *Auditor) damageOf(err error, notFoundKind string) *local.Damage {
	if err == nil {
		return nil
	}

	damage := x.unreadableDamage(err)
	switch {
	case errors.Is(err, registry.ErrNotFound):
		damage.Kind = notFoundKind
	case errors.Is(err, registry.ErrDigest):
		damage.Kind = local.KindWrongBytes
	}
	return damage
}

// checkReferrerListed checks that the registry lists a referrer of rec, such as a signature, under its
// subject. It returns nil if the registry does, and an error only if ctx has ended.
func (c *checker) checkReferrerListed(
	ctx context.Context, rec *catalogv1.Record, referrer *catalogv1.Descriptor,
) (*local.Damage, error) {
	manifest, err := c.readManifest(ctx, rec, referrer, referrer.GetDigest())
	if ctx.Err() != nil {
		return nil, ctx.Err()
	}
	if err != nil {
		return &local.Damage{Kind: local.KindMissingReferrer, Reason: c.auditor.Summarize(err), Err: wording.Error(err)}, nil
	}
	parsed, err := registry.ParseManifest(manifest)
	if err != nil || parsed.Subject == nil {
		return nil, nil // it refers to nothing, so no registry lists it
	}

	subject := parsed.Subject.GetDigest()
	listed, known := c.referrers[subject]
	if !known {
		all, err := c.auditor.Registry.Referrers(ctx, c.repo, subject)
		if ctx.Err() != nil {
			return nil, ctx.Err()
		}
		if err != nil {
			return &local.Damage{
				Kind:   local.KindMissingReferrer,
				Reason: c.auditor.Summarize(err),
				Err:    wording.Error(err),
			}, nil
		}

		listed = map[string]bool{}
		for _, d := range all {
			listed[d.GetDigest()] = true
		}
		c.referrers[subject] = listed
	}

	if listed[referrer.GetDigest()] {
		return nil, nil
	}
	return &local.Damage{Kind: local.KindMissingReferrer, Reason: "the registry does not list it under " + subject}, nil
}
