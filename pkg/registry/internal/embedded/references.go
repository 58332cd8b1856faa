package embedded

import (
	"encoding/json"
	"errors"
)

// references contains the digests to which a manifest refers.
type references struct {
	// all contains the blobs and the manifests below the manifest. It does not include the subject.
	all []string
	// indexEntries contains the entries of an index, except those that have URLs of their own.
	indexEntries []string
	// subject is the manifest to which this one is attached as a referrer. It is empty if there is none.
	subject string
	// aliases are other digests by which referrers may refer to this manifest. Only collector.readReferences sets them.
	aliases []string
}

// parseReferences returns the digests to which a manifest of any kind refers. It skips fields of a wrong type,
// since the distribution registry may ignore them.
func parseReferences(content []byte) (refs references, err error) {
	type target struct {
		Digest string   `json:"digest"`
		URLs   []string `json:"urls"`
	}
	var manifest struct {
		Config    target   `json:"config"`
		Subject   target   `json:"subject"`
		Layers    []target `json:"layers"`
		Blobs     []target `json:"blobs"`
		Manifests []target `json:"manifests"`
	}
	if err := json.Unmarshal(content, &manifest); err != nil && !errors.As(err, new(*json.UnmarshalTypeError)) {
		return refs, err
	}

	for _, list := range [][]target{{manifest.Config}, manifest.Layers, manifest.Blobs, manifest.Manifests} {
		for _, t := range list {
			if anyDigest.MatchString(t.Digest) {
				refs.all = append(refs.all, t.Digest)
			}
		}
	}
	for _, t := range manifest.Manifests {
		if anyDigest.MatchString(t.Digest) && len(t.URLs) == 0 {
			refs.indexEntries = append(refs.indexEntries, t.Digest)
		}
	}
	refs.subject = manifest.Subject.Digest
	return refs, nil
}
