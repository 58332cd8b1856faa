// Package naming translates the names of repositories between the catalog and a site's registry. The two
// differ if the site's configuration has rules in registry.names.
package naming

import (
	"errors"
	"fmt"
	"maps"
	"strings"
	"sync"
	"sync/atomic"

	treev1 "github.com/fanout-io/fanout/proto/fanout/tree/v1"

	"github.com/fanout-io/fanout/internal/names/rename"
	"github.com/fanout-io/fanout/pkg/catalog"
	"github.com/fanout-io/fanout/pkg/config"
)

// ProjectOf returns the project of a repository, which is the part of its name before the first slash.
func ProjectOf(repo string) string {
	project, _, _ := strings.Cut(repo, "/")
	return project
}

// Names maps the repositories of the catalog to their names in this site's registry. Only the registry client
// and the store use the registry's names. All other code uses the names of the catalog. Names is safe for
// concurrent use.
//
// Each name in the registry belongs to one repository of the catalog, which is its owner. If the rules give
// the same name to another repository, that one is refused until the owner is gone, so that neither overwrites
// the other. For example, a rule that renames "nginx" to "library/nginx" makes it collide with the catalog's
// own "library/nginx".
type Names struct {
	// Rules are the rules of registry.names. They are nil if the registry uses the names of the catalog.
	Rules *rename.Map
	// InUse reports whether a repository still needs its name, because it is in the catalog or in the registry.
	InUse func(repo string) (bool, error)

	mu      sync.Mutex
	owners  map[string]string // maps a name in the registry to its owner
	changes atomic.Uint64     // counts the changes of owners
}

// TakenError means that a repository can't be stored in the registry, because another repository has its name there.
type TakenError struct {
	Repository string // the repository of the catalog that is refused
	Name       string // the name that both repositories would have in the registry
	Owner      string // the repository of the catalog that has the name
}

func (e *TakenError) Error() string {
	return fmt.Sprintf("%s and %s would both be %s in this registry", e.Owner, e.Repository, e.Name)
}

// RenameRules compiles the rules of registry.names. It returns nil if the list is empty, or if a rule is
// invalid.
func RenameRules(list []config.Rename) *rename.Map {
	if len(list) == 0 {
		return nil
	}

	rules := make([]rename.Rule, len(list))
	for i, r := range list {
		rules[i] = rename.Rule(r)
	}

	m, problems := rename.New(rules)
	if len(problems) > 0 {
		return nil
	}
	return m
}

// Claim makes a repository the owner of its name in the registry, unless that name already has an owner.
func (n *Names) Claim(repo string) {
	if n.Rules == nil {
		return
	}

	n.mu.Lock()
	defer n.mu.Unlock()
	if n.owners == nil {
		n.owners = map[string]string{}
	}

	name := n.Rules.Name(repo)
	if n.owners[name] == "" {
		n.owners[name] = repo
		n.changes.Add(1)
	}
}

// Owner returns the repository of the catalog that owns a name in the registry. It returns "" if the name has
// no owner.
func (n *Names) Owner(name string) string {
	n.mu.Lock()
	defer n.mu.Unlock()
	return n.owners[name]
}

// Reassign transfers a name in the registry from the repository from to the repository to. It does nothing if
// from is no longer the owner.
func (n *Names) Reassign(name, from, to string) {
	n.mu.Lock()
	defer n.mu.Unlock()
	if n.owners[name] == from {
		n.owners[name] = to
		n.changes.Add(1)
	}
}

// Renamed returns a map from each claimed name in the registry to its owner. The map is a copy. It is empty if
// there are no rules.
func (n *Names) Renamed() map[string]string {
	n.mu.Lock()
	defer n.mu.Unlock()
	return maps.Clone(n.owners)
}

// Changes returns a number that grows whenever the result of Renamed changes.
func (n *Names) Changes() uint64 { return n.changes.Load() }

// IsNameTaken reports whether an error is a TakenError.
func IsNameTaken(err error) bool { return errors.As(err, new(*TakenError)) }

// RulesAt returns the naming rules that a site has reported. It returns nil if the site has none, or if they
// are invalid.
func RulesAt(h *treev1.SiteHealth) *rename.Map {
	var list []config.Rename
	for _, r := range h.GetRegistryNames() {
		list = append(list, config.Rename{Match: r.GetMatch(), As: r.GetAs()})
	}
	return RenameRules(list)
}

// RefAt returns the name that a ref has in the registry of the site h. It returns "" if that is the same name
// as in the catalog.
func RefAt(h *treev1.SiteHealth, ref catalog.Ref) string {
	if len(h.GetRegistryNames()) == 0 {
		return ""
	}
	name := RulesAt(h).Name(ref.Repository)
	if name == ref.Repository {
		return ""
	}
	return name + ":" + ref.Tag
}

// NameHere returns the name of a repository in this site's registry, and may transfer the ownership of that
// name. The result depends on the name's owner:
//
//   - No owner, or repo itself: there is no error, and nothing changes. Only Claim gives a name its first owner.
//   - Another repository that is in use, or whose use can't be checked: the error wraps a *TakenError.
//   - Another repository that is no longer in use: repo becomes the owner.
func (n *Names) NameHere(repo string) (string, error) {
	name := n.Rules.Name(repo)
	owner := n.Owner(name)
	if owner == "" || owner == repo {
		return name, nil
	}

	// If the check fails, the owner keeps the name, so that its images are never overwritten.
	inUse, checkErr := n.InUse(owner)
	if inUse || checkErr != nil {
		return name, errors.Join(checkErr, &TakenError{Repository: repo, Name: name, Owner: owner})
	}
	n.Reassign(name, owner, repo)
	return name, nil
}

// CatalogName returns the repository of the catalog to which a name in the registry belongs. A name without an
// owner belongs to the repository of the same name. But if the rules rename that repository, the name belongs to
// none, and ok is false.
func (n *Names) CatalogName(name string) (_ string, ok bool) {
	if n.Rules == nil {
		return name, true
	}
	if repo := n.Owner(name); repo != "" {
		return repo, true
	}
	keepsItsName := n.Rules.Name(name) == name
	return name, keepsItsName
}

// Tenant returns the repository of the catalog that occupies repo's name in the registry. That is repo itself,
// unless another repository owns the name. Like NameHere, it may make repo the owner.
func (n *Names) Tenant(repo string) string {
	name, err := n.NameHere(repo)
	if IsNameTaken(err) {
		return n.Owner(name)
	}
	return repo
}
