package running

import (
	"fmt"
	"regexp"
	"strings"
	"time"
	"unicode"

	"google.golang.org/protobuf/types/known/timestamppb"

	catalogv1 "github.com/fanout-io/fanout/proto/fanout/catalog/v1"

	"github.com/fanout-io/fanout/internal/names/digests"
	"github.com/fanout-io/fanout/internal/text/phrase"
)

// These are the limits of the reports that clusters send.
const (
	MaxClusters  = 64   // clusters in a group
	MaxImages    = 2000 // images in the report of a cluster
	MaxWorkloads = 4000 // entries for workloads in the report of a cluster

	DefaultTTL = 3 * time.Minute // how long a report is valid if it specifies no TTL
	MaxTTL     = time.Hour       // the longest TTL that a report may specify

	maxNameBytes   = 512 // the length of the name of an image
	maxReasonBytes = 160 // the length to which ShortText cuts a text
)

var clusterName = regexp.MustCompile(`^[A-Za-z0-9][A-Za-z0-9._-]{0,62}$`)

// CheckCluster returns an error if name is not a valid name for a cluster.
func CheckCluster(name string) error {
	if !clusterName.MatchString(name) {
		return fmt.Errorf("%.80q is not a valid cluster name: write up to 63 letters, digits, dots, hyphens and underscores", name)
	}
	return nil
}

// Image is an entry of a cluster's report. It describes how one image runs, either in the whole cluster or in
// one workload.
type Image struct {
	Repository  string // as the cluster names it, without a host
	Tag, Digest string // one of them may be empty

	State        string // such as Healthy or Failing
	Ready, Total uint32 // how many pods or containers are ready, and how many should be
	Reason       string // explains a state other than Healthy
	CannotPull   bool   // true if a failed pull is the reason for the state

	// Workload is the name of the workload. It is empty if the reporter does not name workloads.
	Workload string
	// Role is how the workload uses the image, such as Service or Job.
	Role catalogv1.WorkloadRole
	// Hook is true for a Job that Helm or Argo CD runs as a step of an installation.
	Hook bool
	// LastLoss is when the workload last lost a pod through a failure of its own.
	LastLoss *timestamppb.Timestamp
	// Since is the catalog revision from which the workload is known to have had the image. Remember sets it.
	Since uint64
}

// IsTemplate reports whether a workload with this role only names its image in a pod template, without running
// it. A CronJob is an example.
func IsTemplate(role catalogv1.WorkloadRole) bool { return role == Scheduled || role == Stopped }

// mayHaveFailedEarlier reports whether the entry has a failure that may be older than a release. Such a failure
// must not fail the release. So for these entries, Remember sets Since to the revision at which the failure was
// first reported.
func (im Image) mayHaveFailedEarlier() bool {
	switch {
	case im.Role == Stopped:
		return im.State != Healthy // The service may have stopped before the release.
	case im.Role == Job:
		return im.State == Failing // The run may have ended before the release.
	case im.Digest == "":
		return im.State == Failing // Only the tag is known, which may have had another image when this began.
	}
	return false
}

// Reported is an entry of a report in the form in which a reporter sends it.
type Reported interface {
	GetName() string
	GetDigest() string
	GetState() string
	GetReady() uint32
	GetTotal() uint32
	GetReason() string
	GetWorkload() string
	GetRole() catalogv1.WorkloadRole
	GetHook() bool
	GetCannotPull() bool
	GetLastLoss() *timestamppb.Timestamp
}

// ReadImage validates an entry of a report, and converts it to an Image.
func ReadImage(reported Reported) (Image, error) {
	name := reported.GetName()
	image := Image{
		Digest:     reported.GetDigest(),
		State:      reported.GetState(),
		Ready:      reported.GetReady(),
		Total:      reported.GetTotal(),
		Reason:     ShortText(reported.GetReason()),
		Workload:   ShortText(reported.GetWorkload()),
		Role:       reported.GetRole(),
		Hook:       reported.GetHook(),
		LastLoss:   reported.GetLastLoss(),
		CannotPull: reported.GetCannotPull(),
	}
	image.Repository, image.Tag = splitName(name)

	hasValidState := image.State == Healthy || image.State == Starting || image.State == Failing
	// A template runs nothing, so it may be healthy without a digest.
	needsDigest := image.State == Healthy && !IsTemplate(image.Role)
	switch {
	case image.Repository == "" || len(name) > maxNameBytes || strings.Contains(name, "@"):
		return Image{}, fmt.Errorf("%.80q is not a valid image name: write [HOST/]REPOSITORY[:TAG]", name)
	case !hasValidState:
		return Image{}, fmt.Errorf("%q has the state %.20q: write healthy, starting or failing", name, image.State)
	case image.Digest != "" && !digests.Valid(image.Digest):
		return Image{}, fmt.Errorf("%q has the digest %.80q: write sha256: and 64 hexadecimal digits", name, image.Digest)
	case image.Digest == "" && needsDigest:
		return Image{}, fmt.Errorf("%q is reported as healthy without a digest: a tag does not say which image runs, "+
			"so add the digest", name)
	}
	return image, nil
}

// splitName splits the name of an image as container runtimes do, and drops its host. The default tag is
// "latest".
func splitName(name string) (repository, tag string) {
	first, rest, hasSlash := strings.Cut(name, "/")
	looksLikeHost := strings.ContainsAny(first, ".:") || first == "localhost"
	if hasSlash && looksLikeHost {
		name = rest
	}

	repository, tag, hasTag := strings.Cut(name, ":")
	if !hasTag {
		tag = "latest"
	}
	return repository, tag
}

// ShortText converts a text from another program to one short line of printable characters.
func ShortText(text string) string {
	words := strings.FieldsFunc(text, func(r rune) bool { return r == ' ' || !unicode.IsPrint(r) })
	return phrase.Clip(strings.Join(words, " "), maxReasonBytes)
}
