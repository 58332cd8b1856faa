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

// Behind one name, an admin changes only one Harbor. So each master reports checksums of the robots and the rules that its
// account may read, and the leader compares them. A list that one of them can't read is not compared.

// projectsPerRound bounds the requests of one round. With more projects, these take turns.
const projectsPerRound = 20

// settingsReader remembers the last answers of Harbor. Only Watcher.Run uses it.
type settingsReader struct {
	lists  map[settingsKey]*treev1.HarborSettings
	next   int // the index of the project whose turn it is
	readAt time.Time
}

type settingsKey struct{ kind, project string }

// record stores a list. After an error other than a refusal, the last one stays.
func (r *settingsReader) record(kind, project string, checksums map[string]uint32, err error) {
	key := settingsKey{kind, project}
	switch {
	case err == nil:
		r.lists[key] = &treev1.HarborSettings{Kind: kind, Project: project, Checksums: checksums}
	case harbor.IsForbidden(err):
		delete(r.lists, key)
	}
}

// readSettings reads the robots of the whole Harbor, and the lists of the next projects. It returns all that are known.
func (w *Watcher) readSettings(ctx context.Context, client *harbor.Client, projects []harbor.ProjectDetails) []*treev1.HarborSettings {
	reader := &w.settings
	if time.Since(reader.readAt) < compareInterval/2 { // a publish may be waiting for this round
		return w.Last().GetSettings()
	}
	reader.readAt = time.Now()
	if reader.lists == nil {
		reader.lists = map[settingsKey]*treev1.HarborSettings{}
	}
	robots, err := client.Robots(ctx)
	reader.record(problem.SettingRobot, "", w.robotChecksums(robots), err)
	var robotsErr error // the right to list the robots of projects is rare, and the same for all
	for range min(len(projects), projectsPerRound) {
		p := projects[reader.next%len(projects)]
		reader.next++
		retention, immutable, err := client.TagRules(ctx, p)
		reader.record(problem.SettingRetention, p.Name, ruleChecksums(retention), err)
		reader.record(problem.SettingImmutability, p.Name, ruleChecksums(immutable), err)
		if !harbor.IsForbidden(robotsErr) {
			robots, robotsErr = client.ProjectRobots(ctx, p.Project)
		}
		reader.record(problem.SettingRobot, p.Name, w.robotChecksums(robots), robotsErr)
	}
	exists := map[string]bool{"": true}
	for _, p := range projects {
		exists[p.Name] = true
	}
	maps.DeleteFunc(reader.lists, func(key settingsKey, _ *treev1.HarborSettings) bool { return !exists[key.project] })
	return slices.SortedFunc(maps.Values(reader.lists), func(x, y *treev1.HarborSettings) int {
		return cmp.Or(cmp.Compare(x.GetProject(), y.GetProject()), cmp.Compare(x.GetKind(), y.GetKind()))
	})
}

// robotChecksums leaves out the robots that can't log in, those of agents, and those that CheckRobots compares.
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

func ruleChecksums(rules []harbor.TagRule) map[string]uint32 {
	var enabled []string
	for _, rule := range rules {
		if !rule.Disabled {
			text, _ := json.Marshal(rule) // it was decoded from JSON
			enabled = append(enabled, string(text))
		}
	}
	if len(enabled) == 0 {
		return nil
	}
	return map[string]uint32{"": checksumOf(enabled)}
}

// checksumOf does not depend on the order of the items.
func checksumOf(items []string) uint32 {
	slices.Sort(items)
	return crc32.ChecksumIEEE([]byte(strings.Join(slices.Compact(items), "")))
}
