package manifests

import (
	"bufio"
	"cmp"
	"errors"
	"io"
	"path"
	"slices"
	"strings"
)

// These are the extensions of file names, in lower case.
var (
	manifestExtensions     = []string{"yaml", "yml", "json"}
	archiveExtensions      = []string{"tar", "tgz", "tzst"}
	compressionExtensions  = []string{"gz", "zst", "zstd"}
	otherArchiveExtensions = []string{"zip", "bz2", "xz", "7z", "rar", "lz4", "tbz2", "txz"}
)

// file is a layer, or a file in an archive.
type file struct {
	name string
	// isExpected means that the file may well have manifests, judging by its name or its media type. It is then
	// an error if its content is not understood. Any other file is judged by its content alone.
	isExpected bool
	// isMember means that the file is in an archive.
	isMember bool
	// depth is the number of archives and compressions around the file.
	depth int
}

// file returns the layer as a file. The media type of an archive says nothing about a layer with a name, because the
// tool oras gives that type to every file.
func (l Layer) file() file {
	title := l.Annotations[titleKey]
	isDirectory := l.Annotations[unpackKey] == "true"
	return file{
		name:       cmp.Or(title, l.Digest),
		isExpected: title == "" || isDirectory || l.hasManifestType() || suggestsManifests(title),
	}
}

// hasManifestType reports whether the media type of a layer is that of manifests.
func (l Layer) hasManifestType() bool {
	return strings.Contains(l.MediaType, "yaml") || strings.Contains(l.MediaType, "flux.content")
}

// member returns the file with the given name in the archive f.
func (f file) member(name string) file {
	// The tar of macOS stores the attributes of a file NAME in a binary file ._NAME.
	hasAttributes := strings.HasPrefix(path.Base(name), "._")
	return file{
		name:       name,
		isExpected: suggestsManifests(name) && !hasAttributes,
		isMember:   true,
		depth:      f.depth + 1,
	}
}

// decompressed returns the file that the compressed file f contains.
func (f file) decompressed() file {
	if hasExtension(f.name, compressionExtensions) {
		f.name = strings.TrimSuffix(f.name, path.Ext(f.name))
	}
	f.depth++
	return f
}

// isWorthReading reports whether the file can contain manifests. It looks at the first bytes of content, and does
// not consume them.
func (f file) isWorthReading(content *bufio.Reader) (bool, error) {
	head, err := content.Peek(headBytes)
	if err != nil && !errors.Is(err, io.EOF) {
		return false, err
	}

	switch formatOf(head) {
	case formatText:
		isEncrypted := f.isExpected && encryptedPattern.Match(head)
		return f.mayBeManifest() || isEncrypted, nil
	case formatBinary:
		return f.isExpected, nil
	case formatOtherArchive:
		// Many other files are such archives inside, such as a jar or a model.
		return f.isExpected || hasExtension(f.name, otherArchiveExtensions), nil
	}
	return true, nil
}

// mayBeManifest reports whether a file that is not packed could be deployed. Of a directory, the tools deploy only
// the files with certain names, so that a copy such as web.yaml.orig has no effect.
func (f file) mayBeManifest() bool {
	return !f.isMember || hasExtension(f.name, manifestExtensions) || f.isKustomization()
}

// suggestsManifests reports whether any extension of a name is that of manifests or of an archive, as in
// all.tar.gz or web.yaml.gpg.
func suggestsManifests(name string) bool {
	extensions := strings.Split(strings.ToLower(path.Base(name)), ".")[1:]
	return slices.ContainsFunc(extensions, func(extension string) bool {
		return slices.Contains(manifestExtensions, extension) || slices.Contains(archiveExtensions, extension)
	})
}

// hasExtension reports whether the last extension of a name is in the list.
func hasExtension(name string, extensions []string) bool {
	extension := strings.TrimPrefix(path.Ext(name), ".")
	return slices.Contains(extensions, strings.ToLower(extension))
}

// isKustomization reports whether kustomize takes the file for its configuration.
func (f file) isKustomization() bool {
	return slices.Contains([]string{"kustomization.yaml", "kustomization.yml", "Kustomization"}, path.Base(f.name))
}
