package embedded

import (
	"encoding/json"
	"errors"
	"slices"
)

// references contains the digests to which a manifest refers.
type references struct {
	// all contains the blobs and the manifests below the manifest. It does not include the subject.
	all []string
	// indexEntries contains the entries of an index that the repository must have. An entry with URLs of its own
	// is stored elsewhere, and is left out.
	indexEntries []string
	// subject is the manifest to which this one is attached as a referrer. It is empty if there is none.
	subject string
	// aliases are the forms of the manifest's own SHA-512 digest, by which referrers may name it. parseReferences
	// leaves them empty, and collector.readReferences adds them.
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
	// After a field of a wrong type, Unmarshal still fills all other fields.
	err = json.Unmarshal(content, &manifest)
	var wrongType *json.UnmarshalTypeError
	if err != nil && !errors.As(err, &wrongType) {
		return refs, err
	}

	below := slices.Concat([]target{manifest.Config}, manifest.Layers, manifest.Blobs, manifest.Manifests)
	for _, t := range below {
		if anyDigest.MatchString(t.Digest) {
			refs.all = append(refs.all, t.Digest)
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
