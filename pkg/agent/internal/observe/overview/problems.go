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

// The functions in this file explain why a site does not answer, or can't provide an image. Most return a
// Trouble: a cause with its summary and its fix. For a site that does not answer, UnreachableProblem gives the
// most specific result.

// IsReportExpected reports whether a site or a group is silent only because it has not reported yet to a newly
// elected leader. state and lastContact are taken from its health.
func IsReportExpected(state string, lastContact *timestamppb.Timestamp) bool {
	return states.Site(state) == states.SiteUnknown && lastContact == nil
}

// NoReport returns the problem of a site or a group that has never reported to the current leader. who is its
// name, and expected is the result of IsReportExpected. fix is the advice that is given if expected is false.
func NoReport(who string, expected bool, fix *sentence.Sentence) *treev1.Trouble {
	if expected {
		return causes.New(cause.Unheard, sentence.New("not-heard-of", "%s has not reported to the new root yet", who),
			sentence.New("fix-ask-again", "ask again in a minute"))
	}
	return causes.New(cause.Unheard, sentence.New("does-not-answer", "%s does not answer", who), fix)
}

// Unreachable returns the problem of a site that does not answer.
func Unreachable(site string) *treev1.Trouble {
	return causes.New(cause.Unreachable, DescribeUnreachable(site),
		sentence.New("fix-unreachable", "start the agent of %s, or fix the network to it", site))
}

// DescribeUnreachable returns the sentence that a site or a group is unreachable.
func DescribeUnreachable(who string) *sentence.Sentence {
	return sentence.New("unreachable", "%s is unreachable", who)
}

// UnreachableSite is like Unreachable, but has a specific fix if the site's agent has stopped because its
// state differs from that of the other members.
func UnreachableSite(h *treev1.SiteHealth) *treev1.Trouble {
	if !tree.Diverged(h) {
		return Unreachable(h.GetSite())
	}
	return causes.New(cause.StateDiffers, DescribeUnreachable(h.GetSite()),
		sentence.New("fix-diverged", "the state of %s differs from that of the other members: "+
			"stop its agent, move 'raft' and 'store' out of its dataDir, and start it again", h.GetSite()))
}

// UnreachableProblem returns the most specific problem of a site that does not answer. Its agent may be
// running, and be refused by the other sites, for example because its certificate was revoked.
func (o *Overview) UnreachableProblem(h *treev1.SiteHealth) *treev1.Trouble {
	if t := exclusionProblem(h, o.Node.Catalog().Access(), o.Env.Now()); t != nil {
		return t
	}
	return UnreachableSite(h)
}

// ExclusionProblem returns the problem that keeps a site out of its group although its agent may be running,
// such as a revoked or expired certificate. It returns nil if no such problem is known.
func (o *Overview) ExclusionProblem(site string) *treev1.Trouble {
	h := o.Node.SiteHealth(site)
	if h == nil {
		// Only the leader has the reports of the other sites. Use an empty report, which is enough to find a
		// revocation.
		h = &treev1.SiteHealth{Site: site, Group: o.Config.Group}
	}
	return exclusionProblem(h, o.Node.Catalog().Access(), o.Env.Now())
}

// revocationDelay is how long a site may still have contact after its certificate was revoked. A later contact
// must have used a new certificate.
const revocationDelay = time.Minute

// exclusionProblem implements ExclusionProblem. It checks the revocations in the access table, then the expiry
// of the site's certificate, and finally whether the site itself has reported why it takes no part in its
// group.
func exclusionProblem(report *treev1.SiteHealth, table *catalogv1.Access, now time.Time) *treev1.Trouble {
	if revocation := findRevocation(report, table); revocation != nil {
		return revokedProblem(report, revocation)
	}

	site := report.GetSite()
	end := report.GetCertificateExpires()
	hasExpired := end != nil && !end.AsTime().After(now)
	if hasExpired && !report.GetCertificateRenews() {
		return causes.New(cause.CertificateEnded,
			sentence.New("certificate-ended", "the certificate of %s ended at %s", site, FormatTime(end)),
			sentence.New("fix-certificate-ended", "issue a new certificate for %s, and put it into the file of tls.cert "+
				"there; then start its agent if it does not run", site))
	}

	return proto.CloneOf(report.GetDown()) // nil unless the site has reported why it is down
}

// findRevocation returns the revocation that may still keep a site out, or nil if there is none.
func findRevocation(report *treev1.SiteHealth, table *catalogv1.Access) *catalogv1.Revocation {
	id := identity.ID{Group: report.GetGroup(), Site: report.GetSite()}
	for _, revocation := range table.GetRevocations() {
		if revocation.GetId() != id.String() {
			continue
		}
		effectiveAt := revocation.GetAt().AsTime().Add(revocationDelay)
		if hasNewCertificate := report.GetLastContact().AsTime().After(effectiveAt); !hasNewCertificate {
			return revocation
		}
	}
	return nil
}

// revokedProblem returns the problem that a site's certificate was revoked.
func revokedProblem(report *treev1.SiteHealth, revocation *catalogv1.Revocation) *treev1.Trouble {
	site := report.GetSite()
	if report.GetLastContact() != nil {
		return causes.New(cause.Revoked, sentence.New("certificate-revoked", "the certificate of %s was revoked by %s at %s",
			site, revocation.GetBy(), FormatTime(revocation.GetAt())), FixRevoked(report.GetGroup(), site))
	}

	// The last contact is not known, as at a new leader. So the machine may have been replaced since the revocation.
	// Then "ca unrevoke" would admit the old machine, so this fix does not suggest that command.
	return causes.New(cause.Revoked,
		sentence.New("certificate-once-revoked",
			"a certificate of %s was revoked by %s at %s, and the site may have got a new one since then",
			site, revocation.GetBy(), FormatTime(revocation.GetAt())),
		sentence.New("fix-certificate-once-revoked",
			"if %s has joined again, start its agent or fix the network to it; otherwise let it join with a new token", site))
}

// FixRevoked returns the advice on how to bring back a site whose certificate was revoked.
func FixRevoked(group, site string) *sentence.Sentence {
	return sentence.New("fix-certificate-revoked", "at headquarters, run fanoutctl token create --group %s --site %s, and "+
		"let the site join again with it; or undo the revocation with fanoutctl ca unrevoke site %s", group, site, site)
}

// OnlySource returns the problem that the only site that has some content does not answer.
func OnlySource(site string) *treev1.Trouble {
	return causes.New(cause.SourceSilent, sentence.New("only-source", "%s has it and does not answer", site),
		causes.Fix(Unreachable(site)))
}

// NoPlatform returns the problem that a site has the index of an image, but subscribes to none of its
// platforms. It returns nil if selector selects a platform of the image, or if readIndex fails. The image
// still counts as delivered to the site, since nothing is left to do.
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
		"the image has none of the platforms that %s subscribes to (%s), so only its index is there", site, platforms),
		nil /* fix */)
}

// noPlatformAt calls NoPlatform with the platforms in a site's report.
func (o *Overview) noPlatformAt(h *treev1.SiteHealth, digest string) *treev1.Trouble {
	selector, err := registry.ParsePlatforms(h.GetPlatforms())
	if err != nil || digest == "" {
		return nil
	}
	return NoPlatform(h.GetSite(), selector, func() (store.Manifest, error) { return o.Store.Manifest(digest) })
}
