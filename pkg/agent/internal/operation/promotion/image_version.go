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

	"github.com/fanout-io/fanout/internal/text/phrase"
)

const (
	// maxConfigSize is the size of the largest image config that is read for its labels, in bytes.
	maxConfigSize = 1 << 20
	// maxLabelLength is the number of characters to which a label is cut for display, and maxSourceLength is that for
	// the address of the source.
	maxLabelLength  = 64
	maxSourceLength = 200
	// minBuildYear is the earliest year that counts as a real build time. Reproducible builds have a fixed
	// time instead, which is often the Unix epoch.
	minBuildYear = 2001
)

// These keys are used both as labels and as annotations of an image.
const (
	labelVersion  = "org.opencontainers.image.version"
	labelRevision = "org.opencontainers.image.revision"
	labelSource   = "org.opencontainers.image.source"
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

// readLabels reads the version, the source, its revision and the build time of an image, for display. The fields
// that it can't read stay empty, and isComplete is false then.
func (pl *Planner) readLabels(ctx context.Context, repository, digest string) (_ *adminv1.ImageVersion, isComplete bool) {
	version := &adminv1.ImageVersion{Digest: digest}

	var index manifest
	m, ok := pl.readParsedManifest(ctx, repository, digest)
	if ok && m.isIndex() {
		index = m
		m, ok = pl.readParsedManifest(ctx, repository, index.representativeImage())
	}

	// An index inside an index has no config, and is not followed.
	var config imageConfig
	if ok && m.Config.Digest != "" {
		config, ok = pl.readImageConfig(ctx, repository, m.Config.Digest)
	}

	// The annotations come last, since an image inherits the labels of its base, but not its annotations.
	applyLabels(version, config.Created, config.Config.Labels)
	applyLabels(version, config.Created, index.Annotations)
	applyLabels(version, config.Created, m.Annotations)
	return version, ok
}

// readParsedManifest reads and parses a manifest. ok is false if that fails.
func (pl *Planner) readParsedManifest(ctx context.Context, repository, digest string) (m manifest, ok bool) {
	found, err := pl.Content.ReadManifest(ctx, repository, digest)
	if err != nil {
		return m, false
	}
	err = json.Unmarshal(found.Content, &m)
	return m, err == nil
}

func (m manifest) isIndex() bool { return len(m.Manifests) > 0 }

// representativeImage returns the digest of the image whose labels stand for a whole index. One image is
// enough, since all platforms are built together. It prefers linux/amd64, and avoids attestations. The index
// must not be empty.
func (m manifest) representativeImage() string {
	bestRank := -1
	bestIndex := 0
	for i, child := range m.Manifests {
		rank := platformRank(child.Platform.OS, child.Platform.Architecture)
		if rank > bestRank {
			bestRank = rank
			bestIndex = i
		}
	}
	return m.Manifests[bestIndex].Digest
}

// platformRank rates how well the image of a platform stands for its whole index. Higher is better.
func platformRank(os, architecture string) int {
	const (
		rankAttestation = iota
		rankOtherPlatform
		rankLinuxAMD64
	)

	switch {
	case os == "unknown": // BuildKit lists attestations under this platform
		return rankAttestation
	case os == "linux" && architecture == "amd64":
		return rankLinuxAMD64
	}
	return rankOtherPlatform
}

// readImageConfig reads the config blob with the given digest from this site's registry. ok is false if that
// fails. An artifact may have any content there, so a blob that can't be parsed counts as an empty config.
func (pl *Planner) readImageConfig(ctx context.Context, repository, digest string) (c imageConfig, ok bool) {
	if pl.Registry == nil {
		return c, false
	}

	const fromStart, toEnd = 0, -1
	blob, err := pl.Registry.OpenBlob(ctx, repository, digest, fromStart, toEnd)
	if err != nil {
		return c, false
	}
	defer blob.Close()

	data, err := io.ReadAll(io.LimitReader(blob, maxConfigSize))
	if err != nil {
		return c, false
	}
	if err := json.Unmarshal(data, &c); err != nil {
		return imageConfig{}, true
	}
	return c, true
}

// applyLabels copies the version, the source, its revision and the build time from labels or annotations to v.
// created is the build time in the image's config, and may be empty. New values replace earlier ones.
func applyLabels(v *adminv1.ImageVersion, created string, labels map[string]string) {
	version := phrase.PrintableLine(labels[labelVersion], maxLabelLength)
	revision := phrase.PrintableLine(labels[labelRevision], maxLabelLength)
	source := phrase.PrintableLine(withoutLogin(labels[labelSource]), maxSourceLength)
	v.Version = cmp.Or(version, v.GetVersion())
	v.Revision = cmp.Or(revision, v.GetRevision())
	v.Source = cmp.Or(source, v.GetSource())

	for _, text := range []string{created, labels[labelCreated]} {
		if at, err := time.Parse(time.RFC3339, text); err == nil && at.Year() >= minBuildYear {
			v.Created = timestamppb.New(at)
			return
		}
	}
}

// urlLogin matches the beginning of a URL up to the end of its login. Its first group is the scheme.
var urlLogin = regexp.MustCompile(`^(\s*[A-Za-z][A-Za-z0-9+.-]*://)[^/?#]*@`)

// withoutLogin removes the user and the password from a URL. Pipelines often clone with a token in the URL, and copy
// that URL to the label. People who may view a rollout need not have the right to pull its image and read that.
func withoutLogin(source string) string { return urlLogin.ReplaceAllString(source, "$1") }

// versionPattern matches a version such as v2.4.0-rc.1+build5. Its first group has the numbers, and its second
// group has the suffix, such as "-rc.1".
var versionPattern = regexp.MustCompile(`^v?(\d{1,9}(?:\.\d{1,9}){1,5})([-_][0-9A-Za-z.-]+)?(\+.*)?$`)

// isOlder reports whether image a is older than image b. It compares their version numbers if both have them,
// and otherwise their build times. So 1.4.7 is older than 2.0.0, even if it was built later. Equal numbers are
// also decided by the build times.
func isOlder(a, b *adminv1.ImageVersion) bool {
	if a.GetDigest() == b.GetDigest() || a.GetDigest() == "" || b.GetDigest() == "" {
		return false
	}

	hasBuildTimes := a.GetCreated() != nil && b.GetCreated() != nil
	matchA := versionPattern.FindStringSubmatch(a.GetVersion())
	matchB := versionPattern.FindStringSubmatch(b.GetVersion())
	if matchA != nil && matchB != nil {
		if c := slices.Compare(versionNumbers(matchA[1]), versionNumbers(matchB[1])); c != 0 {
			return c < 0
		}

		// 2.0.0-rc.1 comes before 2.0.0, but 2.0.0-hotfix1 comes after it. Only the build times can show which kind
		// a suffix is. Without them, the version with the suffix counts as older.
		aHasSuffix := matchA[2] != ""
		bHasSuffix := matchB[2] != ""
		if aHasSuffix != bHasSuffix && !hasBuildTimes {
			return aHasSuffix
		}
	}
	return isBuiltLater(b, a)
}

// isBuiltLater reports whether image a was built after image b. It returns false unless both have a build
// time.
func isBuiltLater(a, b *adminv1.ImageVersion) bool {
	return a.GetCreated() != nil && b.GetCreated() != nil && a.GetCreated().AsTime().After(b.GetCreated().AsTime())
}

// versionNumbers returns the numbers of a version such as "2.4.0", without the zeros at its end.
func versionNumbers(version string) (out []int) {
	for part := range strings.SplitSeq(version, ".") {
		n, _ := strconv.Atoi(part) // versionPattern allows only up to nine digits
		out = append(out, n)
	}
	for len(out) > 0 && out[len(out)-1] == 0 { // 2.4 is 2.4.0
		out = out[:len(out)-1]
	}
	return out
}
