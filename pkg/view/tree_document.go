package view

import (
	"cmp"
	"strings"
	"time"

	adminv1 "github.com/fanout-io/fanout/proto/fanout/admin/v1"
	treev1 "github.com/fanout-io/fanout/proto/fanout/tree/v1"

	"github.com/fanout-io/fanout/internal/names/states"
)

// Tree is the document of `tree`.
type Tree struct {
	SchemaVersion int        `json:"schemaVersion"`
	AsOf          *time.Time `json:"asOf,omitempty"`
	Groups        []Group    `json:"groups"`
	// Unpublished are pushes to headquarters that are not published yet, oldest first. The list is limited;
	// UnpublishedTotal is the full number.
	Unpublished      []Unpublished `json:"unpublished,omitempty"`
	UnpublishedTotal uint64        `json:"unpublishedTotal,omitempty"`
	Limits
	// Unread are registries at headquarters that can't be read, so that newer pushes to them are not known.
	Unread []UnreadRegistry `json:"unread,omitempty"`
	// AccessOpenSince is since when everybody with a user certificate may do everything; absent if roles apply.
	AccessOpenSince *time.Time `json:"accessOpenSince,omitempty"`
}

// Group is one group of a Tree.
type Group struct {
	Group       string            `json:"group"`
	Parent      string            `json:"parent"`
	Tier        uint32            `json:"tier"`
	Root        string            `json:"root"`
	Term        uint64            `json:"term"`
	State       string            `json:"state"`
	Revision    uint64            `json:"revision"`
	Lag         uint64            `json:"lag"`
	LagSeconds  float64           `json:"lagSeconds"`
	Reason      string            `json:"reason"`
	Carrier     string            `json:"carrier"`
	Labels      map[string]string `json:"labels"`
	LastContact *time.Time        `json:"lastContact,omitempty"`
	Members     []Member          `json:"members"`
	Freeze      *GroupFreeze      `json:"freeze,omitempty"`
	// Worst is the worst state of the group and all groups below it, and WorstAt is the group in that state.
	Worst         string     `json:"worst"`
	WorstAt       string     `json:"worstAt"`
	BytesLeft     int64      `json:"bytesLeft"`
	EtaSeconds    float64    `json:"etaSeconds"`
	DetachedSince *time.Time `json:"detachedSince,omitempty"`
	// Answers means that the group's root responds. The group can still be unreachable because of a member.
	Answers bool `json:"answers"`
	// DisplayName is how people call the group, if headquarters has given it a name.
	DisplayName string `json:"displayName,omitempty"`
	// NoFallback means that the group does not use the group above its parent while the parent is down.
	NoFallback bool `json:"noFallback,omitempty"`
	// OpenProjects are private at headquarters, but a site of the group serves them without a login.
	OpenProjects []string `json:"openProjects,omitempty"`
	// MixedProjects, MixedSettings and LostTags are differences between the registries of headquarters.
	MixedProjects []mixedProject `json:"mixedProjects,omitempty"`
	MixedSettings []mixedSetting `json:"mixedSettings,omitempty"`
	LostTags      []lostTags     `json:"lostTags,omitempty"`
	// MissedImages are published, and clients have repeatedly failed to pull them from the group.
	MissedImages []string `json:"missedImages,omitempty"`
	// OnDemand means that the group fetches what it does not keep when a client pulls it.
	OnDemand bool `json:"onDemand,omitempty"`
	// Robots are the differences between the group's Harbors and the pull accounts.
	Robots []robot `json:"robots,omitempty"`
	// IgnoredLogins are the Group documents whose pull.login an earlier list hides from the group.
	IgnoredLogins []string `json:"ignoredLogins,omitempty"`
	// UnlistedProjects are public at headquarters, but need a login, because there are too many.
	UnlistedProjects []string `json:"unlistedProjects,omitempty"`
	// MayBeOfflineUntil is set while the group is offline, and the key maxOffline allows that.
	MayBeOfflineUntil *time.Time `json:"mayBeOfflineUntil,omitempty"`
	// Causes are the problems of the group as a whole, such as a foreign epoch.
	Causes *[]OtherCause `json:"causes,omitempty"`
	// Sentences are the texts above, for translations.
	Sentences Sentences `json:"sentences,omitzero"`

	// ownReason is Reason without that of a member, for the table; nil from older agents.
	ownReason *string
}

// GroupFreeze is the active freeze of a Group.
type GroupFreeze struct {
	Reason string     `json:"reason"`
	By     string     `json:"by"`
	Since  *time.Time `json:"since,omitempty"`
	Until  *time.Time `json:"until,omitempty"`
}

// Member is one site of a Group.
type Member struct {
	Site         string     `json:"site"`
	State        string     `json:"state"`
	Registry     string     `json:"registry"`
	RegistryType string     `json:"registryType"`
	Revision     uint64     `json:"revision"`
	BytesLeft    int64      `json:"bytesLeft"`
	Rate         int64      `json:"rate"`
	Pending      uint64     `json:"pending"`
	Reason       string     `json:"reason"`
	Version      string     `json:"version"`
	LastContact  *time.Time `json:"lastContact,omitempty"`
	Lag          uint64     `json:"lag"`
	LagSeconds   float64    `json:"lagSeconds"`
	EtaSeconds   float64    `json:"etaSeconds"`
	// Disk is the disk of the spool, and RegistryDisk that of an embedded registry; null if unknown.
	Disk               *Disk      `json:"disk,omitempty"`
	RegistryDisk       *Disk      `json:"registryDisk,omitempty"`
	CertificateExpires *time.Time `json:"certificateExpires,omitempty"`
	// CertificateRenews: the certificate renews itself, and that works.
	CertificateRenews bool `json:"certificateRenews,omitempty"`
	// ExistingImages is the number of unpublished images from before fanout was installed; only at
	// headquarters.
	ExistingImages uint64 `json:"existingImages,omitempty"`
	// ExistingSince is when the agent found the first of them; absent if it is not known.
	ExistingSince *time.Time `json:"existingSince,omitempty"`
	// Cause is the cause of the reason, Mend the fix, and Error the full error; empty if unknown.
	Cause string `json:"cause,omitempty"`
	// ExactCause is set if Cause is the more general cause that earlier versions returned.
	ExactCause string `json:"exactCause,omitempty"`
	Mend       string `json:"mend,omitempty"`
	Error      string `json:"error,omitempty"`
	// Platforms are those that the site's registry receives of each index, such as "linux/amd64,
	// linux/arm64"; empty means all.
	Platforms string `json:"platforms,omitempty"`
	// SharesRegistryWith are the other members that use the same registry, such as "hq-b, hq-c".
	SharesRegistryWith string `json:"sharesRegistryWith,omitempty"`
	// RegistryOpen means that everybody who reaches the site's registry can push and delete images.
	RegistryOpen bool `json:"registryOpen,omitempty"`
	// RegistryOpenSince is since when that is known; absent if it is not known.
	RegistryOpenSince *time.Time `json:"registryOpenSince,omitempty"`
	// Faults describe settings that can't do what their author meant, with one on each line.
	Faults string `json:"faults,omitempty"`
	// Mode is "shadow" if the site changes its registry only for the rules of Harbor in TakenOver, such as
	// "to-gd, to-gx"; else it is empty.
	Mode      string `json:"mode,omitempty"`
	TakenOver string `json:"takenOver,omitempty"`
	// Since is when State began; absent if that is not known.
	Since *time.Time `json:"since,omitempty"`
	// AcceptedMissing is the number of tags that the registry lacks, and AcceptedChanged of those that show another
	// image, where the settings or the shadow mode leave them like that. Pending does not include them.
	AcceptedMissing uint64 `json:"acceptedMissing,omitempty"`
	AcceptedChanged uint64 `json:"acceptedChanged,omitempty"`
	// Expiries are the ends of its certificates, keys and accounts.
	Expiries Expiries `json:"expiries,omitzero"`
	// Safekeeping is set at headquarters only.
	Safekeeping safekeeping `json:"safekeeping,omitzero"`
	// CauseSince is when Cause began, which may be later than Since; absent if that is not known.
	CauseSince *time.Time `json:"causeSince,omitempty"`
	// OtherCauses are the further conditions that it reports.
	OtherCauses *[]OtherCause `json:"otherCauses,omitempty"`
	// Sentences are the texts above, for translations.
	Sentences Sentences `json:"sentences,omitzero"`
	// TakenOverRepositories are the patterns of the rules in TakenOver; absent from older agents. The pointer keeps
	// Member comparable.
	TakenOverRepositories *[]string `json:"takenOverRepositories,omitempty"`
	// Standby means that the site is a standby of headquarters.
	Standby bool `json:"standby,omitempty"`
	// Stale means that the site is not reporting. Figures such as BytesLeft and Pending are then those of LastContact,
	// so 0 does not mean that the site lacks nothing.
	Stale bool `json:"stale,omitempty"`
}

// OtherCause is one of Member.OtherCauses. Cause is the exact one.
type OtherCause struct {
	Cause     string     `json:"cause"`
	Since     *time.Time `json:"since,omitempty"`
	Summary   string     `json:"summary"`
	Fix       string     `json:"fix,omitempty"`
	Sentences Sentences  `json:"sentences,omitzero"`
}

func otherCausesOf(conditions []*treev1.Trouble) *[]OtherCause {
	if len(conditions) == 0 {
		return nil
	}
	var all []OtherCause
	for _, t := range conditions {
		all = append(all, OtherCause{
			Cause:   cmp.Or(t.GetExactCause(), t.GetCause()),
			Since:   timeOrNil(t.GetSince()),
			Summary: t.GetSummary(),
			Fix:     t.GetMend(),
			Sentences: Sentences{
				Summary: sentenceOf(t.GetSummary(), t.GetSummarySentence()),
				Fix:     sentenceOf(t.GetMend(), t.GetMendSentence()),
			},
		})
	}
	return &all
}

// TreeOf converts a response.
func TreeOf(r *adminv1.TreeResponse) Tree {
	t := Tree{
		SchemaVersion:   SchemaVersion,
		AsOf:            timeOrNil(r.GetAsOf()),
		Groups:          []Group{},
		Limits:          limitsOf(r.GetCutOff(), r.GetNoRoot()),
		Unread:          UnreadOf(r.GetUnread()),
		AccessOpenSince: timeOrNil(r.GetAccessOpenSince()),
	}
	t.Unpublished = unpublishedOf(r.GetUnpublished())
	t.UnpublishedTotal = r.GetUnpublishedTotal()
	for _, g := range r.GetGroups() {
		doc := Group{
			Group:             g.GetGroup(),
			Parent:            g.GetParent(),
			Tier:              g.GetTier(),
			Root:              g.GetRoot(),
			Term:              g.GetTerm(),
			State:             g.GetState(),
			Revision:          g.GetRevision(),
			Lag:               g.GetLag(),
			LagSeconds:        finiteOrZero(g.GetLagSeconds()),
			Reason:            g.GetReason(),
			ownReason:         g.OwnReason,
			Carrier:           g.GetCarrier(),
			Labels:            g.GetLabels(),
			LastContact:       timeOrNil(g.GetLastContact()),
			Members:           []Member{},
			Worst:             g.GetWorst(),
			WorstAt:           g.GetWorstAt(),
			BytesLeft:         g.GetBytesLeft(),
			EtaSeconds:        finiteOrZero(g.GetEtaSeconds()),
			DetachedSince:     timeOrNil(g.GetDetachedSince()),
			Answers:           g.GetAnswers(),
			DisplayName:       g.GetDisplayName(),
			Sentences:         groupSentences(g),
			OpenProjects:      g.GetOpenProjects(),
			MixedProjects:     mixedProjectsOf(g),
			MixedSettings:     mixedSettingsOf(g),
			LostTags:          lostTagsOf(g),
			Robots:            robotsOf(g),
			IgnoredLogins:     g.GetIgnoredLogins(),
			UnlistedProjects:  g.GetUnlistedProjects(),
			MissedImages:      g.GetMissedImages(),
			OnDemand:          g.GetOnDemand(),
			NoFallback:        g.GetNoFallback(),
			Causes:            otherCausesOf(g.GetTroubles()),
			MayBeOfflineUntil: timeOrNil(g.GetMayBeOfflineUntil()),
		}
		if doc.Labels == nil {
			doc.Labels = map[string]string{}
		}
		if f := g.GetFreeze(); f != nil {
			doc.Freeze = &GroupFreeze{
				Reason: f.GetReason(),
				By:     f.GetBy(),
				Since:  timeOrNil(f.GetSince()),
				Until:  timeOrNil(f.GetUntil()),
			}
		}
		for _, m := range g.GetMembers() {
			doc.Members = append(doc.Members, Member{
				Site:                  m.GetSite(),
				State:                 m.GetState(),
				Reason:                m.GetReason(),
				Version:               m.GetVersion(),
				Registry:              m.GetRegistry(),
				RegistryType:          m.GetRegistryType(),
				Revision:              m.GetRevision(),
				Lag:                   m.GetLag(),
				LagSeconds:            finiteOrZero(m.GetLagSeconds()),
				Pending:               m.GetPending(),
				BytesLeft:             m.GetBytesLeft(),
				Rate:                  m.GetRate(),
				EtaSeconds:            finiteOrZero(m.GetEtaSeconds()),
				LastContact:           timeOrNil(m.GetLastContact()),
				Disk:                  diskOf(m.GetDisk()),
				RegistryDisk:          diskOf(m.GetRegistryDisk()),
				CertificateExpires:    timeOrNil(m.GetCertificateExpires()),
				ExistingImages:        m.GetExistingImages(),
				Cause:                 m.GetTrouble().GetCause(),
				ExactCause:            m.GetTrouble().GetExactCause(),
				Mend:                  m.GetTrouble().GetMend(),
				Error:                 m.GetTrouble().GetError(),
				Platforms:             strings.Join(m.GetPlatforms(), ", "),
				RegistryOpen:          m.GetRegistryOpen(),
				Standby:               m.GetStandby(),
				Stale:                 states.OfSite(m).Silent(),
				SharesRegistryWith:    strings.Join(m.GetSharesRegistryWith(), ", "),
				RegistryOpenSince:     timeOrNil(m.GetRegistryOpenSince()),
				Safekeeping:           safekeepingOf(m.GetSafekeeping()),
				Faults:                strings.Join(m.GetFaults(), "\n"),
				ExistingSince:         timeOrNil(m.GetExistingSince()),
				Since:                 timeOrNil(m.GetSince()),
				Expiries:              expiriesOf(m.GetExpiries()),
				CertificateRenews:     m.GetCertificateRenews(),
				AcceptedMissing:       m.GetAcceptedMissing(),
				AcceptedChanged:       m.GetAcceptedChanged(),
				Mode:                  modeOf(m),
				TakenOver:             strings.Join(m.GetShadow().GetTakenOver(), ", "),
				CauseSince:            timeOrNil(m.GetTrouble().GetSince()),
				OtherCauses:           otherCausesOf(m.GetOtherTroubles()),
				Sentences:             memberSentences(m),
				TakenOverRepositories: takenOverRepositoriesOf(m),
			})
		}
		t.Groups = append(t.Groups, doc)
	}
	t.redirectFixes()
	return t
}

func takenOverRepositoriesOf(m *adminv1.TreeMember) *[]string {
	if patterns := m.GetShadow().GetRepositories(); len(patterns) > 0 {
		return &patterns
	}
	return nil
}

func modeOf(m *adminv1.TreeMember) string {
	if m.GetShadow() == nil {
		return ""
	}
	return "shadow"
}
