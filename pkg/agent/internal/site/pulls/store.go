// Package pulls keeps the rules that say who may pull from the embedded registry. internal/domain/pull decides them.
//
// The registry outlives its agent, and must keep checking while the agent has no leader or can't read its databases. So
// the last known rules are also in a file beside the registry. The registry asks for the rules before each request,
// including those with which the agent delivers. So the file has new rules before the registry has the next image.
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
	// doubtSuffix makes the name of an empty file that exists while the rules are in doubt.
	doubtSuffix = ".in-doubt"
	// fileFormat changes only if an earlier version would open something by mistake. That version then closes everything.
	fileFormat = 1
	// RetryAfter is the pause after the file could not be written.
	RetryAfter = time.Minute
)

// rulesFile is the content of the file.
type rulesFile struct {
	Format int `json:"format"`
	// Epoch and Version are those of the access table from which the rules are.
	Epoch   string `json:"epoch"`
	Version uint64 `json:"version"`
	pull.Rules
	// Names has the names at headquarters of the repositories that have another name in the registry.
	Names map[string]string `json:"names,omitempty"`
}

// nameAtHeadquarters returns the name of a repository at headquarters. The probe gets the project of the repositories beside it.
func (f rulesFile) nameAtHeadquarters(name string) string {
	if repo, renamed := f.Names[name]; renamed {
		return repo
	}
	if dir, isProbe := strings.CutSuffix(name, "/"+probe.Repository); isProbe {
		for localName, repo := range f.Names {
			if strings.HasPrefix(localName, strings.TrimSuffix(dir, "/library")+"/") { // runtimes add that part for docker.io
				return naming.ProjectOf(repo) + "/" + probe.Repository
			}
		}
	}
	return name
}

// needsLogin is NeedsLogin for a name in the registry. The probe stands for all repositories of its project.
func (f rulesFile) needsLogin(name string) bool {
	repo := f.nameAtHeadquarters(name)
	isProbe := strings.HasSuffix(repo, "/"+probe.Repository)
	return f.NeedsLogin(repo) || isProbe && f.ClosesProject(naming.ProjectOf(repo))
}

// Store owns the rules and their file. It is safe for concurrent use.
type Store struct {
	path, group string
	logger      *slog.Logger

	mu         sync.Mutex
	inDoubt    bool
	current    rulesFile
	pulls      *registry.EmbeddedPulls // made from current
	state      *treev1.PullState       // made from current
	lastSource source                  // of the last update
	failedAt   time.Time               // when the file could not be written; zero if it is up to date
}

// source identifies what the rules are made from.
type source struct {
	table       *catalogv1.Access
	names       *naming.Names
	nameChanges uint64
}

// Open reads the file in a directory. If that fails, all repositories need a login until the first update.
func Open(dir, group string, logger *slog.Logger) *Store {
	s := &Store{path: filepath.Join(dir, FileName), group: group, logger: logger}
	f, err := readFile(s.path)
	if err != nil {
		logger.Warn("the registry refuses anonymous pulls and pull accounts until the agent knows who may pull", "path", s.path, "error", err)
		f = rulesFile{Rules: pull.Rules{Login: []string{pattern.Everything}}}
	}
	s.activate(f)
	_, err = os.Stat(s.path + doubtSuffix)
	s.inDoubt = err == nil
	return s
}

func readFile(path string) (f rulesFile, _ error) {
	data, err := os.ReadFile(path)
	if errors.Is(err, fs.ErrNotExist) {
		return f, nil
	}
	if err == nil {
		err = json.Unmarshal(data, &f)
	}
	if err == nil && f.Format != fileFormat {
		err = fmt.Errorf("it has format %d, and this version reads %d", f.Format, fileFormat)
	}
	return f, err
}

// Pulls returns the rules for the registry, or nil if there are none.
func (s *Store) Pulls() *registry.EmbeddedPulls {
	s.mu.Lock()
	defer s.mu.Unlock()
	if s.inDoubt {
		return &registry.EmbeddedPulls{NeedsLogin: func(string) bool { return true }, MayPull: func(_, _ string) bool { return false }}
	}
	return s.pulls
}

// InDoubt returns what SetDoubt has set.
func (s *Store) InDoubt() bool {
	s.mu.Lock()
	defer s.mu.Unlock()
	return s.inDoubt
}

// SetDoubt sets whether the rules may be those of an old backup. If so, the registry refuses anonymous pulls and pull
// accounts, also after a restart.
func (s *Store) SetDoubt(inDoubt bool) {
	s.mu.Lock()
	defer s.mu.Unlock()
	if s.inDoubt == inDoubt {
		return
	}
	s.inDoubt = inDoubt
	// The file only covers the time in which the next agent replays its log.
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

// Update takes the rules from a catalog, which must have been replayed. It is cheap if nothing has changed.
func (s *Store) Update(snap *catalog.Snapshot, names *naming.Names) {
	src := source{table: snap.Access(), names: names, nameChanges: names.Changes()}
	s.mu.Lock()
	defer s.mu.Unlock()
	retry := !s.failedAt.IsZero() && time.Since(s.failedAt) >= RetryAfter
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
	sameFile := sameRules && (next.Empty() || next.Epoch == s.current.Epoch)
	if !sameRules {
		s.activate(next)
	}
	s.current = next
	if !sameFile || retry {
		s.persist()
	}
}

// nextRules returns what the current rules become under the access table of a catalog.
func (s *Store) nextRules(snap *catalog.Snapshot) rulesFile {
	access := snap.Access()
	current := s.current
	sameEpoch := access.GetEpoch() == current.Epoch
	// A group that has lost its data waits for its parent. And that parent, or this member, may be behind.
	if access == nil || sameEpoch && access.GetVersion() < current.Version {
		return current
	}
	table := pull.TableOf(access)
	next := rulesFile{Epoch: access.GetEpoch(), Version: access.GetVersion(), Rules: table.For(snap.GroupConfigs(), s.group)}
	if next.Private && table.ProjectsUnknown {
		next.PublicProjects = current.PublicProjects
	}

	// A new headquarters may lack the settings by accident. So may a restored one, if this group has lost its own table.
	// Only an admin opens a registry again.
	hasSetting := proto.Size(pull.Setting(snap.GroupConfigs(), s.group)) > 0
	wasDamaged := current.Epoch == ""
	if sameEpoch || hasSetting || wasDamaged || !current.Closes() {
		return next
	}
	// It may lack accounts, too. Those that it knows follow its changes and its revocations.
	revoked := table.Revoked()
	for _, a := range current.Accounts {
		if table.Account(a.Name) == nil && !slices.Contains(revoked, a.Name) {
			next.Accounts = append(next.Accounts, a)
		}
	}
	current.Accounts = next.Accounts
	return current
}

// activate makes the registry check some rules.
func (s *Store) activate(f rulesFile) {
	s.current, s.state, s.pulls = f, f.State(), nil
	if f.Empty() {
		return
	}
	s.pulls = &registry.EmbeddedPulls{
		Accounts: map[string][][]byte{},
		MayPull:  func(account, name string) bool { return f.MayPull(account, f.nameAtHeadquarters(name)) },
	}
	if f.Closes() {
		s.pulls.NeedsLogin = f.needsLogin
	}
	for _, a := range f.Accounts {
		for _, hash := range a.Hashes {
			s.pulls.Accounts[a.Name] = append(s.pulls.Accounts[a.Name], []byte(hash))
		}
	}
}

// persist makes the file match the current rules.
func (s *Store) persist() {
	s.failedAt = time.Time{}
	err := s.writeFile()
	if err == nil {
		return
	}
	s.failedAt = time.Now()
	s.logger.Warn("the rules for pulls can't be stored; they apply while the agent runs", "path", s.path, "error", err)
	// The old file may open what is closed now. An empty one closes everything, and fits on a full disk.
	if s.current.Closes() {
		_ = os.WriteFile(s.path, nil, 0o600)
	} else {
		_ = os.Remove(s.path)
	}
}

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
