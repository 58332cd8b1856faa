package catalog

import (
	"cmp"
	"slices"
	"strings"

	"google.golang.org/protobuf/proto"

	catalogv1 "github.com/fanout-io/fanout/proto/fanout/catalog/v1"
)

// A record lists the children of its indexes, so that every group can tell whose signatures a kept tag needs.

func isIndex(d *catalogv1.Descriptor) bool {
	return d.GetMediaType() == "application/vnd.oci.image.index.v1+json" ||
		d.GetMediaType() == "application/vnd.docker.distribution.manifest.list.v2+json"
}

const (
	// shortDigestLength is the length of a short digest. If two are equal, a site only keeps a signature more.
	shortDigestLength = 16
	// maxChildren bounds the children that a record lists for an index. Those of a larger one are not known.
	maxChildren = 128
)

func shortDigest(digest string) string {
	hex := strings.TrimPrefix(digest, digestAlgo)
	return hex[:min(len(hex), shortDigestLength)]
}

// setIndexes sets the indexes of a record after a push: the new one, and those that it still has.
func setIndexes(rec, stored *catalogv1.Record, p *catalogv1.Publish) {
	var indexes []*catalogv1.Index
	known := slices.Clone(stored.GetLifecycle().GetIndexes())
	invalid := func(d string) bool { return !ValidDigest(d) }
	if n := len(p.Children); n > 0 && n <= maxChildren && !slices.ContainsFunc(p.Children, invalid) {
		index := &catalogv1.Index{Digest: shortDigest(p.Target.Digest)}
		for _, d := range p.Children {
			index.Children = append(index.Children, shortDigest(d))
		}
		known = append(known, index)
	}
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
	invalid := func(d string) bool { return !isHex(d, shortDigestLength) }
	if len(indexes) > 1+maxReleases || slices.ContainsFunc(indexes, func(x *catalogv1.Index) bool {
		return invalid(x.GetDigest()) || len(x.Children) > maxChildren || slices.ContainsFunc(x.Children, invalid)
	}) {
		return refuse(ErrInvalid, "%s: the list of indexes is malformed or too long", where)
	}
	return nil
}
