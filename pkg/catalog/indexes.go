package catalog

import (
	"cmp"
	"slices"
	"strings"

	"google.golang.org/protobuf/proto"

	catalogv1 "github.com/fanout-io/fanout/proto/fanout/catalog/v1"
)

// An index is a manifest that lists other manifests, its children: usually one for each platform. A child can
// have signatures of its own. So a record lists the children of its indexes. A group that keeps only some tags
// can then determine from the catalog alone which signatures these tags need.

func isIndex(d *catalogv1.Descriptor) bool {
	return d.GetMediaType() == "application/vnd.oci.image.index.v1+json" ||
		d.GetMediaType() == "application/vnd.docker.distribution.manifest.list.v2+json"
}

const (
	// shortDigestLength is the number of hexadecimal digits in a short digest. A collision is harmless: a site
	// only keeps a signature that it does not need.
	shortDigestLength = 16
	// maxChildren is the maximum number of children that a record lists for an index. The children of a larger
	// index count as unknown.
	maxChildren = 128
)

// shortDigest returns the first hexadecimal digits of a digest, without the name of the algorithm.
func shortDigest(digest string) string {
	hex := strings.TrimPrefix(digest, digestAlgo)
	return hex[:min(len(hex), shortDigestLength)]
}

// setIndexes lists in rec the children of those of its images that are indexes, as far as they are known. They
// can be known from the publish p, or from stored, the record that rec replaces. If none are, rec stays as it is.
func setIndexes(rec, stored *catalogv1.Record, p *catalogv1.Publish) {
	known := slices.Clone(stored.GetLifecycle().GetIndexes())
	if index := publishedIndex(p); index != nil {
		known = append(known, index)
	}

	var indexes []*catalogv1.Index
	for _, image := range Content(rec) {
		digest := shortDigest(image.Descriptor.GetDigest())
		if i := slices.IndexFunc(known, func(x *catalogv1.Index) bool { return x.Digest == digest }); i >= 0 {
			indexes = append(indexes, known[i])
		}
	}
	if len(indexes) == 0 {
		return
	}

	// Change a copy, since the stored record may share the lifecycle.
	rec.Lifecycle = cmp.Or(proto.CloneOf(rec.Lifecycle), &catalogv1.Lifecycle{})
	rec.Lifecycle.Indexes = indexes
}

// publishedIndex returns the image of a publish together with its children. It returns nil if the publish lists no
// children, too many, or an invalid one.
func publishedIndex(p *catalogv1.Publish) *catalogv1.Index {
	if len(p.Children) == 0 || len(p.Children) > maxChildren {
		return nil
	}

	var children []string
	for _, child := range p.Children {
		if !ValidDigest(child) {
			return nil
		}
		children = append(children, shortDigest(child))
	}
	return &catalogv1.Index{Digest: shortDigest(p.Target.Digest), Children: children}
}

func validateIndexes(where string, indexes []*catalogv1.Index) *Refusal {
	isInvalid := func(d string) bool { return !isHex(d, shortDigestLength) }
	isMalformed := func(x *catalogv1.Index) bool {
		return isInvalid(x.GetDigest()) || len(x.Children) > maxChildren || slices.ContainsFunc(x.Children, isInvalid)
	}

	// A record has one image of its own and up to maxReleases for particular groups, and each can be an index.
	if len(indexes) > 1+maxReleases || slices.ContainsFunc(indexes, isMalformed) {
		return refuse(ErrInvalid, "%s: the list of indexes is malformed or too long", where)
	}
	return nil
}
