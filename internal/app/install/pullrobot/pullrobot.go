// Package pullrobot decides which robots of a Harbor stand for pull accounts, and what they may pull. It is pure.
//
// Only an administrator of Harbor can change a robot. So "harbor setup" changes them, and the agent only reports how they
// differ. Both judge with Compare, so that the command ends what the agent reports.
//
// Harbor never shows a secret. So the command checks one against the account, and records in the robot's description which
// secret it was. That description is the only durable state. A robot that the command has created is marked, and belongs
// to it. A robot that was made by hand at headquarters is the original of its account, and keeps its rights.
package pullrobot

import (
	"fmt"
	"hash/crc32"
	"slices"
	"strings"
	"time"

	"google.golang.org/protobuf/types/known/timestamppb"

	catalogv1 "github.com/fanout-io/fanout/proto/fanout/catalog/v1"

	"github.com/fanout-io/fanout/internal/domain/pull"
	"github.com/fanout-io/fanout/pkg/harbor"
)

// The description of a robot that "harbor setup" manages is markStart, a group, and one of the other two.
const (
	markStart      = "pull account of fanout at "
	markSecret     = ", with its secret of "
	markUnfinished = ", still without its secret"
)

// Mark is what the description of a robot says about it.
type Mark struct {
	Group string
	// Secret is when headquarters got the secret that the robot has. It is zero until the robot has one.
	Secret time.Time
}

// String returns the description.
func (m Mark) String() string {
	if m.Secret.IsZero() {
		return markStart + m.Group + markUnfinished
	}
	return markStart + m.Group + markSecret + m.Secret.UTC().Format(time.RFC3339Nano)
}

// MarkOf returns the mark of a robot, and false if somebody else has made the robot.
func MarkOf(r *harbor.Robot) (Mark, bool) {
	rest, marked := strings.CutPrefix(r.Description, markStart)
	if !marked {
		return Mark{}, false
	}
	group, stamp, _ := strings.Cut(strings.TrimSuffix(rest, markUnfinished), markSecret)
	secret, _ := time.Parse(time.RFC3339Nano, stamp) // zero if there is none
	return Mark{Group: group, Secret: secret}, true
}

// recordStart and "]" enclose the time of the secret, at the end of the description of a robot that was made by hand.
const recordStart = "[fanout: has the pull account's secret of "

// RecordedSecret returns when headquarters got the secret that "harbor setup" has last seen in a robot, or the zero time.
func RecordedSecret(r *harbor.Robot) time.Time {
	if mark, marked := MarkOf(r); marked {
		return mark.Secret
	}
	_, secret := cutRecord(r.Description)
	return secret
}

// WithRecord returns the description of a robot that was made by hand, with the time of its secret.
func WithRecord(description string, secret time.Time) string {
	own, _ := cutRecord(description)
	return strings.TrimSpace(own + " " + recordStart + secret.UTC().Format(time.RFC3339Nano) + "]")
}

func cutRecord(description string) (remainder string, secret time.Time) {
	before, rest, _ := strings.Cut(description, recordStart)
	stamp, after, _ := strings.Cut(rest, "]")
	secret, _ = time.Parse(time.RFC3339Nano, stamp) // zero if there is none
	return strings.TrimSpace(before) + after, secret
}

// hasSecret reports whether an account still has the secret that was created at a time.
func hasSecret(a *catalogv1.PullAccount, created time.Time) bool {
	return slices.ContainsFunc(a.GetSecrets(), func(s *catalogv1.PullSecret) bool { return s.GetCreatedAt().AsTime().Equal(created) })
}

func oldestSecret(a *catalogv1.PullAccount) time.Time {
	if len(a.GetSecrets()) == 0 {
		return time.Time{}
	}
	return a.GetSecrets()[0].GetCreatedAt().AsTime()
}

// Site is what a site with a Harbor knows about pull accounts.
type Site struct {
	Group string
	// Accounts are those of the whole tree, and Revoked are the names of those that have ended.
	Accounts []*catalogv1.PullAccount
	Revoked  []string
	// RevokedUntil has a time for each account. Its secrets that were created up to that time are revoked.
	RevokedUntil map[string]*timestamppb.Timestamp
	Layout       Layout
}

// SiteOf returns what a site of a group knows from a table, without its Layout.
func SiteOf(t pull.Table, group string) Site {
	return Site{Group: group, Accounts: t.Accounts, Revoked: t.Revoked(), RevokedUntil: t.RevokedUntil()}
}

// Account returns the account with a name, or nil.
func (s Site) Account(name string) *catalogv1.PullAccount {
	for _, a := range s.Accounts {
		if a.GetName() == name {
			return a
		}
	}
	return nil
}

// Names returns the names of all accounts, also of the revoked ones.
func (s Site) Names() []string {
	names := slices.Clone(s.Revoked)
	for _, a := range s.Accounts {
		names = append(names, a.GetName())
	}
	return names
}

// EndReason returns why a robot must not work any more, or "". An account that the site does not know has not ended: its group
// may have no data yet.
func (s Site) EndReason(r *harbor.Robot) string {
	mark, marked := MarkOf(r)
	switch account := s.Account(r.Name); {
	case slices.Contains(s.Revoked, r.Name):
		return "its pull account is revoked"
	case !marked || account == nil:
		return ""
	case !pull.ValidAt(account, s.Group):
		return "its pull account is not valid at " + s.Group
	case mark.Secret.IsZero():
		return "it has not got its secret"
	case !hasSecret(account, mark.Secret):
		return "its secret is revoked"
	}
	return ""
}

// IsTooWide reports whether a robot may do more than its account. One that was made by hand may also list and read.
func (s Site) IsTooWide(r *harbor.Robot) bool {
	account := s.Account(r.Name)
	projects, onlyPulls := r.Pulls()
	if slices.ContainsFunc(projects, func(p string) bool { return !s.Layout.Allows(account, p) }) {
		return true
	}
	if _, marked := MarkOf(r); marked {
		return !onlyPulls
	}
	writes := func(a harbor.Access) bool { return a.Action != "pull" && a.Action != "list" && a.Action != "read" }
	return slices.ContainsFunc(r.Permissions, func(p harbor.Permission) bool { return slices.ContainsFunc(p.Access, writes) })
}

// Checksum covers all about the accounts that can end or narrow a robot. It is 0 if there is nothing. The groups above
// compare it with the one that a site reports, so the way to compute it must not change.
func (s Site) Checksum() uint32 {
	sum := crc32.NewIEEE()
	for _, name := range s.Revoked {
		fmt.Fprintf(sum, "%q ", name)
	}
	for _, a := range s.Accounts {
		if pull.ValidAt(a, s.Group) {
			fmt.Fprintf(sum, "%q %q %d ", a.GetName(), a.GetRepositories(), oldestSecret(a).UnixNano())
		}
	}
	return sum.Sum32()
}

// FullChecksum is like Checksum, but also covers second secrets, which can be withdrawn.
func (s Site) FullChecksum() uint32 {
	sum := s.Checksum()
	for _, a := range s.Accounts {
		if secrets := a.GetSecrets(); len(secrets) > 1 && pull.ValidAt(a, s.Group) {
			sum = crc32.Update(sum, crc32.IEEETable, secrets[1].GetHashSum())
		}
	}
	return sum
}

// IsProjectRobot reports whether a login is that of a project's robot, and not of one for the whole Harbor.
func IsProjectRobot(login string) bool { return strings.Contains(login, "+") }

// MayBelongTo reports whether a login can be that of a project's robot, whatever Harbor's prefix is.
func MayBelongTo(login, project string) bool { return strings.Contains(login, project+"+") }
