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
//
// checkRecord checks a tag and its image, and checkAhead the images that wait for a tag. Both use checkTarget,
// which walks the manifests and blobs of one image. What is wrong with one manifest or blob is a local.Damage.
// Together with a ref that it affects, it becomes a local.Defect.
type checker struct {
	auditor *Auditor
	deep    bool          // whether to read all bytes, instead of checking only existence and size
	limiter *rate.Limiter // limits the bytes read per second

	// These fields cache the results for the current repository. A nil Damage means that the check found none.
	repo      string
	manifests map[string]*local.Damage   // by digest
	blobs     map[string]*local.Damage   // by digest
	referrers map[string]map[string]bool // the listed referrers, by the digest of their subject
	tags      map[string]bool            // nil until the tags have been listed

	// mu guards blobs, intact and damaged, because checkTarget checks several blobs at a time.
	mu sync.Mutex
	// intact is the set of blobs whose bytes are correct, in any repository. The key is the SHA-256 of the digest.
	intact map[[sha256.Size]byte]bool
	// damaged contains the blobs whose bytes are wrong or can't be read, by digest.
	damaged map[string]*local.Damage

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
	served    string   // the digest that the registry serves for the tag
	referrers []string // the digests of the record's referrers that the registry lists
	defects   []local.Defect

	// differsOnPurpose is set if the tag differs from the record on purpose for now, for example during a freeze.
	differsOnPurpose bool
}

// defectList collects the defects of a ref. It lists each defect only once, although several manifests may
// share a damaged blob.
type defectList struct {
	ref   catalog.Ref
	note  string // appended to the reason of each defect
	items []local.Defect
	seen  map[string]bool // the kind and digest of each item
}

// addDamageFunc records the damage of the manifest or blob with the given digest. Damage of a tag counts as
// damage of its manifest.
type addDamageFunc func(isManifest bool, digest string, damage *local.Damage)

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

// addUnlessForbidden is like add, but ignores that a rule of the registry forbids a pull. That is no defect for
// attached content such as a signature, since no client runs it.
func (l *defectList) addUnlessForbidden(isManifest bool, digest string, damage *local.Damage) {
	if !damage.Forbidden {
		l.add(isManifest, digest, damage)
	}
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

// checkRecord checks that the tag of a record points to its target, and that the registry lists its referrers.
// Unless tagsOnly is set, it also checks all their manifests and blobs. rec is the record as it applies to this
// group, and must not be deleted. checkRecord returns an error only if ctx has ended.
func (c *checker) checkRecord(ctx context.Context, rec *catalogv1.Record, tagsOnly bool) (refResult, error) {
	ref := catalog.RefOf(rec)
	c.enterRepository(ref.Repository)
	c.counts.refs.Add(1)

	rc := &recordCheck{checker: c, rec: rec, tagsOnly: tagsOnly, defects: &defectList{ref: ref}}
	rc.addImageDamage = rc.defects.add
	if !c.auditor.Registry.PullRulesMatter(ref) { // for example, the ref itself is the tag of a signature
		rc.addImageDamage = rc.defects.addUnlessForbidden
	}

	err := rc.run(ctx)
	return refResult{served: rc.served, referrers: rc.listedReferrers, defects: rc.defects.items}, err
}

// recordCheck is the state of one call of checkRecord.
type recordCheck struct {
	*checker
	rec      *catalogv1.Record
	tagsOnly bool

	defects *defectList
	// addImageDamage adds damage of the record's own image to defects.
	addImageDamage addDamageFunc

	served          string // the digest that the registry serves for the tag
	listedReferrers []string
	// refusal is set if a rule of the registry forbids the pull, for example until the image is scanned.
	refusal error
}

// run checks the tag. If that is correct, it goes on with the image and the referrers.
func (rc *recordCheck) run(ctx context.Context) error {
	if isCorrect, err := rc.checkTag(ctx); err != nil || !isCorrect {
		return err
	}
	if err := rc.checkImage(ctx); err != nil {
		return err
	}
	return rc.checkReferrers(ctx)
}

// checkTag checks that the tag exists, and points to the target of the record.
func (rc *recordCheck) checkTag(ctx context.Context) (isCorrect bool, _ error) {
	ref := catalog.RefOf(rc.rec)
	want := rc.rec.GetTarget().GetDigest()

	// The digest may be known in spite of a refusal. If it is not, the refusal makes the tag unreadable.
	resolved, refusal, err := rc.auditor.Registry.Client.Look(ctx, ref.Repository, ref.Tag)
	if resolved == nil && err == nil {
		err = refusal
	}
	switch {
	case ctx.Err() != nil:
		return false, ctx.Err()
	case errors.Is(err, registry.ErrNotFound):
		rc.defects.add(true /* isManifest */, want, rc.notFoundDamage(ctx, ref, err))
		return false, ctx.Err()
	case err != nil:
		rc.addImageDamage(true /* isManifest */, want, rc.auditor.unreadableDamage(err))
		return false, nil
	}

	rc.served = resolved.GetDigest()
	rc.refusal = refusal
	if rc.served != want {
		rc.defects.items = append(rc.defects.items, local.Defect{
			Ref:      ref,
			Kind:     local.KindOtherDigest,
			Digest:   want,
			Served:   rc.served,
			Reason:   "the tag shows another digest",
			Manifest: true,
		})
		return false, nil
	}
	return true, nil
}

// checkImage checks that clients may pull the record's image, and that its content is intact.
func (rc *recordCheck) checkImage(ctx context.Context) error {
	ref := catalog.RefOf(rc.rec)
	digest := rc.rec.GetTarget().GetDigest()

	// A rule of the registry may allow the pull of an index, but refuse the pull of one of its platforms.
	if rc.refusal == nil && !rc.tagsOnly {
		rc.refusal = rc.auditor.Registry.CheckPlatforms(ctx, ref, digest)
	}
	if errors.Is(rc.refusal, registry.ErrPullRule) {
		damage := rc.auditor.unreadableDamage(&causes.RefusedError{Ref: ref, Err: rc.refusal})
		rc.addImageDamage(true /* isManifest */, digest, damage)
	}

	if rc.tagsOnly {
		return nil
	}
	return rc.checkTarget(ctx, rc.rec, rc.rec.GetTarget(), rc.addImageDamage)
}

// checkReferrers checks the content of each referrer, and that the registry lists it.
func (rc *recordCheck) checkReferrers(ctx context.Context) error {
	for _, referrer := range rc.rec.GetReferrers() {
		if !rc.tagsOnly {
			if err := rc.checkTarget(ctx, rc.rec, referrer, rc.defects.addUnlessForbidden); err != nil {
				return err
			}
		}

		damage, err := rc.checkReferrerListed(ctx, rc.rec, referrer)
		if err != nil {
			return err
		}
		if damage != nil {
			rc.defects.add(true /* isManifest */, referrer.GetDigest(), damage)
			continue
		}
		rc.listedReferrers = append(rc.listedReferrers, referrer.GetDigest())
	}
	return nil
}

// notFoundDamage returns the damage of a ref that the registry failed to resolve with the "not found" error err.
// Either the tag is missing, or only the manifest to which it points.
func (c *checker) notFoundDamage(ctx context.Context, ref catalog.Ref, err error) *local.Damage {
	if c.hasTag(ctx, ref) {
		return &local.Damage{
			Kind:   local.KindMissingManifest,
			Reason: "the tag exists, but its manifest is missing",
			Err:    wording.Error(err),
		}
	}
	return &local.Damage{
		Kind:   local.KindMissingTag,
		Reason: "the registry has no such tag",
		Err:    wording.Error(err),
	}
}

// checkAhead checks the images that this site should have in addition to the tag's current image, such as a
// staged image, or the image to which a rollback would return. record is the record as the catalog contains
// it, and projected is the same record as it applies to this group.
func (c *checker) checkAhead(ctx context.Context, record, projected *catalogv1.Record) ([]local.Defect, error) {
	defects := &defectList{ref: catalog.RefOf(record), note: "; it should be here ahead of a release"}
	for _, image := range c.auditor.Desired.Needed(record) {
		// Skip the tag's current image, which checkRecord checks, and an expired image, which no site needs.
		digest := image.Descriptor.GetDigest()
		if digest == catalog.TagDigest(projected) || digest == catalog.ExpiredBase(record) {
			continue
		}

		// Such an image may be kept in fanout's own repository, registry.HeldRepository.
		c.enterRepository(c.auditor.Registry.LocationOf(record.GetRepository(), digest))
		for _, target := range append([]*catalogv1.Descriptor{image.Descriptor}, image.Referrers...) {
			if err := c.checkTarget(ctx, record, target, defects.add); err != nil {
				return defects.items, err
			}
		}
	}
	return defects.items, nil
}

// CheckContent asks the registry for all content under target, regardless of what the store remembers, and
// returns the first damage as an error. It is used when a user publishes content that has been in the registry
// for some time.
func (x *Auditor) CheckContent(ctx context.Context, ref catalog.Ref, target *catalogv1.Descriptor) error {
	c := x.newChecker(false /* deep */, rate.NewLimiter(verifyRate, MinBurst))
	c.enterRepository(ref.Repository)

	var firstDamage *local.Damage
	rec := &catalogv1.Record{Repository: ref.Repository, Tag: ref.Tag, Target: target}
	err := c.checkTarget(ctx, rec, target, func(_ bool, _ string, damage *local.Damage) {
		if firstDamage == nil {
			firstDamage = damage
		}
	})
	if err == nil && firstDamage != nil {
		err = errors.New(firstDamage.Reason)
	}
	return err
}

// hasTag reports whether the registry lists the tag of ref, which it may do even if it can't resolve the tag.
// The tags of the current repository are listed only once. If the listing fails, the remaining tags count as
// absent.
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
	ctx context.Context, rec *catalogv1.Record, target *catalogv1.Descriptor, add addDamageFunc,
) error {
	w := &manifestWalk{checker: c, rec: rec, target: target, add: add, isOrdinary: map[string]bool{}}
	err := c.auditor.Desired.Platforms.Walk(ctx, w.checkAndRead, target, w.collectBlobs)
	if ctx.Err() != nil {
		return ctx.Err()
	}
	if err != nil && !w.stoppedAtDamage {
		add(true /* isManifest */, target.GetDigest(), c.auditor.unreadableDamage(err))
	}
	return w.checkCollected(ctx)
}

// manifestWalk is the state of one call of checkTarget. It checks each manifest that the walk reads, and collects
// the blobs.
type manifestWalk struct {
	*checker
	rec    *catalogv1.Record
	target *catalogv1.Descriptor
	add    addDamageFunc

	// stoppedAtDamage is set if the walk has stopped at a manifest for which add has already been called.
	stoppedAtDamage bool
	// foreign has the layers that a registry need not store, and ordinary has all other blobs.
	ordinary, foreign []*catalogv1.Descriptor
	isOrdinary        map[string]bool // by digest
}

// checkAndRead checks a manifest in the registry, and returns it for the walk.
func (w *manifestWalk) checkAndRead(ctx context.Context, digest string) (registry.Manifest, error) {
	damage, err := w.checkManifest(ctx, digest)
	if err != nil {
		return registry.Manifest{}, err
	}
	if damage != nil {
		w.add(true /* isManifest */, digest, damage)
	}

	manifest, err := w.readManifest(ctx, w.rec, w.target, digest)
	if err != nil && damage == nil {
		w.add(true /* isManifest */, digest, w.auditor.unreadableDamage(err))
	}
	w.stoppedAtDamage = err != nil
	return manifest, err
}

// collectBlobs notes the blobs of a manifest that the walk has read.
func (w *manifestWalk) collectBlobs(_ *registry.Descriptor, _ registry.Manifest, parsed registry.Parsed) error {
	for _, blob := range parsed.Blobs {
		if !w.isOrdinary[blob.GetDigest()] {
			w.isOrdinary[blob.GetDigest()] = true
			w.ordinary = append(w.ordinary, blob)
		}
	}
	w.foreign = append(w.foreign, parsed.Foreign...)
	return nil
}

// checkCollected checks the collected blobs concurrently.
func (w *manifestWalk) checkCollected(ctx context.Context) error {
	// A layer that is foreign in one manifest and an ordinary blob in another is checked as an ordinary blob.
	onlyForeign := slices.DeleteFunc(w.foreign, func(layer *catalogv1.Descriptor) bool {
		return w.isOrdinary[layer.GetDigest()]
	})
	blobs := append(w.ordinary, onlyForeign...)

	damages := make([]*local.Damage, len(blobs))
	g, gctx := errgroup.WithContext(ctx)
	g.SetLimit(wait.ParallelSteps)
	for i, blob := range blobs {
		g.Go(func() (err error) {
			if w.isOrdinary[blob.GetDigest()] {
				damages[i], err = w.checkBlob(gctx, blob)
			} else {
				damages[i], err = w.checkForeign(gctx, PurposeOf(w.rec, w.target.GetDigest()), blob)
			}
			return err
		})
	}
	if err := g.Wait(); err != nil {
		return err
	}

	for i, damage := range damages {
		if damage != nil {
			w.add(false /* isManifest */, blobs[i].GetDigest(), damage)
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

// PurposeOf returns the purpose of a request to another site. The purpose names the record for which content
// is needed. target is the digest of rec's image or referrer that contains the content.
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
	err := c.requestManifest(ctx, digest)
	if ctx.Err() != nil {
		return nil, ctx.Err()
	}

	damage := c.auditor.damageOf(err, local.KindMissingManifest)
	c.manifests[digest] = damage
	return damage, nil
}

// requestManifest asks the registry for a manifest in the current repository. A deep checker reads it, and any
// other checker only resolves it.
func (c *checker) requestManifest(ctx context.Context, digest string) error {
	if !c.deep {
		_, err := c.auditor.Registry.Resolve(ctx, c.repo, digest)
		return err
	}

	manifest, err := c.auditor.Registry.Manifest(ctx, c.repo, digest)
	if err != nil {
		return err
	}
	size := len(manifest.Content)
	c.counts.bytes.Add(int64(size))
	return c.limiter.WaitN(ctx, min(size, c.limiter.Burst()))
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
		return c.missingReferrerDamage(err), nil
	}

	parsed, err := registry.ParseManifest(manifest)
	if err != nil || parsed.Subject == nil {
		return nil, nil // The manifest refers to nothing, so no registry lists it.
	}

	subject := parsed.Subject.GetDigest()
	listed, known := c.referrers[subject]
	if !known {
		all, err := c.auditor.Registry.Referrers(ctx, c.repo, subject)
		if ctx.Err() != nil {
			return nil, ctx.Err()
		}
		if err != nil {
			return c.missingReferrerDamage(err), nil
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

// missingReferrerDamage returns the damage of a referrer whose check has failed with err.
func (c *checker) missingReferrerDamage(err error) *local.Damage {
	return &local.Damage{
		Kind:   local.KindMissingReferrer,
		Reason: c.auditor.Summarize(err),
		Err:    wording.Error(err),
	}
}
