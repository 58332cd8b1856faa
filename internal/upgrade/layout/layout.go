// Package layout keeps one build for upgrades in a directory, as an OCI image layout. "make package" writes such a
// directory, "fanoutctl upgrade sign" changes it, and tools such as skopeo push it to a registry.
package layout

import (
	"encoding/json"
	"errors"
	"fmt"
	"io/fs"
	"maps"
	"os"
	"path/filepath"
	"slices"

	"github.com/opencontainers/go-digest"
	v1 "github.com/opencontainers/image-spec/specs-go/v1"

	"github.com/fanout-io/fanout/internal/files"
	"github.com/fanout-io/fanout/internal/files/atomicfile"
	"github.com/fanout-io/fanout/internal/names/digests"
	"github.com/fanout-io/fanout/internal/upgrade"
)

// marker is the content of the file that identifies a directory as a layout.
const marker = `{"imageLayoutVersion":"` + v1.ImageLayoutVersion + `"}`

// Write creates a layout with the unsigned build of a version. programs has the path of fanoutd for each platform,
// such as "linux/amd64". The same arguments give the same bytes.
func Write(dir, version string, programs map[string]string) error {
	if err := upgrade.CheckVersion(version); err != nil {
		return err
	}
	if len(programs) == 0 {
		return errors.New("a build needs the program of at least one platform")
	}

	statement := upgrade.Statement{Version: version, Programs: map[string]upgrade.Program{}}
	for platform, path := range programs {
		content, err := os.ReadFile(path)
		if err != nil {
			return err
		}
		statement.Programs[platform], err = writeBlob(dir, content)
		if err != nil {
			return err
		}
	}
	build, err := upgrade.NewBuild(statement)
	if err != nil {
		return fmt.Errorf("the build in %s: %w", dir, err)
	}

	if err := atomicfile.Replace(filepath.Join(dir, v1.ImageLayoutFile), []byte(marker), 0o644); err != nil {
		return err
	}
	return Save(dir, build)
}

// Read returns the build in a layout, after it has checked that the blobs are the programs of the statement. It
// verifies no signature.
func Read(dir string) (*upgrade.Build, error) {
	entry, err := readIndex(dir)
	if err != nil {
		return nil, err
	}
	if entry.MediaType != v1.MediaTypeImageManifest {
		return nil, upgrade.ErrNoBuild
	}

	path := BlobPath(dir, entry.Digest.String())
	content, err := files.ReadFile(path)
	if err != nil {
		return nil, fmt.Errorf("its manifest can't be read: %w", err)
	}
	if digests.Of(content, entry.Digest.String()) != entry.Digest.String() {
		return nil, fmt.Errorf("its manifest %s was changed", path)
	}
	build, err := upgrade.ParseBuild(content)
	if err != nil {
		return nil, err
	}

	for _, platform := range slices.Sorted(maps.Keys(build.Programs)) {
		if err := checkBlob(dir, build.Programs[platform]); err != nil {
			return nil, fmt.Errorf("its program for %.40q is not intact: %w", platform, err)
		}
	}
	return build, nil
}

// Save makes a build the only one of a layout that has its programs. After a crash, the layout has either the
// previous build or this one.
func Save(dir string, build *upgrade.Build) error {
	content, config, err := build.Manifest()
	if err != nil {
		return err
	}
	if _, err := writeBlob(dir, config); err != nil {
		return err
	}
	manifest, err := writeBlob(dir, content)
	if err != nil {
		return err
	}

	previous, _ := readIndex(dir) // A new layout has no index yet.
	if previous.Digest.String() == manifest.Digest {
		return nil
	}
	entry := v1.Descriptor{
		MediaType:   v1.MediaTypeImageManifest,
		Digest:      digest.Digest(manifest.Digest),
		Size:        manifest.Size,
		Annotations: map[string]string{v1.AnnotationRefName: build.Version},
	}
	data, err := json.Marshal(v1.Index{SchemaVersion: 2, MediaType: v1.MediaTypeImageIndex, Manifests: []v1.Descriptor{entry}})
	if err != nil {
		return err
	}
	if err := atomicfile.Replace(filepath.Join(dir, v1.ImageIndexFile), data, 0o644); err != nil {
		return err
	}

	if previous.Digest != "" {
		_ = os.Remove(BlobPath(dir, previous.Digest.String())) // A blob that nothing refers to does no harm.
	}
	return nil
}

// BlobPath returns the file of the blob with a valid SHA-256 digest.
func BlobPath(dir, digest string) string {
	return filepath.Join(dir, "blobs", "sha256", digests.Hex(digest))
}

// readIndex returns the only entry in the index of a layout.
func readIndex(dir string) (v1.Descriptor, error) {
	path := filepath.Join(dir, v1.ImageIndexFile)
	data, err := files.ReadFile(path)
	if errors.Is(err, fs.ErrNotExist) {
		return v1.Descriptor{}, fmt.Errorf("it has no %s, so %w", v1.ImageIndexFile, upgrade.ErrNoBuild)
	}
	if err != nil {
		return v1.Descriptor{}, err
	}

	var parsed v1.Index
	if err := json.Unmarshal(data, &parsed); err != nil {
		return v1.Descriptor{}, fmt.Errorf("%s is damaged: %w", path, err)
	}
	if len(parsed.Manifests) != 1 {
		return v1.Descriptor{}, fmt.Errorf("%s lists %d manifests instead of one", path, len(parsed.Manifests))
	}

	// The digest becomes a path, and must not lead out of the directory.
	entry := parsed.Manifests[0]
	if !digests.Valid(entry.Digest.String()) || digests.IsSHA512(entry.Digest.String()) {
		return v1.Descriptor{}, fmt.Errorf("%s has no valid SHA-256 digest", path)
	}
	return entry, nil
}

// writeBlob stores content in a layout, unless the layout has it already. It returns its digest and its size.
func writeBlob(dir string, content []byte) (upgrade.Program, error) {
	blob := upgrade.ProgramOf(content)
	if checkBlob(dir, blob) == nil {
		return blob, nil
	}

	path := BlobPath(dir, blob.Digest)
	if err := os.MkdirAll(filepath.Dir(path), 0o755); err != nil {
		return blob, err
	}
	return blob, atomicfile.Replace(path, content, 0o644)
}

// checkBlob returns an error unless a layout has a blob with the given digest and size.
func checkBlob(dir string, blob upgrade.Program) error {
	file, err := os.Open(BlobPath(dir, blob.Digest))
	if err != nil {
		return err
	}
	defer file.Close()

	err = blob.Verify(file)
	if errors.Is(err, upgrade.ErrChangedFile) {
		return fmt.Errorf("%s was changed", file.Name())
	}
	return err
}
