package projects

import (
	"cmp"
	"context"
	"encoding/json"
	"fmt"
	"hash/crc32"
	"maps"
	"slices"
	"strings"
	"time"

	treev1 "github.com/fanout-io/fanout/proto/fanout/tree/v1"

	"github.com/fanout-io/fanout/internal/app/install/harborrights"
	"github.com/fanout-io/fanout/internal/app/install/pullrobot"
	"github.com/fanout-io/fanout/internal/domain/problem"
	"github.com/fanout-io/fanout/internal/domain/pull"
	"github.com/fanout-io/fanout/pkg/harbor"
)

// If several Harbors of headquarters are behind one host name, an admin who changes a setting reaches only one
// of them. So each member reports checksums of the settings that its account may read, and the leader compares
// the checksums. The settings come in lists: the robots (accounts for programs) of the whole Harbor, and for
// each project its robots, its retention rules and its immutability rules. A list that one of the members
// can't read is not compared.

// projectsPerRound is the number of projects whose settings are read in one round. If there are more projects,
// the next round continues with the next ones.
const projectsPerRound = 20

// settingsReader caches the checksums of the settings that were last read from Harbor. Only Watcher.Run uses
// it.
type settingsReader struct {
	lists map[settingsKey]*treev1.HarborSettings
	// next is the index of the project to read next, modulo the number of projects.
	next int
	// readAt is the start of the last round.
	readAt time.Time
}

// wholeHarbor stands in place of a project's name for the robots of the whole Harbor.
const wholeHarbor = ""

// settingsKey identifies a list of settings. project may be wholeHarbor.
type settingsKey struct{ kind, project string }

// record stores the checksums of a list, which was read with the result err. If Harbor has denied access, the
// list is removed. After any other error, the previous checksums stay.
func (r *settingsReader) record(kind, project string, checksums map[string]uint32, err error) {
	key := settingsKey{kind: kind, project: project}
	switch {
	case err == nil:
		r.lists[key] = &treev1.HarborSettings{Kind: kind, Project: project, Checksums: checksums}
	case harbor.IsForbidden(err):
		delete(r.lists, key)
	}
}

// readSettings runs one round: it reads the robots of the whole Harbor, and the robots and tag rules of the
// next projects. It returns the checksums of all lists, including those from earlier rounds.
func (w *Watcher) readSettings(
	ctx context.Context, client *harbor.Client, projects []harbor.ProjectDetails,
) []*treev1.HarborSettings {
	reader := &w.settings
	if time.Since(reader.readAt) < compareInterval/2 {
		// Less than half the regular interval has passed, so this is an extra check. A publish may be waiting
		// for the check, so return the result of the last round at once.
		return w.Last().GetSettings()
	}
	reader.readAt = time.Now()
	if reader.lists == nil {
		reader.lists = map[settingsKey]*treev1.HarborSettings{}
	}

	robots, err := client.Robots(ctx)
	reader.record(problem.SettingRobot, wholeHarbor, w.robotChecksums(robots), err)

	w.readNextProjects(ctx, client, projects)
	reader.forgetDeleted(projects)

	return slices.SortedFunc(maps.Values(reader.lists), func(x, y *treev1.HarborSettings) int {
		return cmp.Or(cmp.Compare(x.GetProject(), y.GetProject()), cmp.Compare(x.GetKind(), y.GetKind()))
	})
}

// readNextProjects reads the tag rules and the robots of the projects whose turn it is.
func (w *Watcher) readNextProjects(ctx context.Context, client *harbor.Client, projects []harbor.ProjectDetails) {
	reader := &w.settings
	// Few accounts may list the robots of projects, and the right is the same for all projects. So after Harbor
	// has denied it once, the other projects are not asked.
	robotsDenied := false

	for range min(len(projects), projectsPerRound) {
		p := projects[reader.next%len(projects)]
		reader.next++

		retention, immutable, err := client.TagRules(ctx, p)
		reader.record(problem.SettingRetention, p.Name, ruleChecksums(retention), err)
		reader.record(problem.SettingImmutability, p.Name, ruleChecksums(immutable), err)

		if robotsDenied {
			delete(reader.lists, settingsKey{kind: problem.SettingRobot, project: p.Name})
			continue
		}
		robots, err := client.ProjectRobots(ctx, p.Project)
		reader.record(problem.SettingRobot, p.Name, w.robotChecksums(robots), err)
		robotsDenied = harbor.IsForbidden(err)
	}
}

// forgetDeleted removes the lists of the projects that are not among existing.
func (r *settingsReader) forgetDeleted(existing []harbor.ProjectDetails) {
	exists := map[string]bool{wholeHarbor: true}
	for _, p := range existing {
		exists[p.Name] = true
	}
	maps.DeleteFunc(r.lists, func(key settingsKey, _ *treev1.HarborSettings) bool { return !exists[key.project] })
}

// robotChecksums returns a checksum of each robot's permissions, by the robot's name. It leaves out the robots
// that can't log in, the robots of agents, and the robots that CheckRobots compares.
func (w *Watcher) robotChecksums(robots []harbor.Robot) map[string]uint32 {
	accounts := pullrobot.SiteOf(pull.TableOf(w.Node.Catalog().Access()), w.Config.Group).Names()
	checksums := map[string]uint32{}
	for _, r := range robots {
		if harborrights.IsAgent(&r, w.Config.Registry.Username) || !r.Usable() || slices.Contains(accounts, r.Name) {
			continue
		}

		var rights []string
		for _, p := range r.Permissions {
			for _, a := range p.Access {
				rights = append(rights, fmt.Sprintln(p.Kind, p.Namespace, a.Resource, a.Action, a.Effect == "deny"))
			}
		}
		checksums[r.Name] = checksumOf(rights)
	}
	return checksums
}

// ruleChecksums returns one checksum of all enabled rules. Unlike robots, rules have no names, so its key is "".
// It returns nil if no rule is enabled.
func ruleChecksums(rules []harbor.TagRule) map[string]uint32 {
	var enabled []string
	for _, rule := range rules {
		if !rule.Disabled {
			text, _ := json.Marshal(rule) // can't fail, since the rule was decoded from JSON
			enabled = append(enabled, string(text))
		}
	}

	if len(enabled) == 0 {
		return nil
	}
	return map[string]uint32{"": checksumOf(enabled)}
}

// checksumOf returns a checksum that does not depend on the order of the items, or on duplicates. It modifies
// items.
func checksumOf(items []string) uint32 {
	slices.Sort(items)
	return crc32.ChecksumIEEE([]byte(strings.Join(slices.Compact(items), "")))
}
