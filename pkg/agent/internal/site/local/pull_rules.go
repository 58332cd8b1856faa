package local

import (
	"context"
	"errors"
	"regexp"
	"slices"

	"github.com/fanout-io/fanout/internal/registry"
	"github.com/fanout-io/fanout/pkg/agent/internal/model/causes"
	"github.com/fanout-io/fanout/pkg/catalog"
)

// This file deals with pull rules. A Harbor project can refuse to serve an image that is not signed, has not been
// scanned, or is vulnerable. Such a refusal is an error that matches registry.ErrPullRule.

// attestationLayer is the media type of the layers of an attestation, an entry of an index that describes the
// build. Clients don't pull attestations with the image.
const attestationLayer = "application/vnd.in-toto+json"

// HasNoPullRules reports whether the registry is known to have no pull rules, which is true only for the embedded
// registry.
func (r *Registry) HasNoPullRules() bool { return r.Embedded != nil }

// PullRulesMatter reports whether it would be a problem if a rule refused the pull of a ref. It is no problem
// for the tags under which cosign stores signatures, attestations and SBOMs: nobody runs, scans or signs those.
func (r *Registry) PullRulesMatter(ref catalog.Ref) bool {
	if r.HasNoPullRules() {
		return false
	}
	isCosignTag := catalog.SignedDigest(ref.Tag) != ""
	return !isCosignTag
}

// CheckPull checks that a client can pull the image of a ref, with all platforms that this site subscribes to.
// reference is the tag or the digest by which the client asks, and digest identifies the image. If a rule
// refuses the pull, the error matches registry.ErrPullRule.
func (r *Registry) CheckPull(ctx context.Context, ref catalog.Ref, reference, digest string) error {
	if !r.PullRulesMatter(ref) {
		return nil
	}

	err := r.Client.CheckPull(ctx, ref.Repository, reference)
	// Harbor starts a new scan shortly after a push, and may refuse the image from then on. So check again.
	if err == nil && r.AwaitRescan(ctx, ref.Repository, digest) {
		err = r.Client.CheckPull(ctx, ref.Repository, reference)
	}
	if err != nil {
		return err
	}

	return r.CheckPlatforms(ctx, ref, digest)
}

// CheckPlatforms is like CheckPull, but checks only the manifests below the image's top manifest. It ignores
// missing and invalid manifests, which other checks report.
func (r *Registry) CheckPlatforms(ctx context.Context, ref catalog.Ref, digest string) error {
	if !r.PullRulesMatter(ref) {
		return nil
	}

	repo := ref.Repository
	isAttestation := func(b *registry.Descriptor) bool { return b.GetMediaType() == attestationLayer }
	checkChild := func(_ *registry.Descriptor, m registry.Manifest, parsed registry.Parsed) error {
		isTop := m.Digest == digest
		if isTop || slices.ContainsFunc(parsed.Blobs, isAttestation) {
			return nil
		}
		return ignoreNotFound(r.Client.CheckPull(ctx, repo, m.Digest))
	}

	err := r.Platforms.Walk(ctx, r.manifestGetter(repo), &registry.Descriptor{Digest: digest}, checkChild)
	if errors.Is(err, registry.ErrPullRule) || IsTemporary(err) {
		return err
	}
	return nil
}

// LookWithPlatforms returns the digest that a tag points to, or "" if the tag does not exist. If the digest
// equals want, it also checks the pull rules: refusal is then the error with which a rule refuses the image or
// one of its platforms. For any other digest, refusal is nil.
func (r *Registry) LookWithPlatforms(
	ctx context.Context, ref catalog.Ref, want string,
) (digest string, refusal, err error) {
	digest, refusal, err = r.Look(ctx, ref)
	switch {
	case err != nil:
		return digest, nil, err
	case digest == "" || digest != want:
		return digest, nil, nil // the pull rules matter only for the wanted image
	case refusal != nil:
		return digest, refusal, nil // a rule already refuses the top manifest
	}

	err = r.CheckPlatforms(ctx, ref, digest)
	if errors.Is(err, registry.ErrPullRule) {
		return digest, err, nil // This error is the refusal, and no failure.
	}
	return digest, nil, err
}

// scanInProgressPattern matches the text with which Harbor refuses an image whose scan has not ended. The text
// is needed because the scan may end before the next request could ask for its status.
var scanInProgressPattern = regexp.MustCompile(`"(Pending|Scheduled|Running)" status of vulnerability scanning`)

// HandleRefusal requests a scan of a refused image if the image has none. It returns the refusal as a
// *causes.RefusedError, whose field Waits is true if a scan is in progress.
func (r *Registry) HandleRefusal(ctx context.Context, ref catalog.Ref, digest string, refusal error) *causes.RefusedError {
	scanning, err := r.EnsureScan(ctx, ref.Repository, digest)
	if err != nil && !errors.Is(err, registry.ErrUnsupported) {
		r.Logger.Debug("Harbor does not scan a refused image", "ref", ref.String(), "digest", digest, "error", err)
	}

	awaitsScan := scanning || scanInProgressPattern.MatchString(refusal.Error())
	return &causes.RefusedError{Ref: ref, Waits: awaitsScan, Err: refusal}
}

// AwaitsScan reports whether the registry refuses a tag's image because of a scan that has not ended. If the
// project requires a scan and the image has none, AwaitsScan requests it.
func (r *Registry) AwaitsScan(ctx context.Context, ref catalog.Ref, refusal error) bool {
	if scanInProgressPattern.MatchString(refusal.Error()) {
		return true
	}
	if rules, err := r.PullRules(ctx, ref.Repository); err != nil || !rules.Scanned {
		return false
	}
	digest, err := r.Observe(ctx, ref)
	if err != nil {
		return false
	}
	refused := r.HandleRefusal(ctx, ref, digest, refusal) // requests the missing scan
	return refused.Waits
}
