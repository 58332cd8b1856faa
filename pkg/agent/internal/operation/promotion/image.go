package promotion

import (
	"cmp"
	"context"
	"encoding/json"
	"io"
	"regexp"
	"slices"
	"strconv"
	"strings"
	"time"

	"google.golang.org/protobuf/types/known/timestamppb"

	adminv1 "github.com/fanout-io/fanout/proto/fanout/admin/v1"

	"github.com/fanout-io/fanout/internal/text/wording"
)

const (
	// maxConfigSize is the size of the largest image config that is read for its labels, in bytes.
	maxConfigSize = 1 << 20
	// maxLabelLength is the length in bytes to which a label is cut for display.
	maxLabelLength = 64
	// minBuildYear is the earliest year that counts as a real build time. Reproducible builds have a fixed
	// time instead, which is often the Unix epoch.
	minBuildYear = 2001
)

// These keys are used both as labels and as annotations of an image.
const (
	labelVersion  = "org.opencontainers.image.version"
	labelRevision = "org.opencontainers.image.revision"
	labelCreated  = "org.opencontainers.image.created"
)

// manifest has the fields of an image manifest or an index that this package reads.
type manifest struct {
	Config      struct{ Digest string }
	Annotations map[string]string
	Manifests   []struct {
		Digest   string
		Platform struct{ OS, Architecture string }
	}
}

// imageConfig has the fields of an image's config blob that this package reads.
type imageConfig struct {
	Created string
	Config  struct{ Labels map[string]string }
}

// readImageVersion reads the version, the source revision and the build time of an image, for display. The
// fields that it can't read stay empty.
func (pl *Planner) readImageVersion(ctx context.Context, repository, digest string) *adminv1.ImageVersion {
	version := &adminv1.ImageVersion{Digest: digest}
	for range 2 { // an index, and one of its images
		found, err := pl.Content.ReadManifest(ctx, repository, digest)
		m := manifest{}
		if err != nil || json.Unmarshal(found.Content, &m) != nil {
			return version
		}

		applyLabels(version, "", m.Annotations)
		if len(m.Manifests) == 0 {
			if c, ok := pl.readImageConfig(ctx, repository, m.Config.Digest); ok {
				applyLabels(version, c.Created, c.Config.Labels)
			}
			return version
		}
		digest = m.representativeImage()
	}
	return version
}

// representativeImage returns the digest of the image whose labels stand for a whole index. One image is
// enough, since all platforms are built together. It prefers linux/amd64, and avoids attestations. The index
// must not be empty.
func (m manifest) representativeImage() string {
	best := -1
	at := 0
	for i, x := range m.Manifests {
		rank := 1
		switch {
		case x.Platform.OS == "unknown": // an attestation
			rank = 0
		case x.Platform.OS == "linux" && x.Platform.Architecture == "amd64":
			rank = 2
		}
		if rank > best {
			best = rank
			at = i
		}
	}
	return m.Manifests[at].Digest
}

// readImageConfig reads the config blob with the given digest from this site's registry. ok is false if that
// fails.
func (pl *Planner) readImageConfig(ctx context.Context, repository, digest string) (c imageConfig, ok bool) {
	if pl.Registry == nil || digest == "" {
		return c, false
	}

	blob, err := pl.Registry.OpenBlob(ctx, repository, digest, 0, -1)
	if err != nil {
		return c, false
	}
	defer blob.Close()

	data, err := io.ReadAll(io.LimitReader(blob, maxConfigSize))
	return c, err == nil && json.Unmarshal(data, &c) == nil
}

// applyLabels copies the version, the revision and the build time from labels or annotations to v. created is
// the build time in the image's config, and may be empty. New values replace earlier ones, since the labels of
// an image are more precise than the annotations of its index.
func applyLabels(v *adminv1.ImageVersion, created string, labels map[string]string) {
	shorten := func(s string) string {
		s = strings.ToValidUTF8(wording.OneLine(s), "")
		return strings.ToValidUTF8(s[:min(len(s), maxLabelLength)], "")
	}
	v.Version = cmp.Or(shorten(labels[labelVersion]), v.GetVersion())
	v.Revision = cmp.Or(shorten(labels[labelRevision]), v.GetRevision())

	for _, text := range []string{created, labels[labelCreated]} {
		if at, err := time.Parse(time.RFC3339, text); err == nil && at.Year() >= minBuildYear {
			v.Created = timestamppb.New(at)
			return
		}
	}
}

// versionPattern matches a version such as v2.4.0-rc.1+build5. Its first group has the numbers, and its second
// group has the suffix, such as "-rc.1".
var versionPattern = regexp.MustCompile(`^v?(\d{1,9}(?:\.\d{1,9}){1,5})([-_][0-9A-Za-z.-]+)?(\+.*)?$`)

// isOlder reports whether image a is older than image b. It compares their version numbers if both have them,
// and otherwise their build times. So a recent fix of an old version is older than a new version that was
// built before the fix.
func isOlder(a, b *adminv1.ImageVersion) bool {
	if a.GetDigest() == b.GetDigest() || a.GetDigest() == "" || b.GetDigest() == "" {
		return false
	}
	x := versionPattern.FindStringSubmatch(a.GetVersion())
	y := versionPattern.FindStringSubmatch(b.GetVersion())
	if x != nil && y != nil {
		if c := slices.Compare(versionNumbers(x[1]), versionNumbers(y[1])); c != 0 {
			return c < 0
		}
		if (x[2] == "") != (y[2] == "") && (a.GetCreated() == nil || b.GetCreated() == nil) {
			return x[2] != "" // 2.0.0-rc.1 comes before 2.0.0, but 2.0.0-hotfix1 after it: only the builds tell
		}
	}
	return a.GetCreated() != nil && b.GetCreated() != nil && a.GetCreated().AsTime().Before(b.GetCreated().AsTime())
}

// isBuiltLater reports whether image a was built after image b. It returns false unless both have a build
// time.
func isBuiltLater(a, b *adminv1.ImageVersion) bool {
	return a.GetCreated() != nil && b.GetCreated() != nil && a.GetCreated().AsTime().After(b.GetCreated().AsTime())
}

// versionNumbers returns the numbers of a version such as "2.4.0", without the zeros at its end.
func versionNumbers(version string) (out []int) {
	for part := range strings.SplitSeq(version, ".") {
		n, _ := strconv.Atoi(part) // digits only, and few enough
		out = append(out, n)
	}
	for len(out) > 0 && out[len(out)-1] == 0 { // 2.4 is 2.4.0
		out = out[:len(out)-1]
	}
	return out
}
