package problem

import (
	"time"

	"github.com/fanout-io/fanout/internal/names/states"
	"github.com/fanout-io/fanout/internal/text/sentence"
)

// Facts are what an agent knows about a tree. A nil time is not known.
type Facts struct {
	Now             *time.Time
	Groups          []Group // parents come first
	NoRoot          string  // why the agent's own group has no leader
	CutOff          *CutOff
	AccessOpenSince *time.Time // nil if roles apply

	Rollouts                 []Rollout
	Conflicts, HeldDeletions []Ref
}

// CutOff is a group without a connection to headquarters.
type CutOff struct {
	Group string
	Since *time.Time
}

// Ref is a tag that waits for a decision.
type Ref struct {
	Name  string
	Since *time.Time
}

// Rollout is an active or ended rollout. Title, Wave, Phase and Reason are only quoted.
type Rollout struct {
	ID, Title, Wave, Phase, Reason              string
	Since                                       *time.Time
	Ended, Paused, AwaitsApproval, AwaitsCanary bool
	Repositories                                []string
	LeftBehind                                  []string // the groups that its rollback no longer waits for
	StillRunning                                []string // the groups whose clusters run it after its rollback
	MayStillRun                                 []string // those that ran it, and have no current report
	UnknownHealth                               []UnknownHealth
}

// UnknownHealth is a group whose health a wave awaits, and that does not report it.
type UnknownHealth struct {
	Group  string
	Since  time.Time // when the wave began to wait for it
	Reason *sentence.Sentence
}

// Group is the last report of a group.
type Group struct {
	Path, Parent               string
	Top                        bool // the facts do not have its parent
	Answers                    bool // its leader responds
	NoFallback                 bool // it could bypass its parent, but no setting allows that
	State                      states.Site
	LagSeconds                 float64
	Reason                     *sentence.Sentence
	LastContact, DetachedSince *time.Time
	Sites                      []Site

	OpenProjects  []string // private at headquarters, but served here without a login
	MixedProjects []MixedProject
	LostTags      []LostTags

	MissedImages []string // published, but clients repeatedly fail to pull them here
	OnDemand     bool

	Robots           []Robot  // those of each site, the worst first
	IgnoredLogins    []string // the documents whose pull.login an earlier one hides
	UnlistedProjects []string // public, but beyond the limit of such projects
}

// MixedProject is private in one Harbor of headquarters, and public in another.
type MixedProject struct {
	Project             string
	PrivateAt, PublicAt []string
}

// LostTags counts the recent tags that have disappeared from one registry of headquarters, and that others still have.
type LostTags struct {
	Site   string
	Count  uint32
	KeptAt []string
	Since  *time.Time
}

// Site is the last report of a site.
type Site struct {
	Name       string
	State      states.Site
	LagSeconds float64
	Reason     Reason
	Others     []Reason // further problems, such as other reasons for which its registry refuses refs

	// ChangesTags reports whether fanout may change the tags of a repository there.
	ChangesTags func(repository string) bool

	Embedded, FaultySettings, RegistryOpen, ExistingImages bool
	RegistryOpenSince, ExistingSince                       *time.Time
	Disk, RegistryDisk                                     *Disk

	Certificate, HTTPCertificate, RegistryCertificate, Account, Authority, SigningKey Expiry
	CertificateRenews                                                                 bool

	Safekeeping Safekeeping
}

// Safekeeping says how well a member of headquarters is prepared for the loss of its machine.
type Safekeeping struct {
	Reported   bool
	LastBackup time.Time // zero if none was made
	HasRootKey bool
}

// Reason is what a site says about its state. Cause is the exact one, and may be empty.
type Reason struct {
	Cause        string
	Since        *time.Time
	Summary, Fix *sentence.Sentence
}

// Disk is the space of a file system in bytes.
type Disk struct {
	Free, Total int64
	LowSince    time.Time
}

// Expiry is the end of a certificate, a key or an account. A zero field is not known.
type Expiry struct {
	NotAfter        time.Time
	LifetimeSeconds int64
}
