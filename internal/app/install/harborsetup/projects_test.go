package harborsetup

import (
	"strings"
	"testing"

	"github.com/fanout-io/fanout/pkg/registry/harbortest"
)

// notes runs a setup, and returns its notes.
func (m *setupMachine) notes(o Options) string {
	m.t.Helper()
	doc, err := m.setup(o, false)
	if err != nil {
		m.t.Fatal(err)
	}
	return strings.Join(doc.Notes, "\n")
}

// TestOwnProject: fanout's project ends private and without a quota, unless people keep images there.
func TestOwnProject(t *testing.T) {
	m := newSetupMachine(t)
	m.configure(m.url, "", "")
	open := harbortest.Project{Quota: 1 << 20, Metadata: map[string]string{"public": "true"}}
	for _, step := range []struct {
		prepare    func()
		dryRun, ok bool
		note       string
	}{
		{func() {}, true, false, "would be created"},
		{func() {}, false, true, "was created"},
		{func() { m.h.SetProject("fanout", open) }, true, false, "would be made private"},
		{func() { m.h.PutManifest("fanout/held", "a", "x", []byte("{}")) }, false, true, "was freed of its quota"},
		{func() {
			m.h.SetProject("fanout", open)
			m.h.PutManifest("fanout/fanoutd", "1", "x", []byte("{}"))
		}, false, false, "not changed, because it also has fanout/fanoutd"},
	} {
		step.prepare()
		notes := m.notes(Options{DryRun: step.dryRun})
		p, exists := m.h.Project("fanout")
		if ok := exists && p.Quota == 0 && p.Metadata["public"] == "false"; ok != step.ok || !strings.Contains(notes, step.note) {
			t.Errorf("want %q, got %+v and the notes:\n%s", step.note, p, notes)
		}
	}
}

// TestRules: the rules of subscribed projects are named.
func TestRules(t *testing.T) {
	m := newSetupMachine(t)
	m.write(m.file(), "site: gd-a\ngroup: hq/gd\ndataDir: /data\nraft: {listen: '127.0.0.1:7401'}\n"+
		"fabric: {listen: '127.0.0.1:7400', parents: ['127.0.0.1:7500']}\nregistry: {type: harbor, url: '"+m.url+"'}\n"+
		"subscribe: {repositories: ['{app,web}/*']}\n")
	for _, project := range []string{"app", "web", "local"} {
		m.h.SetProject(project, harbortest.Project{})
		m.h.SetRetention(project, `[{"template": "latestPushedK", "params": {"latestPushedK": 3}}]`)
	}
	notes := m.notes(Options{DryRun: true})
	for _, want := range []string{"Warning: in projects app, web, the rule", "drift.deleted: accept", "Before you pin"} {
		if !strings.Contains(notes, want) || strings.Contains(notes, "local") {
			t.Errorf("want %q in:\n%s", want, notes)
		}
	}
}
