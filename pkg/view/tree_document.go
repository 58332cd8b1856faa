package view

import (
	"cmp"
	"strings"
	"time"

	adminv1 "github.com/fanout-io/fanout/proto/fanout/admin/v1"
	treev1 "github.com/fanout-io/fanout/proto/fanout/tree/v1"

	"github.com/fanout-io/fanout/internal/names/states"
)

// Tree is the document of `tree`. It describes the state of groups and their sites.
type Tree struct {
	SchemaVersion int        `json:"schemaVersion"`
	AsOf          *time.Time `json:"asOf,omitempty"`
	Groups        []Group    `json:"groups"`
	// Unpublished lists the pushes to headquarters that are not published yet, oldest first. The list may be
	// shortened, and UnpublishedTotal is the full number.
	Unpublished      []Unpublished `json:"unpublished,omitempty"`
	UnpublishedTotal uint64        `json:"unpublishedTotal,omitempty"`
	// Limits explains why the document may be incomplete: a group is cut off from its parent, or has no
	// leader.
	Limits
	// Unread lists the registries at headquarters that can't be read, so that newer pushes to them are not
	// known.
	Unread []UnreadRegistry `json:"unread,omitempty"`
	// AccessOpenSince is the time since which everybody with a user certificate may do everything. It is nil
	// if roles limit what people may do.
	AccessOpenSince *time.Time `json:"accessOpenSince,omitempty"`
}

// Group is one group of a Tree.
type Group struct {
	// Group is the path of the group, and Parent is the group to which it is attached.
	Group  string `json:"group"`
	Parent string `json:"parent"`
	// Tier is the level in the tree. It is 0 for headquarters.
	Tier uint32 `json:"tier"`
	// Root is the site that leads the group, and Term is its raft term.
	Root string `json:"root"`
	Term uint64 `json:"term"`

	// State is the worst state of the members.
	State string `json:"state"`
	// Revision is the latest revision of the catalog that the group has. Lag is the number of revisions by
	// which it is behind headquarters. LagSeconds is the age of the oldest change that it has not applied yet.
	Revision   uint64  `json:"revision"`
	Lag        uint64  `json:"lag"`
	LagSeconds float64 `json:"lagSeconds"`
	// Reason explains why State is not "synced". It also mentions an active freeze.
	Reason string `json:"reason"`
	// Carrier is the member that fetches content from the parent group.
	Carrier     string            `json:"carrier"`
	Labels      map[string]string `json:"labels"`
	LastContact *time.Time        `json:"lastContact,omitempty"`
	Members     []Member          `json:"members"`
	Freeze      *GroupFreeze      `json:"freeze,omitempty"`

	// Worst is the worst state of the group and all groups below it, and WorstAt is the group in that state.
	Worst   string `json:"worst"`
	WorstAt string `json:"worstAt"`
	// BytesLeft is how much all members together still have to fetch. EtaSeconds is the estimated time until
	// the slowest member has finished, or 0 if there is no estimate.
	BytesLeft  int64   `json:"bytesLeft"`
	EtaSeconds float64 `json:"etaSeconds"`
	// DetachedSince is set while a group below headquarters is attached to no parent.
	DetachedSince *time.Time `json:"detachedSince,omitempty"`
	// Answers means that the group's leader responds. State can still be "unreachable" because of another
	// member.
	Answers bool `json:"answers"`
	// DisplayName is the name by which people know the group, if headquarters has given it such a name.
	DisplayName string `json:"displayName,omitempty"`
	// NoFallback means that the group does not use the group above its parent while the parent is down.
	NoFallback bool `json:"noFallback,omitempty"`

	// OpenProjects lists the projects that are private at headquarters, but that a site of the group serves
	// without a login.
	OpenProjects []string `json:"openProjects,omitempty"`
	// MixedProjects, MixedSettings and LostTags describe how the registries of headquarters differ from each
	// other.
	MixedProjects []mixedProject `json:"mixedProjects,omitempty"`
	MixedSettings []mixedSetting `json:"mixedSettings,omitempty"`
	LostTags      []lostTags     `json:"lostTags,omitempty"`
	// MissedImages lists published images that clients have repeatedly failed to pull from the group.
	MissedImages []string `json:"missedImages,omitempty"`
	// OnDemand means that the group fetches an image that it does not store when a client pulls that image.
	OnDemand bool `json:"onDemand,omitempty"`
	// Robots lists the differences between the robot accounts in the group's Harbors and the pull accounts.
	Robots []robotDifference `json:"robots,omitempty"`
	// IgnoredLogins lists the Group documents of the settings whose key pull.login has no effect on this
	// group. The key has no effect if an earlier document also has a list of logins, because that list takes
	// precedence.
	IgnoredLogins []string `json:"ignoredLogins,omitempty"`
	// UnlistedProjects lists the projects that are public at headquarters but need a login, because the list
	// of public projects is full.
	UnlistedProjects []string `json:"unlistedProjects,omitempty"`

	// MayBeOfflineUntil is the time until which the key maxOffline allows the group to be offline. It is set
	// only while the group is offline or starting, and that is allowed.
	MayBeOfflineUntil *time.Time `json:"mayBeOfflineUntil,omitempty"`
	// Causes lists the conditions of the group as a whole, such as a catalog from another epoch.
	Causes *[]OtherCause `json:"causes,omitempty"`
	// Sentences contains the texts above in a form that can be translated.
	Sentences Sentences `json:"sentences,omitzero"`

	// ownReason is the part of Reason that concerns the group itself, and not one of its members. The table
	// displays it in the row of the group. It is nil if the response comes from an older agent.
	ownReason *string
}

// GroupFreeze is the active freeze of a Group. A freeze stops all changes of tags for a limited time.
type GroupFreeze struct {
	Reason string     `json:"reason"`
	By     string     `json:"by"`
	Since  *time.Time `json:"since,omitempty"`
	Until  *time.Time `json:"until,omitempty"`
}

// Member is one site of a Group.
type Member struct {
	Site  string `json:"site"`
	State string `json:"state"`
	// Registry is the address of the site's registry. RegistryType is harbor, oci, embedded or none.
	Registry     string `json:"registry"`
	RegistryType string `json:"registryType"`

	// Revision is the latest revision of the catalog that the site has seen.
	Revision uint64 `json:"revision"`
	// BytesLeft is how much the site still has to fetch, and Rate is its current speed in bytes per second.
	BytesLeft int64 `json:"bytesLeft"`
	Rate      int64 `json:"rate"`
	// Pending is the number of refs that the site does not serve as it should.
	Pending uint64 `json:"pending"`
	// Reason explains why State is not "synced".
	Reason string `json:"reason"`
	// Version is the version of the site's agent.
	Version     string     `json:"version"`
	LastContact *time.Time `json:"lastContact,omitempty"`
	// Lag is the number of revisions that the site has not seen. LagSeconds is the age of the oldest change
	// that it has not applied yet.
	Lag        uint64  `json:"lag"`
	LagSeconds float64 `json:"lagSeconds"`
	// EtaSeconds is the estimated time until the site has fetched everything, or 0 if there is no estimate.
	EtaSeconds float64 `json:"etaSeconds"`

	// Disk is the disk that holds the spool, and RegistryDisk is the disk of an embedded registry. Each is nil
	// if it is not known.
	Disk               *Disk      `json:"disk,omitempty"`
	RegistryDisk       *Disk      `json:"registryDisk,omitempty"`
	CertificateExpires *time.Time `json:"certificateExpires,omitempty"`
	// CertificateRenews means that the certificate is renewed automatically, and that the renewal works.
	CertificateRenews bool `json:"certificateRenews,omitempty"`

	// ExistingImages is the number of unpublished images that were in the registry before fanout was
	// installed. It is set only at headquarters.
	ExistingImages uint64 `json:"existingImages,omitempty"`
	// ExistingSince is when the agent found the first of these images. It is nil if that is not known.
	ExistingSince *time.Time `json:"existingSince,omitempty"`

	// Cause is the fixed word for Reason, Mend describes the fix, and Error is the full error. Each is empty
	// if it is not known.
	Cause string `json:"cause,omitempty"`
	// ExactCause is a more precise cause. If it is set, Cause has the more general cause that older versions
	// of fanout returned, so that scripts keep working.
	ExactCause string `json:"exactCause,omitempty"`
	Mend       string `json:"mend,omitempty"`
	Error      string `json:"error,omitempty"`

	// Platforms lists the platforms that the site's registry receives of each multi-platform image, such as
	// "linux/amd64, linux/arm64". It is empty if the registry receives all platforms.
	Platforms string `json:"platforms,omitempty"`
	// SharesRegistryWith lists the other members that use the same registry, such as "hq-b, hq-c".
	SharesRegistryWith string `json:"sharesRegistryWith,omitempty"`
	// RegistryOpen means that everybody who reaches the site's registry can push and delete images.
	RegistryOpen bool `json:"registryOpen,omitempty"`
	// RegistryOpenSince is when the registry was found to be open. It is nil if that is not known.
	RegistryOpenSince *time.Time `json:"registryOpenSince,omitempty"`
	// Faults describes the settings that can't do what their author meant, with one setting on each line.
	Faults string `json:"faults,omitempty"`

	// Mode is "shadow" if the site is in shadow mode, and empty otherwise. In that mode, the site changes its
	// registry only for the replication rules of Harbor that TakenOver lists, such as "to-gd, to-gx".
	Mode      string `json:"mode,omitempty"`
	TakenOver string `json:"takenOver,omitempty"`
	// Since is when State began. It is nil if that is not known.
	Since *time.Time `json:"since,omitempty"`
	// AcceptedMissing and AcceptedChanged count the tags that differ from the catalog, and that the settings
	// or the shadow mode leave as they are. AcceptedMissing counts the tags that the registry lacks, and
	// AcceptedChanged the tags that point to another image. Pending does not include them.
	AcceptedMissing uint64 `json:"acceptedMissing,omitempty"`
	AcceptedChanged uint64 `json:"acceptedChanged,omitempty"`

	// Expiries has the times at which the site's certificates, keys and accounts expire.
	Expiries Expiries `json:"expiries,omitzero"`
	// Safekeeping describes how well the site is prepared for the loss of its machine. It is set only at
	// headquarters.
	Safekeeping safekeeping `json:"safekeeping,omitzero"`

	// CauseSince is when Cause began, which may be later than Since. It is nil if that is not known.
	CauseSince *time.Time `json:"causeSince,omitempty"`
	// OtherCauses lists the conditions that the site reports in addition to Cause. It is a pointer so that a
	// Member can be compared with ==.
	OtherCauses *[]OtherCause `json:"otherCauses,omitempty"`
	// Sentences contains the texts above in a form that can be translated.
	Sentences Sentences `json:"sentences,omitzero"`

	// TakenOverRepositories lists the repository patterns of the rules in TakenOver. Older agents do not
	// report them. It is a pointer so that a Member can be compared with ==.
	TakenOverRepositories *[]string `json:"takenOverRepositories,omitempty"`
	// Standby means that the site is a standby of headquarters.
	Standby bool `json:"standby,omitempty"`
	// Stale means that the site is not reporting. Numbers such as BytesLeft and Pending then date from
	// LastContact, so 0 does not mean that the site lacks nothing.
	Stale bool `json:"stale,omitempty"`
	// PackageVersion is the version of the installed package. It is empty unless it differs from Version, as it
	// does after an upgrade through the tree.
	PackageVersion string `json:"packageVersion,omitempty"`
}

// OtherCause is a condition in Member.OtherCauses or Group.Causes. Its Cause is always the exact cause, and
// never the more general one for earlier versions.
type OtherCause struct {
	Cause     string     `json:"cause"`
	Since     *time.Time `json:"since,omitempty"`
	Summary   string     `json:"summary"`
	Fix       string     `json:"fix,omitempty"`
	Sentences Sentences  `json:"sentences,omitzero"`
}

// otherCausesOf converts the conditions of a site or a group. It returns nil if there are none.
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

// TreeOf converts a response to the document of `tree`.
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
		t.Groups = append(t.Groups, treeGroupOf(g))
	}
	t.redirectFixes()
	return t
}

// treeGroupOf converts a group and its members.
func treeGroupOf(g *adminv1.TreeGroup) Group {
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
		Robots:            robotDifferencesOf(g),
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
		doc.Members = append(doc.Members, treeMemberOf(m))
	}
	return doc
}

// treeMemberOf converts a site of a group. In the message, Trouble is the main condition that the site reports
// about itself.
func treeMemberOf(m *adminv1.TreeMember) Member {
	return Member{
		Site:                  m.GetSite(),
		State:                 m.GetState(),
		Reason:                m.GetReason(),
		Version:               m.GetVersion(),
		PackageVersion:        m.GetPackageVersion(),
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
		Stale:                 states.OfSite(m).IsSilent(),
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
	}
}

// takenOverRepositoriesOf returns the value of Member.TakenOverRepositories, which is nil if there are no
// patterns.
func takenOverRepositoriesOf(m *adminv1.TreeMember) *[]string {
	if patterns := m.GetShadow().GetRepositories(); len(patterns) > 0 {
		return &patterns
	}
	return nil
}

// modeOf returns the value of Member.Mode.
func modeOf(m *adminv1.TreeMember) string {
	if m.GetShadow() == nil {
		return ""
	}
	return "shadow"
}
