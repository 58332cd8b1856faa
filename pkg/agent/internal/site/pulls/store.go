// Package pulls stores the rules for who may pull from the embedded registry. The package internal/domain/pull
// computes the rules.
//
// The embedded registry keeps running when its agent ends, and it must keep checking pulls while the agent has
// no leader or can't read its databases. So the last known rules are also in a file in the registry's
// directory. The registry asks for the rules before each request, including the requests with which the agent
// delivers images. So the file contains new rules before the registry receives the next image.
package pulls

import (
	"encoding/json"
	"errors"
	"fmt"
	"io/fs"
	"log/slog"
	"maps"
	"os"
	"path/filepath"
	"reflect"
	"slices"
	"strings"
	"sync"
	"time"

	"google.golang.org/protobuf/proto"

	catalogv1 "github.com/fanout-io/fanout/proto/fanout/catalog/v1"
	treev1 "github.com/fanout-io/fanout/proto/fanout/tree/v1"

	"github.com/fanout-io/fanout/internal/domain/pull"
	"github.com/fanout-io/fanout/internal/files/atomicfile"
	"github.com/fanout-io/fanout/internal/names/pattern"
	"github.com/fanout-io/fanout/internal/probe"
	"github.com/fanout-io/fanout/internal/registry"
	"github.com/fanout-io/fanout/pkg/agent/internal/model/naming"
	"github.com/fanout-io/fanout/pkg/catalog"
)

const (
	// FileName is the name of the file in registry.data. It exists only while there are rules or accounts.
	FileName = "pull-rules.json"
	// doubtSuffix is appended to FileName to name an empty file that exists while the rules are in doubt; see
	// [Store.SetDoubt].
	doubtSuffix = ".in-doubt"
	// fileFormat is the version of the file's format. Increase it only if an earlier version of fanout would
	// allow a pull by mistake. A version that finds another format requires a login for all repositories.
	fileFormat = 1
	// RetryAfter is the pause after the file could not be written.
	RetryAfter = time.Minute
)

// rulesFile is the content of the file with the rules.
type rulesFile struct {
	Format int `json:"format"`
	// Epoch and Version identify the access table from which the rules were computed. That table is the part
	// of the catalog that has the roles, grants and pull accounts.
	Epoch   string `json:"epoch"`
	Version uint64 `json:"version"`
	pull.Rules
	// Names maps the name of a repository in the registry to its name at headquarters, if the two differ.
	Names map[string]string `json:"names,omitempty"`
}

// nameAtHeadquarters returns the name that a repository of the registry has at headquarters.
//
// The probe is an image that the registry generates. A node pulls it to test where its pulls go. Names has no
// entry for the probe, so the probe takes the project of a renamed repository in the same directory.
func (f rulesFile) nameAtHeadquarters(name string) string {
	if repo, renamed := f.Names[name]; renamed {
		return repo
	}

	if dir, isProbe := strings.CutSuffix(name, "/"+probe.Repository); isProbe {
		// Container runtimes add "/library" to names of docker.io.
		prefix := strings.TrimSuffix(dir, "/library") + "/"
		for localName, repo := range f.Names {
			if strings.HasPrefix(localName, prefix) {
				return naming.ProjectOf(repo) + "/" + probe.Repository
			}
		}
	}
	return name
}

// needsLogin reports whether a repository needs a login, given its name in the registry. The probe needs a
// login if any repository of its project does.
func (f rulesFile) needsLogin(name string) bool {
	repo := f.nameAtHeadquarters(name)
	if f.NeedsLogin(repo) {
		return true
	}
	isProbe := strings.HasSuffix(repo, "/"+probe.Repository)
	return isProbe && f.RequiresLoginInProject(naming.ProjectOf(repo))
}

// Store owns the rules and their file. It is safe for concurrent use.
type Store struct {
	path, group string
	logger      *slog.Logger

	// mu guards the fields below.
	mu      sync.Mutex
	inDoubt bool
	current rulesFile
	// pulls and state are derived from current.
	pulls *registry.EmbeddedPulls
	state *treev1.PullState
	// lastSource is the input of the last update.
	lastSource source
	// failedAt is when writing the file last failed. It is zero if the file is up to date.
	failedAt time.Time
}

// source identifies the input from which the rules are computed. Equal sources give equal rules.
type source struct {
	table *catalogv1.Access
	names *naming.Names
	// nameChanges is the result of names.Changes.
	nameChanges uint64
}

// Open returns a Store with the rules from the file in dir. If the file exists but can't be read, all
// repositories need a login until the first update.
func Open(dir, group string, logger *slog.Logger) *Store {
	s := &Store{path: filepath.Join(dir, FileName), group: group, logger: logger}
	f, err := readFile(s.path)
	if err != nil {
		logger.Warn("the registry refuses anonymous pulls and pull accounts until the agent knows who may pull",
			"path", s.path, "error", err)
		f = rulesFile{Rules: pull.Rules{Login: []string{pattern.Everything}}}
	}

	s.activate(f)
	_, err = os.Stat(s.path + doubtSuffix)
	s.inDoubt = err == nil
	return s
}

// readFile reads the rules. If the file does not exist, it returns empty rules.
func readFile(path string) (f rulesFile, _ error) {
	data, err := os.ReadFile(path)
	if errors.Is(err, fs.ErrNotExist) {
		return f, nil
	}
	if err != nil {
		return f, err
	}

	if err := json.Unmarshal(data, &f); err != nil {
		return f, err
	}
	if f.Format != fileFormat {
		return f, fmt.Errorf("it has format %d, and this version reads %d", f.Format, fileFormat)
	}
	return f, nil
}

// Pulls returns the rules for the registry, or nil if there are none. While the rules may come from an old
// backup, it returns rules that refuse anonymous pulls and all pull accounts.
func (s *Store) Pulls() *registry.EmbeddedPulls {
	s.mu.Lock()
	defer s.mu.Unlock()
	if s.inDoubt {
		return &registry.EmbeddedPulls{
			NeedsLogin: func(string) bool { return true },
			MayPull:    func(_, _ string) bool { return false },
		}
	}
	return s.pulls
}

// InDoubt reports whether the rules may come from an old backup; see [Store.SetDoubt].
func (s *Store) InDoubt() bool {
	s.mu.Lock()
	defer s.mu.Unlock()
	return s.inDoubt
}

// SetDoubt sets whether the rules may come from an old backup. While that is the case, the registry refuses
// anonymous pulls and pull accounts, even after a restart.
func (s *Store) SetDoubt(inDoubt bool) {
	s.mu.Lock()
	defer s.mu.Unlock()
	if s.inDoubt == inDoubt {
		return
	}
	s.inDoubt = inDoubt

	// Errors are ignored, since the file matters only briefly: after a restart, until the agent has replayed its
	// raft log and calls SetDoubt again.
	if inDoubt {
		_ = os.WriteFile(s.path+doubtSuffix, nil, 0o600)
	} else {
		_ = os.Remove(s.path + doubtSuffix)
	}
}

// State returns what the site reports about the rules.
func (s *Store) State() *treev1.PullState {
	s.mu.Lock()
	defer s.mu.Unlock()
	return s.state
}

// Update computes the rules from a catalog, and stores them. The raft log must have been replayed. Update is
// cheap if nothing has changed.
func (s *Store) Update(snap *catalog.Snapshot, names *naming.Names) {
	src := source{table: snap.Access(), names: names, nameChanges: names.Changes()}
	s.mu.Lock()
	defer s.mu.Unlock()

	lastWriteFailed := !s.failedAt.IsZero()
	retry := lastWriteFailed && time.Since(s.failedAt) >= RetryAfter
	if src == s.lastSource && !retry {
		return
	}
	s.lastSource = src

	next := s.nextRules(snap)
	if !next.Empty() {
		// A repository that has left the catalog may still be in the registry, so its name stays.
		next.Names = map[string]string{}
		maps.Copy(next.Names, s.current.Names)
		maps.Copy(next.Names, names.Renamed())
	}

	sameRules := reflect.DeepEqual(next.Rules, s.current.Rules) && maps.Equal(next.Names, s.current.Names)
	if !sameRules {
		s.activate(next)
		s.persist()
		return
	}

	// Only the epoch or the version has changed. The file, if there is one, is rewritten only for a new epoch.
	fileHasOldEpoch := !next.Empty() && next.Epoch != s.current.Epoch
	s.current = next
	if fileHasOldEpoch || retry {
		s.persist()
	}
}

// nextRules returns the rules that should replace the current rules, given the access table of a catalog.
// There are three cases:
//
//   - The table is missing or older: the current rules stay.
//   - The table may have lost the pull settings by accident: the current rules stay, with updated accounts.
//   - Otherwise the rules come from the table.
func (s *Store) nextRules(snap *catalog.Snapshot) rulesFile {
	access := snap.Access()
	current := s.current

	// The file may be ahead of the catalog. A group that has lost its data has no table until its parent sends one,
	// and a table may be older than the one from which the current rules came.
	isOlder := access.GetEpoch() == current.Epoch && access.GetVersion() < current.Version
	if access == nil || isOlder {
		return current
	}

	table := pull.TableOf(access)
	next := rulesFile{
		Epoch:   access.GetEpoch(),
		Version: access.GetVersion(),
		Rules:   table.For(snap.GroupConfigs(), s.group),
	}
	// next.Private means that a project needs a login unless it is public at headquarters. If headquarters has
	// lost its list of public projects in a restore, keep the list that this site has.
	if next.Private && table.ProjectsUnknown {
		next.PublicProjects = current.PublicProjects
	}

	if !s.mayOpenByAccident(snap) {
		return next
	}

	// The current rules stay, but their accounts are updated. The new table may have lost accounts, too. So
	// keep each current account, unless the table has or revokes an account of that name.
	revoked := table.Revoked()
	for _, a := range current.Accounts {
		if table.Account(a.Name) == nil && !slices.Contains(revoked, a.Name) {
			next.Accounts = append(next.Accounts, a)
		}
	}
	current.Accounts = next.Accounts
	return current
}

// mayOpenByAccident reports whether the rules from a catalog might allow pulls without a login only because its
// table has lost the pull settings. That can happen in a new epoch, which begins when headquarters is replaced or
// restored.
func (s *Store) mayOpenByAccident(snap *catalog.Snapshot) bool {
	switch {
	case snap.Access().GetEpoch() == s.current.Epoch:
		return false
	case s.current.Epoch == "":
		return false // the current rules come from no table, like those that Open sets for a damaged file
	case !s.current.RequiresAnyLogin():
		return false // the registry is open already
	}
	hasExplicitSetting := proto.Size(pull.Setting(snap.GroupConfigs(), s.group)) > 0
	return !hasExplicitSetting
}

// activate makes f the current rules, which the registry checks.
func (s *Store) activate(f rulesFile) {
	s.current = f
	s.state = f.State()
	s.pulls = nil
	if f.Empty() {
		return
	}

	s.pulls = &registry.EmbeddedPulls{
		Accounts: map[string][][]byte{},
		MayPull:  func(account, name string) bool { return f.MayPull(account, f.nameAtHeadquarters(name)) },
	}
	if f.RequiresAnyLogin() {
		s.pulls.NeedsLogin = f.needsLogin
	}
	for _, a := range f.Accounts {
		for _, hash := range a.Hashes {
			s.pulls.Accounts[a.Name] = append(s.pulls.Accounts[a.Name], []byte(hash))
		}
	}
}

// persist writes the current rules to the file. If that fails, it makes sure that the old rules are not loaded
// after a restart.
func (s *Store) persist() {
	s.failedAt = time.Time{}
	err := s.writeFile()
	if err == nil {
		return
	}

	s.failedAt = time.Now()
	s.logger.Warn("the rules for pulls can't be stored; they apply while the agent runs", "path", s.path, "error", err)
	// The old file may allow pulls that are refused now, so empty it. That works even on a full disk. Open
	// treats an empty file as damaged, and then requires a login for all repositories.
	if s.current.RequiresAnyLogin() {
		_ = os.WriteFile(s.path, nil, 0o600)
	} else {
		_ = os.Remove(s.path)
	}
}

// writeFile replaces the file with the current rules, or removes it if there are none.
func (s *Store) writeFile() error {
	if s.current.Empty() {
		if err := os.Remove(s.path); !errors.Is(err, fs.ErrNotExist) {
			return err
		}
		return nil
	}

	f := s.current
	f.Format = fileFormat
	data, err := json.MarshalIndent(f, "", "  ")
	if err != nil {
		return err
	}
	return atomicfile.Replace(s.path, append(data, '\n'), 0o600)
}
