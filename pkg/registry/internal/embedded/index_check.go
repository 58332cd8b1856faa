package embedded

import (
	"encoding/json"
	"fmt"
	"net/http"
	"os"
	"path/filepath"
)

// The distribution registry accepts an index only if all its entries are manifests. But the entries of a build
// cache are layers. So the embedded registry disables that check, and uses the check in this file.

// missingEntriesError lists the entries of a pushed index that the repository does not have.
type missingEntriesError []string

func (e missingEntriesError) Error() string {
	return fmt.Sprintf("the repository lacks %q", []string(e))
}

// checkIndex checks that the repository has each entry of an index, either as a manifest or as a blob. It
// returns the other entries as a missingEntriesError.
func (u *usage) checkIndex(repo string, entries []string) error {
	var missing missingEntriesError
	for _, d := range entries {
		// A repository's links to manifests are called "revisions", and its links to blobs "layers".
		if !u.hasLinkedContent(u.revisionPath(repo, d)) && !u.hasLinkedContent(u.layerPath(repo, d)) {
			missing = append(missing, d)
		}
	}
	if len(missing) > 0 {
		return missing
	}
	return nil
}

// hasManifest reports whether a repository has a manifest.
func (u *usage) hasManifest(repo, digest string) bool {
	return u.hasLinkedContent(u.revisionPath(repo, digest))
}

// hasLinkedContent reports whether dir contains a link file, and the blob to which it links exists.
func (u *usage) hasLinkedContent(dir string) bool {
	target, err := readLink(filepath.Join(dir, linkFile))
	if err != nil {
		return false
	}
	_, err = os.Stat(filepath.Join(u.blobPath(target), dataFile))
	return err == nil
}

// writeResponse refuses the index with the same response as the distribution registry.
func (e missingEntriesError) writeResponse(w http.ResponseWriter) {
	type refusal struct {
		Code    string `json:"code"`
		Message string `json:"message"`
		Detail  string `json:"detail"`
	}
	var all []refusal
	for _, d := range e {
		all = append(all, refusal{"MANIFEST_BLOB_UNKNOWN", "blob unknown to registry", d})
	}

	w.Header().Set("Content-Type", "application/json")
	w.WriteHeader(http.StatusBadRequest)
	_ = json.NewEncoder(w).Encode(map[string]any{"errors": all})
}
