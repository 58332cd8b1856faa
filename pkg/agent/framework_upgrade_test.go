// This file has sites that take upgrades through the tree, and a launcher for them in virtual time.

package agent

import (
	"context"
	"crypto/ed25519"
	"errors"
	"fmt"
	"log/slog"
	"os"
	"path/filepath"
	"slices"
	"strings"
	"sync"
	"testing"
	"time"

	"github.com/fanout-io/fanout/internal/env"
	"github.com/fanout-io/fanout/internal/names/upgraderef"
	"github.com/fanout-io/fanout/internal/upgrade"
	"github.com/fanout-io/fanout/internal/wait"
	"github.com/fanout-io/fanout/pkg/config"
	"github.com/fanout-io/fanout/pkg/registry"
	"github.com/fanout-io/fanout/pkg/registry/registrytest"
	"github.com/fanout-io/fanout/pkg/view"
	adminv1 "github.com/fanout-io/fanout/proto/fanout/admin/v1"
	catalogv1 "github.com/fanout-io/fanout/proto/fanout/catalog/v1"
)

const (
	packagedVersion = "1.0.0"
	testPlatform    = "linux/amd64"
	programSize     = 1 << 20
)

// fleet is a tree whose sites run under launchers.
type fleet struct {
	t        *testing.T
	sites    map[string]*site
	machines map[string]*machine
	hq       *site
	key      ed25519.PrivateKey

	mu sync.Mutex
	// starts lists each start of an agent as "SITE VERSION".
	starts []string
	// misbehave is called before each start of a version, and may change its surroundings. If it returns a fault,
	// the agent does not start.
	misbehave func(site, version string, e *env.Env) upgrade.FailureKind
}

// machine runs the agents of one site, as the packaged program does.
type machine struct {
	*site
	fleet *fleet
	// These are guarded by fleet.mu.
	keys           upgrade.Keys
	packageVersion string
	supervisor     *Supervisor
}

// startFleet starts sites that have the fleet's key, except for those named in withoutKey.
func startFleet(t *testing.T, specs []spec, withoutKey ...string) *fleet {
	_, key, err := ed25519.GenerateKey(nil)
	must(t, err)
	f := &fleet{t: t, sites: prepareSites(t, specs...), machines: map[string]*machine{}, key: key}
	f.hq = f.sites[specs[0].name]

	for _, sp := range specs {
		m := f.install(f.sites[sp.name])
		if !slices.Contains(withoutKey, sp.name) {
			m.installKey(key)
		}
		m.powerOn()
	}
	for _, sp := range specs {
		f.sites[sp.name].waitReady()
		f.waitVersion(packagedVersion, sp.name)
	}
	return f
}

// install puts the package and the configuration on the machine of a site.
func (f *fleet) install(s *site) *machine {
	m := &machine{site: s, fleet: f, packageVersion: packagedVersion}
	must(f.t, os.WriteFile(filepath.Join(m.dir, "fanoutd"), programOf(packagedVersion), 0o700))
	must(f.t, os.WriteFile(m.String(), []byte(m.settings), 0o600))
	f.sites[s.name] = s
	f.machines[s.name] = m
	return m
}

// programOf returns the program of a version. All versions differ only a little.
func programOf(version string) []byte {
	program := registrytest.Bytes(1, programSize)
	copy(program[programSize/2:], version)
	return program
}

// String and Load make a machine its own source of the configuration.
func (m *machine) String() string { return filepath.Join(m.dir, "fanoutd.yaml") }

func (m *machine) Load() (*config.Config, error) {
	return config.Parse(m.String(), []byte(m.settings), os.LookupEnv)
}

func (m *machine) installedKeys() (upgrade.Keys, error) {
	m.fleet.mu.Lock()
	defer m.fleet.mu.Unlock()
	if m.keys == nil {
		return nil, upgrade.ErrNoKey
	}
	return m.keys, nil
}

func (m *machine) installKey(keys ...ed25519.PrivateKey) {
	m.fleet.mu.Lock()
	defer m.fleet.mu.Unlock()
	m.keys = nil
	for _, key := range keys {
		m.keys = append(m.keys, key.Public().(ed25519.PublicKey))
	}
}

// runnerFunc is a function that spawn can run.
type runnerFunc func(context.Context) error

func (f runnerFunc) Run(ctx context.Context) error { return f(ctx) }

// powerOn starts the launcher. Afterwards, kill is a power cut.
func (m *machine) powerOn() {
	m.stop, m.kill = m.spawn(func(e *env.Env) (runner, error) {
		return runnerFunc(func(ctx context.Context) error {
			for ctx.Err() == nil {
				if err := m.launchOnce(ctx, *e); err != nil {
					return err
				}
			}
			return nil
		}), nil
	})
}

// launchOnce chooses a version and runs it, by the same rules as the real launcher.
func (m *machine) launchOnce(ctx context.Context, e env.Env) error {
	dir, err := upgrade.OpenDir(m.dataPath(""))
	if err != nil {
		return err
	}
	agentCtx, restart := context.WithCancel(ctx)
	defer restart()
	e.Launcher = &upgrade.Machine{
		Platform:       testPlatform,
		PackageVersion: m.packageVersion,
		PackagePath:    filepath.Join(m.dir, "fanoutd"),
		Started:        time.Now(),
		ConfigFile:     m.String(),
		LookupEnv:      os.LookupEnv,
		Keys:           m.installedKeys,
		CheckProgram:   func(context.Context, string, string) error { return nil },
		Restart:        restart,
	}

	chosen := dir.State().Choose(m.packageVersion)
	if chosen == nil {
		_, err := m.runVersion(agentCtx, m.packageVersion, &e)
		return err
	}

	keys, _ := m.installedKeys()
	verifyErr := dir.Verify(chosen, testPlatform, keys)
	isCandidate := dir.State().IsCandidate(chosen)
	if isCandidate {
		if mayStart, err := dir.BeforeStart(time.Now(), verifyErr); !mayStart {
			return err
		}
	} else if verifyErr != nil {
		e.Launcher.Blocked = &upgrade.BlockedError{Version: chosen.Version, Reason: verifyErr}
		_, err := m.runVersion(agentCtx, m.packageVersion, &e)
		return err
	}

	e.Launcher.Running = chosen.Digest
	fault, err := m.runVersion(agentCtx, chosen.Version, &e)
	if err != nil || !isCandidate || ctx.Err() != nil {
		return err
	}
	if dir, err = upgrade.OpenDir(m.dataPath("")); err != nil {
		return err
	}
	return dir.AfterEnd(time.Now(), chosen.Digest, upgrade.End{Kind: fault, Log: []string{"the last words of " + chosen.Version}})
}

// runVersion runs an agent until ctx ends, unless the test lets that version fail.
func (m *machine) runVersion(ctx context.Context, version string, e *env.Env) (upgrade.FailureKind, error) {
	f := m.fleet
	f.mu.Lock()
	f.starts = append(f.starts, m.name+" "+version)
	misbehave := f.misbehave
	f.mu.Unlock()

	// A real start takes time, in which the others miss the site.
	wait.Sleep(ctx, time.Second)
	if misbehave != nil {
		if fault := misbehave(m.name, version, e); fault != "" {
			return fault, nil
		}
	}

	cfg, err := m.Load()
	if err != nil {
		return "", err
	}
	if m.edit != nil {
		m.edit(cfg, e)
	}
	supervisor, err := NewSupervisor(cfg, Options{
		Version:       version,
		Env:           e,
		Configuration: m,
		Logger:        slog.New(slog.NewJSONHandler(&m.log, nil)),
	})
	if err != nil {
		return "", err
	}
	f.mu.Lock()
	m.supervisor = supervisor
	f.mu.Unlock()
	return upgrade.Crashed, supervisor.Run(ctx)
}

// running returns the machine's agent, or nil.
func (m *machine) running() *Agent {
	m.fleet.mu.Lock()
	defer m.fleet.mu.Unlock()
	return m.supervisor.Agent()
}

func (m *machine) state() upgrade.State {
	dir, err := upgrade.OpenDir(m.dataPath(""))
	must(m.t, err)
	return dir.State()
}

func (m *machine) waitPhase(phase upgrade.Phase) {
	m.t.Helper()
	within(m.t, upgradeTime, fmt.Sprint(m.name, " is ", phase), func() error {
		if next := m.state().Candidate; next == nil || next.Phase != phase {
			return fmt.Errorf("it has %+v", next)
		}
		return nil
	})
}

func (f *fleet) setMisbehavior(misbehave func(site, version string, e *env.Env) upgrade.FailureKind) {
	f.mu.Lock()
	defer f.mu.Unlock()
	f.misbehave = misbehave
}

// startsOf returns the sites that have started a version, in that order.
func (f *fleet) startsOf(version string) (sites []string) {
	f.mu.Lock()
	defer f.mu.Unlock()
	for _, start := range f.starts {
		if name, found := strings.CutSuffix(start, " "+version); found {
			sites = append(sites, name)
		}
	}
	return sites
}

// pushBuild pushes the build of a version, for two platforms, with the signatures of the keys.
func (f *fleet) pushBuild(version string, keys ...ed25519.PrivateKey) {
	f.t.Helper()
	f.pushProgram(version, programOf(version), keys...)
}

// pushProgram is pushBuild with any program.
func (f *fleet) pushProgram(version string, program []byte, keys ...ed25519.PrivateKey) {
	f.t.Helper()
	other := registrytest.Bytes(2, programSize)
	build, err := upgrade.NewBuild(upgrade.Statement{
		Version:  version,
		Programs: map[string]upgrade.Program{testPlatform: upgrade.ProgramOf(program), "linux/arm64": upgrade.ProgramOf(other)},
	})
	must(f.t, err)
	for _, key := range keys {
		must(f.t, build.Sign(key))
	}

	content, statement, err := build.Manifest()
	must(f.t, err)
	manifest := registry.Manifest{Digest: upgrade.ProgramOf(content).Digest, MediaType: registry.MediaTypeOCIManifest, Content: content}
	f.hq.push(upgraderef.Repository+":"+version, registrytest.Image{Manifest: manifest, Blobs: [][]byte{statement, program, other}})
}

// upgradeRequest returns the request to promote a version. Each wave is a line of YAML.
func upgradeRequest(version string, waves ...string) *adminv1.StartRolloutRequest {
	plan := "apiVersion: fanout/v1\nkind: Plan\nmetadata: {name: agents}\nspec:\n  waves:\n  - " + strings.Join(waves, "\n  - ") + "\n"
	return &adminv1.StartRolloutRequest{Refs: []string{upgraderef.Repository + ":" + version}, Plan: []byte(plan), PlanName: "plan.yaml"}
}

// wavesOf returns a wave for each group, and a last one for headquarters.
func wavesOf(groups ...string) (waves []string) {
	for i, group := range append(slices.Clone(groups), "hq") {
		waves = append(waves, fmt.Sprintf("{name: wave-%d, groups: [%q]}", i, group))
	}
	return waves
}

// upgradeTo pushes a signed version, and promotes it to one group after another, and then to headquarters.
func (f *fleet) upgradeTo(version string, groups ...string) startedRollout {
	f.t.Helper()
	f.pushBuild(version, f.key)
	return f.promote(version, wavesOf(groups...)...)
}

func (f *fleet) promote(version string, waves ...string) startedRollout {
	f.t.Helper()
	resp, err := f.hq.admin.StartRollout(f.t.Context(), upgradeRequest(version, waves...))
	must(f.t, err)
	return startedRollout{f.hq, resp.GetRollout().GetId()}
}

// upgradeTime is enough for all trials of a small tree.
const upgradeTime = 30 * time.Minute

// waitRollout waits until a rollout is in a phase. Unlike waitPhase, it allows for trials and for restarts.
func (f *fleet) waitRollout(p startedRollout, phase string) (r *catalogv1.Rollout) {
	f.t.Helper()
	f.waitSlowly("the rollout is "+phase, func() error {
		hq := f.machines[f.hq.name].running()
		if hq == nil {
			return errors.New("headquarters restarts")
		}
		if r = hq.Node.Catalog().Rollout(p.id); r.GetPhase() != phase {
			return fmt.Errorf("it is %s: %s %v", r.GetPhase(), r.GetReason(), r.GetGroups())
		}
		return nil
	})
	f.hq.waitReady()
	return r
}

// waitSlowly is like eventually, for what takes minutes.
func (f *fleet) waitSlowly(what string, check func() error) {
	f.t.Helper()
	deadline := time.Now().Add(upgradeTime)
	for err := check(); err != nil; err = check() {
		if time.Now().After(deadline) {
			f.t.Fatalf("waiting until %s: %v", what, err)
		}
		time.Sleep(time.Second)
	}
}

// waitVersion waits until headquarters shows that the sites answer, and run a version.
func (f *fleet) waitVersion(version string, sites ...string) {
	f.t.Helper()
	f.waitSlowly(fmt.Sprint(sites, " run ", version), func() error {
		tree, err := getDocument[view.Tree](f.hq, "tree")
		if err != nil {
			return err
		}
		missing := slices.Clone(sites)
		for _, group := range tree.Groups {
			for _, member := range group.Members {
				if member.Version == version && member.State != "unreachable" && member.State != "unknown" {
					missing = slices.DeleteFunc(missing, func(name string) bool { return name == member.Site })
				}
			}
		}
		if len(missing) > 0 {
			return fmt.Errorf("not %v: %+v", missing, tree.Groups)
		}
		return nil
	})
}

// waitWhy waits until the text of "why" about the upgrade of a site has some words.
func (f *fleet) waitWhy(site string, words ...string) {
	f.t.Helper()
	f.waitSlowly("why explains "+site, func() error {
		resp, err := f.hq.admin.Why(f.t.Context(), &adminv1.WhyRequest{Ref: upgraderef.Repository + ":" + upgraderef.Tag, Site: site})
		if err != nil {
			return err
		}
		return checkContains(view.WhyOf(resp).Text(view.Style{}), words...)
	})
}

// waitProblem waits until headquarters lists a problem of an upgrade.
func (f *fleet) waitProblem() {
	f.t.Helper()
	f.hq.agent = f.machines[f.hq.name].running()
	f.hq.waitForProblem("upgrade-fails")
}
