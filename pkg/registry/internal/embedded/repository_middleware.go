package embedded

import (
	"context"
	"crypto/rand"
	"encoding/json"
	"net/http"
	"strings"

	"github.com/distribution/distribution/v3"
	"github.com/distribution/distribution/v3/manifest/manifestlist"
	"github.com/distribution/distribution/v3/manifest/ocischema"
	"github.com/distribution/distribution/v3/registry/api/errcode"
	"github.com/distribution/distribution/v3/registry/storage"
	"github.com/opencontainers/go-digest"

	"github.com/fanout-io/fanout/internal/registry"
	"github.com/fanout-io/fanout/internal/registry/oci"
)

// This file decides which manifests the distribution registry accepts, and what it stores for them:
//
//   - It keeps no lists of referrers of its own, and does not serve them. The fallback tags are the only lists.
//   - It accepts an OCI manifest whose artifactType or subject breaks the specification. Other registries accept
//     those, and a site must be able to store whatever headquarters has.
//   - It refuses a manifest that is put by a SHA-512 digest, since the storage has all content under SHA-256.

// wrapRepository is the repository middleware of the distribution registry.
func wrapRepository(_ context.Context, r distribution.Repository, _ map[string]any) (distribution.Repository, error) {
	return plainRepository{r}, nil
}

// plainRepository is a repository whose manifests are plainManifests.
type plainRepository struct{ distribution.Repository }

// Manifests implements distribution.Repository.
func (r plainRepository) Manifests(ctx context.Context, options ...distribution.ManifestServiceOption) (distribution.ManifestService, error) {
	manifests, err := r.Repository.Manifests(ctx, append(options, storage.SkipReferrerIndexing())...)
	if err != nil {
		return nil, err
	}
	return plainManifests{manifests}, nil
}

// plainManifests is no distribution.ReferrerLister, so the distribution registry does not offer the referrers API.
type plainManifests struct{ distribution.ManifestService }

// Put implements distribution.ManifestService.
func (m plainManifests) Put(ctx context.Context, manifest distribution.Manifest, options ...distribution.ManifestServiceOption) (digest.Digest, error) {
	for _, option := range options {
		if o, ok := option.(distribution.WithManifestDigestAlgorithmOption); ok && o.Algorithm != digest.SHA256 {
			return "", errcode.ErrorCodeDigestInvalid.WithMessage("put a manifest by a tag or by its SHA-256 digest")
		}
	}

	if opaque, ok := manifest.(opaqueManifest); ok {
		manifest = opaque.Manifest
	}
	return m.ManifestService.Put(ctx, manifest, options...)
}

// opaqueManifest hides the artifactType and the subject of a manifest. The distribution registry has no setting that
// turns its check of them off, and makes that check before any middleware sees the manifest.
type opaqueManifest struct{ distribution.Manifest }

// opaqueSuffix turns one of opaqueTypes into a media type that parseOpaque parses. It is random, so that no client can
// send such a type.
var opaqueSuffix = "." + strings.ToLower(rand.Text())

// decodableManifest is a manifest of the distribution registry that can be decoded without its checks.
type decodableManifest interface {
	distribution.Manifest
	json.Unmarshaler
}

// opaqueTypes has the media types that the distribution registry checks too strictly, and a constructor for each.
var opaqueTypes = map[string]func() decodableManifest{
	registry.MediaTypeOCIManifest: func() decodableManifest { return &ocischema.DeserializedManifest{} },
	registry.MediaTypeOCIIndex:    func() decodableManifest { return &ocischema.DeserializedImageIndex{} },
	registry.MediaTypeDockerList:  func() decodableManifest { return &manifestlist.DeserializedManifestList{} },
}

// registerOpaqueTypes tells the distribution registry how to parse the media types with opaqueSuffix.
func registerOpaqueTypes() {
	for mediaType := range opaqueTypes {
		parse := func(content []byte) (distribution.Manifest, distribution.Descriptor, error) {
			return parseOpaque(mediaType, content)
		}
		_ = distribution.RegisterManifestSchema(mediaType+opaqueSuffix, parse) // This fails only if the type is taken.
	}
}

// parseOpaque parses a manifest of one of opaqueTypes.
func parseOpaque(mediaType string, content []byte) (distribution.Manifest, distribution.Descriptor, error) {
	manifest, descriptor, err := distribution.UnmarshalManifest(mediaType, content)
	if err == nil || !isUnambiguous(mediaType, content) {
		return opaqueManifest{manifest}, descriptor, err
	}

	decoded := opaqueTypes[mediaType]()
	descriptor = distribution.Descriptor{MediaType: mediaType, Digest: digest.FromBytes(content), Size: int64(len(content))}
	return opaqueManifest{decoded}, descriptor, decoded.UnmarshalJSON(content)
}

// isUnambiguous reports whether a manifest states its media type, and has no values that belong to another kind. The
// distribution registry also refuses an image with "manifests": null, or an index with "layers": null.
func isUnambiguous(mediaType string, content []byte) bool {
	var fields struct {
		MediaType                 string
		Manifests, Config, Layers any
	}
	if json.Unmarshal(content, &fields) != nil || fields.MediaType != mediaType {
		return false
	}

	if mediaType == registry.MediaTypeOCIManifest {
		return fields.Manifests == nil
	}
	return fields.Config == nil && fields.Layers == nil
}

// putOpaquely wraps the distribution registry, and makes it parse the manifests of opaqueTypes with parseOpaque.
func putOpaquely(next http.Handler) http.Handler {
	return http.HandlerFunc(func(w http.ResponseWriter, r *http.Request) {
		mediaType := oci.MediaType(r.Header)
		if r.Method == http.MethodPut && opaqueTypes[mediaType] != nil {
			r = r.Clone(r.Context())
			r.Header.Set("Content-Type", mediaType+opaqueSuffix)
		}
		next.ServeHTTP(w, r)
	})
}
