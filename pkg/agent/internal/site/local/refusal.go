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

// attestationLayer marks the entries of an index that describe a build. Clients don't pull them with the image.
const attestationLayer = "application/vnd.in-toto+json"

// HasNoPullRules reports whether the registry can have no rule that refuses a pull.
func (r *Registry) HasNoPullRules() bool { return r.Embedded != nil }

// PullRulesMatter reports whether it is a problem if a rule refuses the pull of a ref. It is none for cosign's tags: no client
// runs them, and nobody scans or signs an attestation or an SBOM.
func (r *Registry) PullRulesMatter(ref catalog.Ref) bool {
	return !r.HasNoPullRules() && catalog.SignedDigest(ref.Tag) == ""
}

// CheckPull asks whether a client gets the image of a ref by its tag or by its digest, with all platforms of this site. A
// refusal is registry.ErrPullRule.
func (r *Registry) CheckPull(ctx context.Context, ref catalog.Ref, reference, digest string) error {
	if !r.PullRulesMatter(ref) {
		return nil
	}
	err := r.Client.CheckPull(ctx, ref.Repository, reference)
	if err == nil && r.AwaitRescan(ctx, ref.Repository, digest) {
		err = r.Client.CheckPull(ctx, ref.Repository, reference)
	}
	if err != nil {
		return err
	}
	return r.CheckPlatforms(ctx, ref, digest)
}

// CheckPlatforms is CheckPull without the image's own manifest. It leaves missing or invalid manifests to others.
func (r *Registry) CheckPlatforms(ctx context.Context, ref catalog.Ref, digest string) error {
	if !r.PullRulesMatter(ref) {
		return nil
	}
	repo := ref.Repository
	isAttestation := func(b *registry.Descriptor) bool { return b.GetMediaType() == attestationLayer }
	err := r.Platforms.Walk(ctx, r.manifestGetter(repo), &registry.Descriptor{Digest: digest},
		func(_ *registry.Descriptor, m registry.Manifest, p registry.Parsed) error {
			if m.Digest == digest || slices.ContainsFunc(p.Blobs, isAttestation) {
				return nil
			}
			return ignoreNotFound(r.Client.CheckPull(ctx, repo, m.Digest))
		})
	if errors.Is(err, registry.ErrPullRule) || IsTemporary(err) {
		return err
	}
	return nil
}

// LookWithPlatforms is Look that also asks for the platforms if the tag shows want. There is no refusal of another image.
func (r *Registry) LookWithPlatforms(ctx context.Context, ref catalog.Ref, want string) (digest string, refusal, err error) {
	digest, refusal, err = r.Look(ctx, ref)
	switch {
	case err != nil || digest == "" || digest != want:
		return digest, nil, err
	case refusal != nil:
		return digest, refusal, nil
	}
	if err = r.CheckPlatforms(ctx, ref, digest); errors.Is(err, registry.ErrPullRule) {
		return digest, err, nil
	}
	return digest, nil, err
}

// scanInProgressPattern matches Harbor's refusal of an image whose scan has not ended. The scan may end before the next request.
var scanInProgressPattern = regexp.MustCompile(`"(Pending|Scheduled|Running)" status of vulnerability scanning`)

// HandleRefusal asks for a scan of a refused image if it lacks one, and describes the refusal.
func (r *Registry) HandleRefusal(ctx context.Context, ref catalog.Ref, digest string, refusal error) *causes.RefusedError {
	scanning, err := r.EnsureScan(ctx, ref.Repository, digest)
	if err != nil && !errors.Is(err, registry.ErrUnsupported) {
		r.Logger.Debug("Harbor does not scan a refused image", "ref", ref.String(), "digest", digest, "error", err)
	}
	return &causes.RefusedError{Ref: ref, Waits: scanning || scanInProgressPattern.MatchString(refusal.Error()), Err: refusal}
}

// AwaitsScan reports whether a refusal of a tag's image is due to a scan that has not ended. It asks for a scan that the
// project requires and the image lacks.
func (r *Registry) AwaitsScan(ctx context.Context, ref catalog.Ref, refusal error) bool {
	if scanInProgressPattern.MatchString(refusal.Error()) {
		return true
	}
	if rules, err := r.PullRules(ctx, ref.Repository); err != nil || !rules.Scanned {
		return false
	}
	digest, err := r.Observe(ctx, ref)
	return err == nil && r.HandleRefusal(ctx, ref, digest, refusal).Waits
}
