// Package seed writes and reads seed disks, which a person carries to a site in place of using its link. An
// export writes the content that a group lacks to a disk, and an import sends the content of a disk to an
// agent.
//
// A disk is an OCI layout. A file in the directory blobs gets its final name only after it was verified and
// synced, and a later export verifies it again before relying on it. index.json lists the images that are
// complete on this disk, for other programs. An import does not read index.json. It opens only the files that
// the agent requests, and ignores all others.
//
// Disks are often exFAT or NTFS, so nothing here needs links, owners or permissions.
package seed

import (
	"context"
	"encoding/json"
	"errors"
	"fmt"
	"io"
	"io/fs"
	"maps"
	"os"
	"path"
	"slices"
	"strings"

	"github.com/opencontainers/go-digest"
	"github.com/opencontainers/image-spec/specs-go"
	v1 "github.com/opencontainers/image-spec/specs-go/v1"

	"github.com/fanout-io/fanout/internal/files/textfile"
	"github.com/fanout-io/fanout/internal/names/digests"
	"github.com/fanout-io/fanout/internal/registry"
	catalogv1 "github.com/fanout-io/fanout/proto/fanout/catalog/v1"
	seedv1 "github.com/fanout-io/fanout/proto/fanout/seed/v1"
)

const (
	// InventoryFile lists the digests that were written to a disk, one on each line.
	InventoryFile = "fanout-blobs.txt"
	// groupsFile lists the groups that a disk was written for, one on each line. Older disks have none.
	groupsFile = "fanout-groups.txt"
	// tempDir contains the files that are not complete yet.
	tempDir = ".fanout-partial"

	// maxGroupsBytes is the maximum size of groupsFile.
	maxGroupsBytes = 64 << 10
	// maxInventoryBytes is the maximum size of an inventory. It is enough for three million blobs.
	maxInventoryBytes = 256 << 20
)

// layout is the directory of an OCI layout. Symbolic links can't lead out of it.
type layout struct {
	*os.Root
	// verified records, by digest, whether a file has the right content. It has no entry for unchecked files.
	verified map[string]bool
}

// blobPath returns the path of a blob in a layout.
func blobPath(digest string) string {
	return path.Join(v1.ImageBlobsDir, strings.Replace(digest, ":", "/", 1))
}

// hasFile reports whether a blob has a file of the right size.
func (l layout) hasFile(b *catalogv1.Descriptor) bool {
	fi, err := l.Stat(blobPath(b.GetDigest()))
	return err == nil && fi.Mode().IsRegular() && fi.Size() == b.GetSize()
}

// isIntact reports whether a blob has a file with the right content. It records the answer in l.verified, and so
// reads each file only once. It calls progress with the size of each part that it reads. After ctx has ended, it
// returns false for files that were not verified before.
func (l layout) isIntact(ctx context.Context, b *catalogv1.Descriptor, progress func(int64)) bool {
	if ok, known := l.verified[b.GetDigest()]; known {
		return ok
	}
	if !l.hasFile(b) {
		return false
	}

	f, err := l.Open(blobPath(b.GetDigest()))
	if err != nil {
		return false
	}
	defer f.Close()

	ok := matchesDigest(ctx, f, b.GetDigest(), progress)
	l.verified[b.GetDigest()] = ok
	return ok
}

// matchesDigest reports whether r can be read to its end, and its content has the digest want. It reads in
// parts, so that it can report progress and stop when ctx ends.
func matchesDigest(ctx context.Context, r io.Reader, want string, progress func(int64)) bool {
	hash := digests.New(want)
	for ctx.Err() == nil {
		n, err := io.CopyN(hash, r, maxReadBytes)
		progress(n)
		if err != nil {
			return errors.Is(err, io.EOF) && digests.Sum(hash) == want
		}
	}
	return false
}

// groups returns the groups for which the disk was written. It returns no groups if the disk has no valid list
// of them.
func (l layout) groups() []string {
	if fi, err := l.Stat(groupsFile); err != nil || !fi.Mode().IsRegular() || fi.Size() > maxGroupsBytes {
		return nil
	}
	data, _ := l.ReadFile(groupsFile)
	return strings.Fields(textfile.Value(data))
}

// isMeantFor reports whether a disk that was written for diskGroups is meant for group. That is the case if
// group is one of diskGroups, or is below one of them. Any group may be given by only the last parts of its
// path. For example, a disk for hq/gd is meant for hq/gd, hq/gd/sz and gd. A disk that names no groups is
// meant for every group.
func isMeantFor(diskGroups []string, group string) bool {
	if len(diskGroups) == 0 {
		return true
	}
	return slices.ContainsFunc(diskGroups, func(diskGroup string) bool {
		// The added slashes make only whole parts of a path match.
		isSameOrBelow := strings.Contains("/"+group+"/", "/"+diskGroup+"/")
		isShortName := strings.HasSuffix(diskGroup, "/"+group)
		return isSameOrBelow || isShortName
	})
}

// digests returns the digests of all blobs that have a file, without verifying the files.
func (l layout) digests() (map[string]bool, error) {
	found := map[string]bool{}
	for _, algorithm := range []string{"sha256", "sha512"} {
		files, err := fs.ReadDir(l.FS(), path.Join(v1.ImageBlobsDir, algorithm))
		if err != nil && !errors.Is(err, fs.ErrNotExist) {
			return nil, err
		}
		for _, f := range files {
			if digest := algorithm + ":" + f.Name(); digests.Valid(digest) {
				found[digest] = true
			}
		}
	}
	return found, nil
}

// openLayout opens a layout that exists.
func openLayout(dir string) (layout, error) {
	root, err := os.OpenRoot(dir)
	if err != nil {
		return layout{}, err
	}
	if fi, err := root.Stat(v1.ImageBlobsDir); err != nil || !fi.IsDir() {
		root.Close()
		return layout{}, fmt.Errorf("%s is not an OCI layout: it has no directory %s; name the directory that 'fanoutctl seed export' "+
			"wrote, and check that its disk is mounted", dir, v1.ImageBlobsDir)
	}
	return layout{root, map[string]bool{}}, nil
}

// readInventory reads an inventory file, and returns the set of its digests.
func readInventory(name string) (map[string]bool, error) {
	errInvalid := fmt.Errorf("%s is not a list of blobs; name the directory of an earlier disk, or its file %s", name, InventoryFile)
	if info, err := os.Stat(name); err == nil {
		if !info.Mode().IsRegular() || info.Size() > maxInventoryBytes {
			return nil, errInvalid
		}
	}

	data, err := os.ReadFile(name)
	if err != nil {
		return nil, err
	}

	found := map[string]bool{}
	for word := range strings.FieldsSeq(textfile.Value(data)) {
		if !digests.Valid(word) {
			return nil, errInvalid
		}
		found[word] = true
	}
	return found, nil
}

// writeMetadata writes the files that describe the blobs: the inventory, oci-layout and index.json.
func (l layout) writeMetadata(ctx context.Context, images []*seedv1.ListSeedResponse) error {
	found, err := l.digests()
	if err != nil {
		return err
	}

	var inventory []byte
	for _, digest := range slices.Sorted(maps.Keys(found)) {
		inventory = append(inventory, digest...)
		inventory = append(inventory, '\n')
	}

	index, err := json.Marshal(l.index(ctx, images))
	if err != nil {
		return err
	}
	version, err := json.Marshal(v1.ImageLayout{Version: v1.ImageLayoutVersion})
	if err != nil {
		return err
	}

	return errors.Join(
		l.replaceFile(InventoryFile, inventory),
		l.replaceFile(v1.ImageLayoutFile, version),
		l.replaceFile(v1.ImageIndexFile, index),
	)
}

// index returns the content of index.json, which lists the images that are complete on this disk.
func (l layout) index(ctx context.Context, images []*seedv1.ListSeedResponse) v1.Index {
	index := v1.Index{
		Versioned: specs.Versioned{SchemaVersion: 2},
		MediaType: v1.MediaTypeImageIndex,
		Manifests: []v1.Descriptor{},
	}
	for _, image := range images {
		index.Manifests = append(index.Manifests, l.indexEntries(ctx, image)...)
	}
	return index
}

// indexEntries returns the entries of index.json for one image. A complete image is listed by its top
// manifest. Of an incomplete multi-platform image, the complete platforms are listed, without a tag.
func (l layout) indexEntries(ctx context.Context, image *seedv1.ListSeedResponse) (entries []v1.Descriptor) {
	manifests := image.GetManifests()
	if len(manifests) == 0 {
		return nil
	}
	mediaTypes := map[string]string{}
	for _, manifest := range manifests {
		mediaTypes[manifest.GetDigest()] = manifest.GetMediaType()
	}

	top := manifests[len(manifests)-1] // children are listed before their parents
	if l.isComplete(ctx, top, mediaTypes) {
		if image.GetTagged() {
			return l.taggedEntries(top, image.GetRef())
		}
		return []v1.Descriptor{ociDescriptor(top)}
	}

	for _, manifest := range manifests {
		if l.isComplete(ctx, manifest, mediaTypes) {
			entries = append(entries, ociDescriptor(manifest))
		}
	}
	return entries
}

// taggedEntries returns the entries of index.json that carry the name ref: one for the top manifest, and one
// for its wrapper if the disk has that.
func (l layout) taggedEntries(top *catalogv1.Descriptor, ref string) []v1.Descriptor {
	entries := []v1.Descriptor{ociDescriptor(top)}
	if wrapper, _ := l.wrapper(top); wrapper != nil && l.verified[wrapper.GetDigest()] {
		entries = append(entries, ociDescriptor(wrapper))
	}
	for i := range entries {
		entries[i].Annotations = map[string]string{v1.AnnotationRefName: ref}
	}
	return entries
}

func ociDescriptor(d *catalogv1.Descriptor) v1.Descriptor {
	return v1.Descriptor{MediaType: d.GetMediaType(), Digest: digest.Digest(d.GetDigest()), Size: d.GetSize()}
}

// wrapper returns the descriptor and the content of an OCI index that lists the images of a manifest in
// Docker's format. It returns nil for other manifests.
//
// skopeo ignores entries of index.json that are in Docker's format. But it reads such images from an OCI
// index, and they keep their own digests there.
func (l layout) wrapper(m *catalogv1.Descriptor) (*catalogv1.Descriptor, []byte) {
	var index v1.Index
	switch m.GetMediaType() {
	case registry.MediaTypeDockerManifest:
		index.Manifests = []v1.Descriptor{ociDescriptor(m)}
	case registry.MediaTypeDockerList:
		// Docker's list has the same fields as an OCI index, so only its media type must change.
		content, err := l.ReadFile(blobPath(m.GetDigest()))
		if err != nil || json.Unmarshal(content, &index) != nil {
			return nil, nil
		}
	default:
		return nil, nil
	}

	index.SchemaVersion = 2
	index.MediaType = v1.MediaTypeImageIndex
	content, _ := json.Marshal(index) // it can't fail, because the index has only strings and numbers
	return &catalogv1.Descriptor{
		MediaType: index.MediaType,
		Digest:    registry.DigestOf(content),
		Size:      int64(len(content)),
	}, content
}

// isComplete reports whether a manifest and everything that it refers to are intact. mediaTypes contains the
// media types of manifests by digest, because a manifest need not state its own type.
func (l layout) isComplete(ctx context.Context, manifest *catalogv1.Descriptor, mediaTypes map[string]string) bool {
	get := func(_ context.Context, digest string) (registry.Manifest, error) {
		// The export has verified the manifests that it wrote or found, so an unverified manifest counts as
		// missing.
		if !l.verified[digest] {
			return registry.Manifest{}, fs.ErrNotExist
		}
		content, err := l.ReadFile(blobPath(digest))
		return registry.Manifest{MediaType: mediaTypes[digest], Digest: digest, Content: content}, err
	}
	// The zero selector selects all platforms.
	content, err := registry.PlatformSelector{}.Survey(context.Background(), get, manifest)
	if err != nil {
		return false
	}

	for _, b := range content.Blobs {
		if !l.isIntact(ctx, b, ignoreProgress) {
			return false
		}
	}
	return true
}

// replaceFile writes a file atomically, through a temporary file.
func (l layout) replaceFile(name string, data []byte) error {
	temp := path.Join(tempDir, path.Base(name))
	f, err := l.Create(temp)
	if err != nil {
		return err
	}

	_, err = f.Write(data)
	if err := errors.Join(err, f.Sync(), f.Close()); err != nil {
		return err
	}
	return l.Rename(temp, name)
}
