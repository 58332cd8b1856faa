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

// setIndexes sets the list of indexes in rec after the publish p. The list has an entry for each image of rec
// whose children are known, either from p or from stored, the record that rec replaces. If there is no such
// image, rec stays as it is.
func setIndexes(rec, stored *catalogv1.Record, p *catalogv1.Publish) {
	known := slices.Clone(stored.GetLifecycle().GetIndexes())
	isInvalid := func(d string) bool { return !ValidDigest(d) }
	canList := len(p.Children) > 0 && len(p.Children) <= maxChildren && !slices.ContainsFunc(p.Children, isInvalid)
	if canList {
		index := &catalogv1.Index{Digest: shortDigest(p.Target.Digest)}
		for _, d := range p.Children {
			index.Children = append(index.Children, shortDigest(d))
		}
		known = append(known, index)
	}

	var indexes []*catalogv1.Index
	for _, c := range Content(rec) {
		digest := shortDigest(c.Descriptor.GetDigest())
		if i := slices.IndexFunc(known, func(x *catalogv1.Index) bool { return x.Digest == digest }); i >= 0 {
			indexes = append(indexes, known[i])
		}
	}
	if indexes != nil {
		rec.Lifecycle = cmp.Or(proto.CloneOf(rec.Lifecycle), &catalogv1.Lifecycle{})
		rec.Lifecycle.Indexes = indexes
	}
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
