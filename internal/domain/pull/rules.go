// Package pull decides who may pull from the registries of a group. Its functions depend only on their arguments.
//
// Headquarters owns three inputs. It keeps them in the access table, a part of the catalog that every group stores:
//
//   - The Group documents define which repositories need a login at which groups.
//   - The list of public projects. All other projects count as private, so a group that lacks the list exposes
//     nothing by mistake.
//   - The pull accounts, each with one or two secrets.
//
// A registry checks a secret against its bcrypt hash. That hash goes only to the groups at which the account can
// be valid, and to the groups above them. The account itself goes to all groups, so it contains only a checksum
// of the hash.
//
// A secret ends by a revocation, like a certificate. After headquarters is restored from a backup, the groups below
// send their revocations back to it. So a secret stays invalid even if the backup still contains it.
//
// The function For computes the Rules of one group from these inputs. A site keeps the rules in a file beside its
// registry.
package pull

import (
	"fmt"
	"hash/crc32"
	"slices"
	"strings"

	"google.golang.org/protobuf/proto"

	catalogv1 "github.com/fanout-io/fanout/proto/fanout/catalog/v1"
	treev1 "github.com/fanout-io/fanout/proto/fanout/tree/v1"

	"github.com/fanout-io/fanout/internal/names/pattern"
	"github.com/fanout-io/fanout/pkg/catalog"
)

// These are the values of pull.private in a Group document. The key decides how a group treats the
// repositories of projects that are private at headquarters.
const (
	PrivateReport = "report" // they need no login, and that is listed as a problem
	PrivateOpen   = "open"   // they need no login, on purpose
	PrivateLogin  = "login"  // they need a login
)

// Setting returns the effective value of the section "pull" for a group. Each key in the section comes from
// the first document that selects the group and sets that key.
func Setting(documents *catalogv1.GroupConfigs, group string) *catalogv1.PullRules {
	s := &catalogv1.PullRules{}
	for _, c := range documents.GetConfigs() {
		if c.GetPull() == nil || !catalog.MatchPatterns(c.GetGroups(), nil /* exclude */, group) {
			continue
		}

		if s.Private == "" {
			s.Private = c.GetPull().GetPrivate()
		}
		if s.Login == nil {
			s.Login = c.GetPull().GetLogin()
		}
	}
	return s
}

// IgnoredLogins finds the documents whose pull.login has no effect at a group. Only the first document that
// sets this key for the group counts, and first is its name. ignored names each later document whose patterns
// the first document does not cover.
func IgnoredLogins(documents *catalogv1.GroupConfigs, group string) (first string, ignored []string) {
	var firstPatterns []string
	for _, c := range documents.GetConfigs() {
		login := c.GetPull().GetLogin()
		if login == nil || !catalog.MatchPatterns(c.GetGroups(), nil /* exclude */, group) {
			continue
		}

		switch {
		case first == "":
			first = c.GetName()
			firstPatterns = login.GetPatterns()
		case len(firstPatterns) == 0:
			// An empty list in the first document exempts the group on purpose, so report no later document.
		case !pattern.Covers(firstPatterns, login.GetPatterns()):
			ignored = append(ignored, c.GetName())
		}
	}
	return first, ignored
}

// RequiresLogin reports whether a setting requires a login for at least one repository.
func RequiresLogin(s *catalogv1.PullRules) bool {
	return s.GetPrivate() == PrivateLogin || len(s.GetLogin().GetPatterns()) > 0
}

// AnyRequiresLogin reports whether any of the documents requires a login for at least one repository.
func AnyRequiresLogin(documents *catalogv1.GroupConfigs) bool {
	return slices.ContainsFunc(documents.GetConfigs(), func(c *catalogv1.GroupConfig) bool { return RequiresLogin(c.GetPull()) })
}

// NeedsProjects reports whether one of the documents depends on which projects are public at headquarters.
func NeedsProjects(documents *catalogv1.GroupConfigs) bool {
	return slices.ContainsFunc(documents.GetConfigs(), func(c *catalogv1.GroupConfig) bool {
		return c.GetPull().GetPrivate() == PrivateLogin
	})
}

// LosesLogins reports whether replacing the access table old with next may drop a login requirement. It
// returns false only if next keeps each document of old that requires a login, with the same groups and the
// same section "pull".
func LosesLogins(old, next *catalogv1.Access) bool {
	var oldConfigs, nextConfigs catalogv1.GroupConfigs
	// Documents that can't be decoded do not apply, so the errors are ignored.
	_ = proto.Unmarshal(old.GetGroupConfigs(), &oldConfigs)
	_ = proto.Unmarshal(next.GetGroupConfigs(), &nextConfigs)

	for _, c := range oldConfigs.GetConfigs() {
		if RequiresLogin(c.GetPull()) && !containsSameRules(&nextConfigs, c) {
			return true
		}
	}
	return false
}

// containsSameRules reports whether one of the documents has the same groups and the same section "pull" as c.
func containsSameRules(documents *catalogv1.GroupConfigs, c *catalogv1.GroupConfig) bool {
	return slices.ContainsFunc(documents.GetConfigs(), func(other *catalogv1.GroupConfig) bool {
		return slices.Equal(c.GetGroups(), other.GetGroups()) && proto.Equal(c.GetPull(), other.GetPull())
	})
}

// Rules defines who may pull at one group. Repositories are named as at headquarters. The zero value requires
// no login.
//
// The JSON form is part of a file that both later and earlier versions must read. An earlier version ignores a
// new field, so a new field must not restrict anything.
type Rules struct {
	// If Private is true, a repository needs a login unless its project is in PublicProjects, which is sorted.
	Private        bool     `json:"private,omitempty"`
	PublicProjects []string `json:"publicProjects,omitempty"`
	// Login holds the patterns of the repositories that need a login even if their project is public.
	Login []string `json:"login,omitempty"`
	// Accounts are the pull accounts that are valid at the group.
	Accounts []Account `json:"accounts,omitempty"`
}

// Account is a pull account in the form that a registry needs to check a login.
type Account struct {
	Name         string   `json:"name"`
	Repositories []string `json:"repositories"`
	// Hashes are the bcrypt hashes of its valid secrets.
	Hashes []string `json:"hashes"`
}

// For returns the rules of a group. They combine the given Group documents with the public projects and the
// accounts in t. It leaves out accounts for which t has no hash, since their logins can't be checked.
func (t Table) For(documents *catalogv1.GroupConfigs, group string) Rules {
	setting := Setting(documents, group)
	rules := Rules{Private: setting.GetPrivate() == PrivateLogin, Login: setting.GetLogin().GetPatterns()}
	if rules.Private {
		rules.PublicProjects = t.PublicProjects
	}

	for _, a := range t.Accounts {
		if !ValidAt(a, group) {
			continue
		}

		account := Account{Name: a.GetName(), Repositories: a.GetRepositories()}
		for _, hash := range t.hashesOf(a) {
			account.Hashes = append(account.Hashes, string(hash))
		}
		if len(account.Hashes) > 0 {
			rules.Accounts = append(rules.Accounts, account)
		}
	}
	return rules
}

// For returns the rules of a group according to a snapshot of the catalog.
func For(snap *catalog.Snapshot, group string) Rules {
	return TableOf(snap.Access()).For(snap.GroupConfigs(), group)
}

// RequiresAnyLogin reports whether at least one repository needs a login.
func (r Rules) RequiresAnyLogin() bool { return r.Private || len(r.Login) > 0 }

// Empty reports whether the rules require no login and have no account.
func (r Rules) Empty() bool { return !r.RequiresAnyLogin() && len(r.Accounts) == 0 }

// NeedsLogin reports whether a repository can't be pulled without a login. There are two reasons for that: its
// project is private, or a pattern in r.Login matches it.
func (r Rules) NeedsLogin(repository string) bool {
	project, _, inProject := strings.Cut(repository, "/")
	_, listed := slices.BinarySearch(r.PublicProjects, project)
	isPublic := inProject && listed // a repository without a project counts as private
	if r.Private && !isPublic {
		return true
	}
	return r.AlwaysNeedsLogin(repository)
}

// RequiresLoginInProject reports whether any repository of a project needs a login, including repositories
// that do not exist yet.
func (r Rules) RequiresLoginInProject(project string) bool {
	isPrivate := r.Private && !slices.Contains(r.PublicProjects, project)
	return isPrivate || reachesSubtree(r.Login, project)
}

// reachesSubtree reports whether one of the patterns can match path, or a name below it.
func reachesSubtree(patterns []string, path string) bool {
	for _, p := range patterns {
		// Expand the braces, as in "{a,b}/**", and test each alternative by itself.
		for _, alternative := range pattern.Alternatives(p) {
			if pattern.Overlap(alternative, path+"/**") {
				return true
			}
		}
	}
	return false
}

// AlwaysNeedsLogin reports whether a repository needs a login even if its project is public.
func (r Rules) AlwaysNeedsLogin(repository string) bool {
	return catalog.MatchPatterns(r.Login, nil /* exclude */, repository)
}

// MayPull reports whether the account with the given name may pull from a repository.
func (r Rules) MayPull(account, repository string) bool {
	return slices.ContainsFunc(r.Accounts, func(a Account) bool {
		return a.Name == account && catalog.MatchPatterns(a.Repositories, nil /* exclude */, repository)
	})
}

// State returns the summary of the rules that a site reports to the groups above. Those groups compute the
// checksum too and compare the two, so the way to compute it must not change. Empty rules have the checksum 0.
func (r Rules) State() *treev1.PullState {
	state := &treev1.PullState{Private: r.Private, Login: r.Login}
	if r.Empty() {
		return state
	}

	sum := crc32.NewIEEE()
	fmt.Fprintf(sum, "%t %q %q", r.Private, r.PublicProjects, r.Login)
	for _, a := range r.Accounts {
		fmt.Fprintf(sum, " %q %q %q", a.Name, a.Repositories, a.Hashes)
	}
	state.Checksum = sum.Sum32()
	return state
}
