// Package pullrobot decides which robots of a Harbor represent pull accounts, and what they may pull. A pull
// account is a name and a secret with which nodes may pull, and its robot has the same name. The package does
// no I/O.
//
// Only an administrator of Harbor can change a robot. So "harbor setup" changes the robots, and the agent only
// reports how they differ from their accounts. Both use Compare, so that the command fixes the differences
// that the agent reports.
//
// Harbor never returns a stored secret. So the command checks a secret against the account, and then records
// in the robot's description when that secret was created. This description is the only durable state.
//
// There are two kinds of robots. A robot that the command has created is "marked" by its description, and the
// command manages it. A robot that was made by hand at headquarters is the "original" of its account, and
// keeps its rights.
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

// The description of a robot that "harbor setup" manages consists of markStart and a group, followed either by
// markSecret and a time, or by markUnfinished.
const (
	markStart      = "pull account of fanout at "
	markSecret     = ", with its secret of "
	markUnfinished = ", still without its secret"
)

// Mark is the information in the description of a robot that "harbor setup" manages.
type Mark struct {
	// Group is the group for which the robot was set up.
	Group string
	// Secret identifies the robot's secret by the time at which headquarters got it. It is zero until the robot
	// has a secret.
	Secret time.Time
}

// String returns the mark as the description of a robot.
func (m Mark) String() string {
	if m.Secret.IsZero() {
		return markStart + m.Group + markUnfinished
	}
	return markStart + m.Group + markSecret + m.Secret.UTC().Format(time.RFC3339Nano)
}

// MarkOf returns the mark of a robot. It returns false if "harbor setup" does not manage the robot.
func MarkOf(r *harbor.Robot) (Mark, bool) {
	rest, marked := strings.CutPrefix(r.Description, markStart)
	if !marked {
		return Mark{}, false
	}

	// rest is a group with one of two endings. An unfinished mark leaves stamp empty.
	rest = strings.TrimSuffix(rest, markUnfinished)
	group, stamp, _ := strings.Cut(rest, markSecret)
	secret, _ := time.Parse(time.RFC3339Nano, stamp) // the time is zero if the description has none
	return Mark{Group: group, Secret: secret}, true
}

// A robot that was made by hand keeps its description, and gets a record at the end of it. The record consists
// of recordStart, the time of the secret, and "]".
const recordStart = "[fanout: has the pull account's secret of "

// RecordedSecret identifies the secret that a robot had at the last "harbor setup". It returns the time at
// which headquarters got that secret, as recorded in the robot's description, or the zero time if nothing is
// recorded.
func RecordedSecret(r *harbor.Robot) time.Time {
	if mark, marked := MarkOf(r); marked {
		return mark.Secret
	}
	_, secret := cutRecord(r.Description)
	return secret
}

// WithRecord returns the description of a robot that was made by hand, with a record of the time of its
// secret. It replaces an earlier record.
func WithRecord(description string, secret time.Time) string {
	remainder, _ := cutRecord(description)
	record := recordStart + secret.UTC().Format(time.RFC3339Nano) + "]"
	return strings.TrimSpace(remainder + " " + record)
}

// cutRecord returns a description without its record, and the time in that record.
func cutRecord(description string) (remainder string, secret time.Time) {
	before, rest, _ := strings.Cut(description, recordStart)
	stamp, after, _ := strings.Cut(rest, "]")
	secret, _ = time.Parse(time.RFC3339Nano, stamp) // the time is zero if there is no record
	return strings.TrimSpace(before) + after, secret
}

// hasSecret reports whether an account still has the secret that was created at the given time.
func hasSecret(a *catalogv1.PullAccount, created time.Time) bool {
	return slices.ContainsFunc(a.GetSecrets(), func(s *catalogv1.PullSecret) bool {
		return s.GetCreatedAt().AsTime().Equal(created)
	})
}

// oldestSecretTime returns when the oldest valid secret of an account was created, or the zero time if it has
// none.
func oldestSecretTime(a *catalogv1.PullAccount) time.Time {
	if len(a.GetSecrets()) == 0 {
		return time.Time{}
	}
	return a.GetSecrets()[0].GetCreatedAt().AsTime()
}

// Site holds the data about pull accounts that a site with a Harbor has.
type Site struct {
	// Group is the group of the site.
	Group string
	// Accounts are the pull accounts of the whole fabric, and Revoked are the names of the accounts that were
	// revoked.
	Accounts []*catalogv1.PullAccount
	Revoked  []string
	// RevokedUntil maps the name of an account to a time. The account's secrets that were created up to that
	// time are revoked.
	RevokedUntil map[string]*timestamppb.Timestamp
	// Layout maps the projects of headquarters to the projects of the site's Harbor.
	Layout Layout
}

// SiteOf returns the Site of a group for a table of pull accounts. It does not set Layout.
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

// Names returns the names of all accounts, including the revoked ones.
func (s Site) Names() []string {
	names := slices.Clone(s.Revoked)
	for _, a := range s.Accounts {
		names = append(names, a.GetName())
	}
	return names
}

// EndReason returns why a robot must no longer work, or "" if it may. A robot whose account is unknown to the
// site may still work, because the site's group may not have received the accounts yet.
func (s Site) EndReason(r *harbor.Robot) string {
	if slices.Contains(s.Revoked, r.Name) {
		return "its pull account is revoked"
	}

	// The other reasons only apply to a robot that "harbor setup" manages.
	mark, marked := MarkOf(r)
	if !marked {
		return ""
	}

	account := s.Account(r.Name)
	switch {
	case account == nil: // the account is unknown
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

// IsTooWide reports whether a robot has more rights than its account. A marked robot may only pull, and a
// robot that was made by hand may also list and read.
func (s Site) IsTooWide(r *harbor.Robot) bool {
	account := s.Account(r.Name)
	projects, onlyPulls := r.Pulls()
	for _, project := range projects {
		if !s.Layout.Allows(account, project) {
			return true
		}
	}

	if _, marked := MarkOf(r); marked {
		return !onlyPulls
	}
	return mayWrite(r)
}

// mayWrite reports whether a robot may do anything other than pull, list and read.
func mayWrite(r *harbor.Robot) bool {
	for _, permission := range r.Permissions {
		for _, access := range permission.Access {
			onlyReads := access.Action == "pull" || access.Action == "list" || access.Action == "read"
			if !onlyReads {
				return true
			}
		}
	}
	return false
}

// Checksum returns a checksum of the data that can revoke or restrict a robot, or 0 if there is no such data:
//   - the names of the revoked accounts;
//   - the name, the repositories and the time of the oldest secret of each account that is valid in the group.
//
// The algorithm must not change, because the groups above a site compare their own result with the site's.
func (s Site) Checksum() uint32 {
	sum := crc32.NewIEEE()
	for _, name := range s.Revoked {
		fmt.Fprintf(sum, "%q ", name)
	}
	for _, a := range s.Accounts {
		if pull.ValidAt(a, s.Group) {
			fmt.Fprintf(sum, "%q %q %d ", a.GetName(), a.GetRepositories(), oldestSecretTime(a).UnixNano())
		}
	}
	return sum.Sum32()
}

// FullChecksum is like Checksum, but also covers the second secret that an account has during a rotation,
// since that secret can be withdrawn.
func (s Site) FullChecksum() uint32 {
	sum := s.Checksum()
	for _, a := range s.Accounts {
		secrets := a.GetSecrets() // the oldest is first
		isRotating := len(secrets) > 1
		if isRotating && pull.ValidAt(a, s.Group) {
			sum = crc32.Update(sum, crc32.IEEETable, secrets[1].GetHashSum())
		}
	}
	return sum
}

// IsProjectRobot reports whether a login names a robot that belongs to a single project, and not to the whole
// Harbor. Such a login ends with "project+name".
func IsProjectRobot(login string) bool { return strings.Contains(login, "+") }

// MayBelongTo reports whether a login can name a robot of the given project, whatever Harbor's prefix is.
func MayBelongTo(login, project string) bool { return strings.Contains(login, project+"+") }
