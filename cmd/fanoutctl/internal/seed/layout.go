// Package seed writes the content that a group lacks to a disk, and gives the content of a disk to an agent.
//
// A disk is an OCI layout. A file in blobs gets its name only after it was verified and synced, so an export continues
// with the names that are missing. index.json lists the images that are complete on this disk, for other programs. An
// import does not read it: it opens the files that the agent asks for, and so it ignores all others.
//
// Disks are often exFAT or NTFS, so nothing here needs links, owners or permissions.
package seed

import (
	"context"
	"encoding/json"
	"errors"
	"fmt"
	"io/fs"
	"maps"
	"os"
	"path"
	"slices"
	"strings"

	"github.com/opencontainers/go-digest"
	"github.com/opencontainers/image-spec/specs-go"
	v1 "github.com/opencontainers/image-spec/specs-go/v1"

	"github.com/fanout-io/fanout/internal/digests"
	"github.com/fanout-io/fanout/internal/textfile"
	"github.com/fanout-io/fanout/pkg/registry"
	catalogv1 "github.com/fanout-io/fanout/proto/fanout/catalog/v1"
	seedv1 "github.com/fanout-io/fanout/proto/fanout/seed/v1"
)

const (
	// InventoryFile lists the digests that were written to a disk, one on each line.
	InventoryFile = "fanout-blobs.txt"
	// tempDir has the files that are not complete.
	tempDir = ".fanout-partial"
	// maxInventory bounds the size of an inventory. It is enough for three million blobs.
	maxInventory = 256 << 20
)

// layout is the directory of an OCI layout. Symbolic links can't lead out of it.
type layout struct{ *os.Root }

// fileOf returns the path of a blob in a layout.
func fileOf(digest string) string {
	return path.Join(v1.ImageBlobsDir, strings.Replace(digest, ":", "/", 1))
}

// has reports whether a blob has a file of the right size.
func (l layout) has(b *catalogv1.Descriptor) bool {
	fi, err := l.Stat(fileOf(b.GetDigest()))
	return err == nil && fi.Mode().IsRegular() && fi.Size() == b.GetSize()
}

// digests returns the digests that have a file.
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
	return layout{root}, nil
}

// inventoryOf returns the digests on a disk, given its directory or its inventory.
func inventoryOf(name string) (map[string]bool, error) {
	fi, err := os.Stat(name)
	if err != nil {
		return nil, err
	}
	if !fi.IsDir() {
		return readInventory(name)
	}
	l, err := openLayout(name)
	if err != nil {
		return nil, err
	}
	defer l.Close()
	return l.digests()
}

func readInventory(name string) (map[string]bool, error) {
	wrong := fmt.Errorf("%s is not a list of blobs; name the directory of an earlier disk, or its file %s", name, InventoryFile)
	if fi, err := os.Stat(name); err == nil && (!fi.Mode().IsRegular() || fi.Size() > maxInventory) {
		return nil, wrong
	}
	data, err := os.ReadFile(name)
	if err != nil {
		return nil, err
	}
	found := map[string]bool{}
	for word := range strings.FieldsSeq(textfile.Value(data)) {
		if !digests.Valid(word) {
			return nil, wrong
		}
		found[word] = true
	}
	return found, nil
}

// describe writes the files that describe the blobs.
func (l layout) describe(images []*seedv1.ListSeedResponse) error {
	found, err := l.digests()
	if err != nil {
		return err
	}
	var inventory []byte
	for _, digest := range slices.Sorted(maps.Keys(found)) {
		inventory = append(append(inventory, digest...), '\n')
	}
	index, err := json.Marshal(l.index(images))
	if err != nil {
		return err
	}
	version, err := json.Marshal(v1.ImageLayout{Version: v1.ImageLayoutVersion})
	if err != nil {
		return err
	}
	return errors.Join(l.replace(InventoryFile, inventory), l.replace(v1.ImageLayoutFile, version), l.replace(v1.ImageIndexFile, index))
}

// index lists the images that are complete here. Of an index that is not, it lists the complete platforms.
func (l layout) index(images []*seedv1.ListSeedResponse) v1.Index {
	index := v1.Index{Versioned: specs.Versioned{SchemaVersion: 2}, MediaType: v1.MediaTypeImageIndex, Manifests: []v1.Descriptor{}}
	for _, image := range images {
		list, types := image.GetManifests(), map[string]string{}
		for _, m := range list {
			types[m.GetDigest()] = m.GetMediaType()
		}
		whole := len(list) > 0 && l.isComplete(list[len(list)-1], types) // the root is the last one
		if whole {
			list = list[len(list)-1:]
		}
		for _, m := range list {
			if !whole && !l.isComplete(m, types) {
				continue
			}
			entry := v1.Descriptor{MediaType: m.GetMediaType(), Digest: digest.Digest(m.GetDigest()), Size: m.GetSize()}
			if whole && image.GetTagged() {
				entry.Annotations = map[string]string{v1.AnnotationRefName: image.GetRef()}
			}
			index.Manifests = append(index.Manifests, entry)
		}
	}
	return index
}

// isComplete reports whether everything under a manifest has a file. types has the media types of manifests by
// their digests, since a manifest need not state its own.
func (l layout) isComplete(root *catalogv1.Descriptor, types map[string]string) bool {
	get := func(_ context.Context, digest string) (registry.Manifest, error) {
		content, err := l.ReadFile(fileOf(digest))
		return registry.Manifest{MediaType: types[digest], Digest: digest, Content: content}, err
	}
	c, err := registry.PlatformSelector{}.Survey(context.Background(), get, root)
	return err == nil && !slices.ContainsFunc(c.Blobs, func(b *catalogv1.Descriptor) bool { return !l.has(b) })
}

// replace writes a file of which a reader sees everything or nothing.
func (l layout) replace(name string, data []byte) error {
	temp := path.Join(tempDir, name)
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
