package overview

import (
	"strings"
	"time"

	"google.golang.org/protobuf/proto"
	"google.golang.org/protobuf/types/known/timestamppb"

	catalogv1 "github.com/fanout-io/fanout/proto/fanout/catalog/v1"
	treev1 "github.com/fanout-io/fanout/proto/fanout/tree/v1"

	"github.com/fanout-io/fanout/internal/names/cause"
	"github.com/fanout-io/fanout/internal/names/states"
	"github.com/fanout-io/fanout/internal/registry"
	"github.com/fanout-io/fanout/internal/text/sentence"
	"github.com/fanout-io/fanout/pkg/agent/internal/model/causes"
	"github.com/fanout-io/fanout/pkg/identity"
	"github.com/fanout-io/fanout/pkg/store"
	"github.com/fanout-io/fanout/pkg/tree"
)

// ReportExpected reports whether a site or group has not reported yet to a root that was just elected. state and
// lastContact are those of its health.
func ReportExpected(state string, lastContact *timestamppb.Timestamp) bool {
	return states.Site(state) == states.SiteUnknown && lastContact == nil
}

// NoReport is the problem of a site or group that has never reported to the present root. expected is ReportExpected,
// and fix what a person does otherwise.
func NoReport(who string, expected bool, fix *sentence.Sentence) *treev1.Trouble {
	if expected {
		return causes.New(cause.Unheard, sentence.New("not-heard-of", "%s has not reported to the new root yet", who),
			sentence.New("fix-ask-again", "ask again in a minute"))
	}
	return causes.New(cause.Unheard, sentence.New("does-not-answer", "%s does not answer", who), fix)
}

// Unreachable is the problem of a site that does not answer.
func Unreachable(site string) *treev1.Trouble {
	return causes.New(cause.Unreachable, DescribeUnreachable(site),
		sentence.New("fix-unreachable", "start the agent of %s, or fix the network to it", site))
}

// DescribeUnreachable says that a site or a group does not answer.
func DescribeUnreachable(who string) *sentence.Sentence {
	return sentence.New("unreachable", "%s is unreachable", who)
}

// UnreachableSite is Unreachable for a site that may have reported why its agent stopped.
func UnreachableSite(h *treev1.SiteHealth) *treev1.Trouble {
	if !tree.Diverged(h) {
		return Unreachable(h.GetSite())
	}
	return causes.New(cause.StateDiffers, DescribeUnreachable(h.GetSite()),
		sentence.New("fix-diverged", "the state of %s differs from that of the other members: "+
			"stop its agent, move 'raft' and 'store' out of its dataDir, and start it again", h.GetSite()))
}

// UnreachableProblem is the problem of a site that does not answer. The others may refuse it, though its agent runs.
func (o *Overview) UnreachableProblem(h *treev1.SiteHealth) *treev1.Trouble {
	if t := exclusionProblem(h, o.Node.Catalog().Access(), o.Env.Now()); t != nil {
		return t
	}
	return UnreachableSite(h)
}

// ExclusionProblem returns why a site takes no part, though its agent may run; nil: no reason is known.
func (o *Overview) ExclusionProblem(site string) *treev1.Trouble {
	h := o.Node.SiteHealth(site)
	if h == nil { // only the root knows more
		h = &treev1.SiteHealth{Site: site, Group: o.Config.Group}
	}
	return exclusionProblem(h, o.Node.Catalog().Access(), o.Env.Now())
}

// revocationDelay is how long a site may still have contact after its certificate was revoked. A later contact was with
// a new certificate.
const revocationDelay = time.Minute

// exclusionProblem is Refused for a site that does not answer, by what is known of its certificate and its machine.
func exclusionProblem(report *treev1.SiteHealth, table *catalogv1.Access, now time.Time) *treev1.Trouble {
	site := report.GetSite()
	for _, revocation := range table.GetRevocations() {
		if revocation.GetId() != (identity.ID{Group: report.GetGroup(), Site: site}).String() ||
			report.GetLastContact().AsTime().After(revocation.GetAt().AsTime().Add(revocationDelay)) {
			continue
		}
		if report.GetLastContact() == nil {
			// A new leader can't tell whether the machine was replaced. If it was, "ca unrevoke" would admit the old one.
			return causes.New(cause.Revoked,
				sentence.New("certificate-once-revoked",
					"a certificate of %s was revoked by %s at %s, and the site may have got a new one since then",
					site, revocation.GetBy(), FormatTime(revocation.GetAt())),
				sentence.New("fix-certificate-once-revoked",
					"if %s has joined again, start its agent or fix the network to it; otherwise let it join with a new token", site))
		}
		return causes.New(cause.Revoked, sentence.New("certificate-revoked", "the certificate of %s was revoked by %s at %s",
			site, revocation.GetBy(), FormatTime(revocation.GetAt())), FixRevoked(report.GetGroup(), site))
	}
	if end := report.GetCertificateExpires(); end != nil && !end.AsTime().After(now) && !report.GetCertificateRenews() {
		return causes.New(cause.Ended,
			sentence.New("certificate-ended", "the certificate of %s ended at %s", site, FormatTime(end)),
			sentence.New("fix-certificate-ended", "issue a new certificate for %s, and put it into the file of tls.cert "+
				"there; then start its agent if it does not run", site))
	}
	return proto.CloneOf(report.GetDown())
}

// FixRevoked returns what brings back a site whose certificate was revoked.
func FixRevoked(group, site string) *sentence.Sentence {
	return sentence.New("fix-certificate-revoked", "at headquarters, run fanoutctl token create --group %s --site %s, and "+
		"let the site join again with it; or undo the revocation with fanoutctl ca unrevoke site %s", group, site, site)
}

// OnlySource is the problem of content that only one site has, which does not answer.
func OnlySource(site string) *treev1.Trouble {
	return causes.New(cause.OnlySource, sentence.New("only-source", "%s has it and does not answer", site),
		causes.Fix(Unreachable(site)))
}

// NoPlatform explains why a site that has an index has none of its platforms. It returns nil if the site has one, or if
// the index can't be read. The site counts as delivered all the same, since nothing is left to do.
func NoPlatform(site string, selector registry.PlatformSelector, readIndex func() (store.Manifest, error)) *treev1.Trouble {
	if selector.All() {
		return nil
	}
	m, err := readIndex()
	if err != nil || !selector.SelectsNone(m.Content) {
		return nil
	}
	platforms := strings.Join(strings.Fields(selector.String()), ", ")
	return causes.New(cause.NoPlatform, sentence.New("no-platform",
		"the image has none of the platforms that %s subscribes to (%s), so only its index is there", site, platforms), nil)
}

// noPlatformAt is NoPlatform for another site.
func (o *Overview) noPlatformAt(h *treev1.SiteHealth, digest string) *treev1.Trouble {
	selector, err := registry.ParsePlatforms(h.GetPlatforms())
	if err != nil || digest == "" {
		return nil
	}
	return NoPlatform(h.GetSite(), selector, func() (store.Manifest, error) { return o.Store.Manifest(digest) })
}
