package manifests

import (
	"bytes"
	"cmp"
	"errors"
	"fmt"
	"io"
	"maps"
	"regexp"
	"slices"

	"go.yaml.in/yaml/v3"
)

// Image is a reference to an image, as it is written in a Kubernetes manifest.
type Image struct {
	Name        string // with its host, if it has one
	Tag, Digest string // both may be empty
}

func (im Image) String() string {
	text := im.Name
	if im.Tag != "" {
		text += ":" + im.Tag
	}
	if im.Digest != "" {
		text += "@" + im.Digest
	}
	return text
}

// maxReferenceBytes is the length of the longest reference that parseImage accepts.
const maxReferenceBytes = 512

// referencePattern matches a reference, and captures its name, tag and digest. It does not match a name that
// contains a variable.
var referencePattern = regexp.MustCompile(
	`^((?:(?:[\w.-]+|\[[0-9a-fA-F:]+\])(?::\d+)?/)?[\w./-]+)(?::([\w.-]+))?(?:@(sha\d+:[0-9a-f]+))?$`)

func parseImage(text string) (Image, bool) {
	if len(text) > maxReferenceBytes {
		return Image{}, false
	}
	parts := referencePattern.FindStringSubmatch(text)
	if parts == nil {
		return Image{}, false
	}
	return Image{Name: parts[1], Tag: parts[2], Digest: parts[3]}, true
}

var errInvalidYAML = errors.New("is not valid YAML")

// readDocument collects the images in one YAML document. If the file is a kustomization.yaml, it collects the
// overrides instead, which replace images that other documents name.
func (r *reader) readDocument(f file, document []byte) error {
	contains := func(word string) bool { return bytes.Contains(document, []byte(word)) }

	// Do not parse documents that can't refer to an image.
	if !contains("image") {
		return nil
	}
	if !f.isKustomization() && !contains("apiVersion") {
		return nil
	}
	if len(document) > maxDocumentBytes {
		return fmt.Errorf("has a document of more than %d MiB", maxDocumentBytes>>20)
	}

	// The text can still have further documents, such as a second JSON object. Decoding only the first would hide them.
	decoder := yaml.NewDecoder(bytes.NewReader(document))
	for {
		var root yaml.Node // a Node does not expand aliases
		err := decoder.Decode(&root)
		switch {
		case errors.Is(err, io.EOF):
			return nil
		case err != nil && contains("{{"): // a template need not be valid YAML
			return nil
		case err != nil:
			return errInvalidYAML
		}

		for _, object := range root.Content {
			if f.isKustomization() {
				r.addOverrides(field(object, "images"))
			} else if field(object, "kind").Value != "" { // each object of Kubernetes has a kind
				r.findImages(object)
			}
		}
	}
}

// findImages collects the images of containers and volumes below node. It looks for these lists at any depth,
// so it also finds the pods in custom resources.
func (r *reader) findImages(node *yaml.Node) {
	for i, child := range node.Content {
		r.findImages(child)

		// The content of a mapping alternates between keys and values.
		if node.Kind == yaml.MappingNode && i%2 == 1 {
			key := node.Content[i-1].Value
			r.addImagesOfList(key, child)
		}
	}
}

// addImagesOfList collects the images in list, if its key shows that it is a list of containers or volumes.
func (r *reader) addImagesOfList(key string, list *yaml.Node) {
	switch key {
	case "containers", "initContainers", "ephemeralContainers":
		for _, container := range list.Content {
			r.addImage(field(container, "image").Value)
		}
	case "volumes":
		for _, volume := range list.Content {
			r.addImage(field(field(volume, "image"), "reference").Value)
		}
	}
}

// field returns the value of a key in the mapping n, or an empty node if there is none. It follows an alias
// only to a scalar, which keeps the work linear in the size of the document.
func field(n *yaml.Node, key string) *yaml.Node {
	if n.Kind != yaml.MappingNode {
		return &yaml.Node{}
	}

	for pair := range slices.Chunk(n.Content, 2) {
		if pair[0].Value != key {
			continue
		}

		value := pair[1]
		if value.Alias != nil {
			// Take only the text of the alias's target, and none of its children.
			return &yaml.Node{Kind: yaml.ScalarNode, Value: value.Alias.Value}
		}
		return value
	}
	return &yaml.Node{}
}

// addImage collects the image that text refers to. It ignores invalid references and duplicates.
func (r *reader) addImage(text string) {
	im, ok := parseImage(text)
	if !ok || r.images[im] {
		return
	}
	if len(r.images) >= maxImages {
		r.recordError(errTooManyImages)
		return
	}
	r.images[im] = true
}

// override is an entry of the list "images" in a kustomization.yaml. It replaces all images with a certain
// name. Pipelines often set the digests there.
type override struct {
	name        string
	replacement Image
}

// applyTo returns the image that takes the place of im. An override that changes only the name keeps the tag
// and the digest of im.
func (o override) applyTo(im Image) Image {
	if o.replacement.Tag == "" && o.replacement.Digest == "" {
		im.Name = o.replacement.Name
		return im
	}
	return o.replacement
}

// addOverrides collects the entries of the list "images" of a kustomization.
func (r *reader) addOverrides(list *yaml.Node) {
	for _, entry := range list.Content {
		if len(r.overrides) >= maxImages {
			r.recordError(errTooManyImages)
			return
		}

		name := clippedField(entry, "name")
		replacement := Image{
			Name:   cmp.Or(clippedField(entry, "newName"), name),
			Tag:    clippedField(entry, "newTag"),
			Digest: clippedField(entry, "digest"),
		}
		r.overrides = append(r.overrides, override{name: name, replacement: replacement})
	}
}

// clippedField returns the text of a key in the mapping n, and cuts it if it is too long for a reference. The
// cut text is still one byte too long, so that parseImage rejects it.
func clippedField(n *yaml.Node, key string) string {
	text := field(n, key).Value
	return text[:min(len(text), maxReferenceBytes+1)]
}

// applyOverrides replaces r.images by the images that the pods really get, and returns them sorted.
// It is unknown which overlay of kustomize a cluster uses, so each matching override contributes an image.
func (r *reader) applyOverrides() []Image {
	original := r.sortedImages()
	clear(r.images)

	for _, image := range original {
		replaced := false
		for _, o := range r.overrides {
			if o.name == image.Name {
				// addImage parses the text, and so drops a replacement that is no valid reference.
				r.addImage(o.applyTo(image).String())
				replaced = true
			}
		}

		if !replaced {
			r.addImage(image.String())
		}
	}
	return r.sortedImages()
}

func (r *reader) sortedImages() []Image {
	return slices.SortedFunc(maps.Keys(r.images), func(a, b Image) int { return cmp.Compare(a.String(), b.String()) })
}
