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
	// format changes only if an earlier version would open something by mistake. That version then closes everything.
	format = 1
	// RetryAfter is the pause after the file could not be written.
	RetryAfter = time.Minute
)

// file is the content of the file.
type file struct {
	Format int `json:"format"`
	// Epoch and Version are those of the access table from which the rules are.
	Epoch   string `json:"epoch"`
	Version uint64 `json:"version"`
	pull.Rules
	// Names has the names at headquarters of the repositories that have another name in the registry.
	Names map[string]string `json:"names,omitempty"`
}

// atHeadquarters returns the name of a repository at headquarters. The probe gets the project of the repositories beside it.
func (f file) atHeadquarters(name string) string {
	if repo, renamed := f.Names[name]; renamed {
		return repo
	}
	if dir, isProbe := strings.CutSuffix(name, "/"+probe.Repository); isProbe {
		for here, repo := range f.Names {
			if strings.HasPrefix(here, strings.TrimSuffix(dir, "/library")+"/") { // runtimes add that part for docker.io
				return naming.ProjectOf(repo) + "/" + probe.Repository
			}
		}
	}
	return name
}

// needsLogin is NeedsLogin for a name in the registry. The probe stands for all repositories of its project.
func (f file) needsLogin(name string) bool {
	repo := f.atHeadquarters(name)
	isProbe := strings.HasSuffix(repo, "/"+probe.Repository)
	return f.NeedsLogin(repo) || isProbe && f.ClosesProject(naming.ProjectOf(repo))
}

// Store owns the rules and their file. It is safe for concurrent use.
type Store struct {
	path, group string
	logger      *slog.Logger

	mu       sync.Mutex
	inDoubt  bool
	current  file
	pulls    *registry.EmbeddedPulls // made from current
	state    *treev1.PullState       // made from current
	from     source                  // of the last update
	failedAt time.Time               // when the file could not be written; zero if it is up to date
}

// source identifies what the rules are made from.
type source struct {
	table   *catalogv1.Access
	names   *naming.Names
	renamed uint64
}

// Open reads the file in a directory. If that fails, all repositories need a login until the first update.
func Open(dir, group string, logger *slog.Logger) *Store {
	k := &Store{path: filepath.Join(dir, FileName), group: group, logger: logger}
	f, err := read(k.path)
	if err != nil {
		logger.Warn("the registry refuses anonymous pulls and pull accounts until the agent knows who may pull", "path", k.path, "error", err)
		f = file{Rules: pull.Rules{Login: []string{pattern.Everything}}}
	}
	k.use(f)
	_, err = os.Stat(k.path + doubtSuffix)
	k.inDoubt = err == nil
	return k
}

func read(path string) (f file, _ error) {
	data, err := os.ReadFile(path)
	if errors.Is(err, fs.ErrNotExist) {
		return f, nil
	}
	if err == nil {
		err = json.Unmarshal(data, &f)
	}
	if err == nil && f.Format != format {
		err = fmt.Errorf("it has format %d, and this version reads %d", f.Format, format)
	}
	return f, err
}

// Pulls returns the rules for the registry, or nil if there are none.
func (k *Store) Pulls() *registry.EmbeddedPulls {
	k.mu.Lock()
	defer k.mu.Unlock()
	if k.inDoubt {
		return &registry.EmbeddedPulls{NeedsLogin: func(string) bool { return true }, MayPull: func(_, _ string) bool { return false }}
	}
	return k.pulls
}

// InDoubt returns what SetDoubt has set.
func (k *Store) InDoubt() bool {
	k.mu.Lock()
	defer k.mu.Unlock()
	return k.inDoubt
}

// SetDoubt sets whether the rules may be those of an old backup. If so, the registry refuses anonymous pulls and pull
// accounts, also after a restart.
func (k *Store) SetDoubt(inDoubt bool) {
	k.mu.Lock()
	defer k.mu.Unlock()
	if k.inDoubt == inDoubt {
		return
	}
	k.inDoubt = inDoubt
	// The file only covers the time in which the next agent replays its log.
	if inDoubt {
		_ = os.WriteFile(k.path+doubtSuffix, nil, 0o600)
	} else {
		_ = os.Remove(k.path + doubtSuffix)
	}
}

// State returns what the site reports about the rules.
func (k *Store) State() *treev1.PullState {
	k.mu.Lock()
	defer k.mu.Unlock()
	return k.state
}

// Update takes the rules from a catalog, which must have been replayed. It is cheap if nothing has changed.
func (k *Store) Update(snap *catalog.Snapshot, names *naming.Names) {
	from := source{table: snap.Access(), names: names, renamed: names.Changes()}
	k.mu.Lock()
	defer k.mu.Unlock()
	retry := !k.failedAt.IsZero() && time.Since(k.failedAt) >= RetryAfter
	if from == k.from && !retry {
		return
	}
	k.from = from

	next := k.follow(snap)
	if !next.Empty() {
		// A repository that has left the catalog may still be in the registry, so its name stays.
		next.Names = map[string]string{}
		maps.Copy(next.Names, k.current.Names)
		maps.Copy(next.Names, names.Renamed())
	}
	sameRules := reflect.DeepEqual(next.Rules, k.current.Rules) && maps.Equal(next.Names, k.current.Names)
	sameFile := sameRules && (next.Empty() || next.Epoch == k.current.Epoch)
	if !sameRules {
		k.use(next)
	}
	k.current = next
	if !sameFile || retry {
		k.store()
	}
}

// follow returns what the current rules become under the access table of a catalog.
func (k *Store) follow(snap *catalog.Snapshot) file {
	access := snap.Access()
	current := k.current
	sameEpoch := access.GetEpoch() == current.Epoch
	// A group that has lost its data waits for its parent. And that parent, or this member, may be behind.
	if access == nil || sameEpoch && access.GetVersion() < current.Version {
		return current
	}
	table := pull.TableOf(access)
	next := file{Epoch: access.GetEpoch(), Version: access.GetVersion(), Rules: table.For(snap.GroupConfigs(), k.group)}
	if next.Private && table.ProjectsUnknown {
		next.PublicProjects = current.PublicProjects
	}

	// A new headquarters may lack the settings by accident. So may a restored one, if this group has lost its own table.
	// Only an admin opens a registry again.
	hasSetting := proto.Size(pull.Setting(snap.GroupConfigs(), k.group)) > 0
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

// use makes the registry check some rules.
func (k *Store) use(f file) {
	k.current, k.state, k.pulls = f, f.State(), nil
	if f.Empty() {
		return
	}
	k.pulls = &registry.EmbeddedPulls{
		Accounts: map[string][][]byte{},
		MayPull:  func(account, name string) bool { return f.MayPull(account, f.atHeadquarters(name)) },
	}
	if f.Closes() {
		k.pulls.NeedsLogin = f.needsLogin
	}
	for _, a := range f.Accounts {
		for _, hash := range a.Hashes {
			k.pulls.Accounts[a.Name] = append(k.pulls.Accounts[a.Name], []byte(hash))
		}
	}
}

// store makes the file match the current rules.
func (k *Store) store() {
	k.failedAt = time.Time{}
	err := k.write()
	if err == nil {
		return
	}
	k.failedAt = time.Now()
	k.logger.Warn("the rules for pulls can't be stored; they apply while the agent runs", "path", k.path, "error", err)
	// The old file may open what is closed now. An empty one closes everything, and fits on a full disk.
	if k.current.Closes() {
		_ = os.WriteFile(k.path, nil, 0o600)
	} else {
		_ = os.Remove(k.path)
	}
}

func (k *Store) write() error {
	if k.current.Empty() {
		if err := os.Remove(k.path); !errors.Is(err, fs.ErrNotExist) {
			return err
		}
		return nil
	}
	f := k.current
	f.Format = format
	data, err := json.MarshalIndent(f, "", "  ")
	if err != nil {
		return err
	}
	return atomicfile.Replace(k.path, append(data, '\n'), 0o600)
}
