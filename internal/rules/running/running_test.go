package running

import (
	"strings"
	"testing"
	"unicode"

	adminv1 "github.com/fanout-io/fanout/proto/fanout/admin/v1"
	catalogv1 "github.com/fanout-io/fanout/proto/fanout/catalog/v1"
)

func TestSummarize(t *testing.T) {
	web := func(digest, state string) Image {
		return Image{Repository: "prod/web", Tag: "live", Digest: digest, State: state}
	}
	for _, tt := range []struct {
		name       string
		images     []Image
		shown      string // when the report arrived
		rolledBack bool
		want       string
	}{
		{"nothing of the repository", []Image{{Repository: "db", Digest: "x", State: Failing}}, "new", false, ""},
		{"an old pod", []Image{web("old", Healthy)}, "new", false, NotDeployed},
		{"an old pod that fails", []Image{web("old", Failing), web("new", Healthy)}, "new", false, Healthy},
		{"a platform", []Image{web("amd64", Healthy)}, "new", false, Healthy},
		{"the worst workload", []Image{web("new", Healthy), web("amd64", Failing)}, "new", false, Failing},
		{"another name", []Image{{Repository: "x/y", Digest: "new", State: Starting}}, "new", false, Starting},
		{"a tag under the local name", []Image{{Repository: "hq/web", Tag: "live", State: Failing}}, "new", false, Failing},
		{"a report from before the release", []Image{web("new", Healthy)}, "old", false, Unknown},
		{"an old pod under another name", []Image{{Repository: "x/y", Digest: "old", State: Healthy}}, "new", false, NotDeployed},
		{"a tag that is held", []Image{{Repository: "prod/web", Tag: "2", State: Failing}}, "new", false, Failing},
		{"silence", []Image{web("old", Unknown)}, "new", false, Unknown},
		{"rolled back and gone", []Image{web("old", Healthy), web("", Starting)}, "old", true, ""},
		{"rolled back and still there", []Image{web("amd64", Failing)}, "old", true, Failing},
	} {
		shown := func(_, tag string) string { return map[string]string{"live": tt.shown}[tag] }
		c := Cluster{Name: "east", Images: tt.images, CatalogDigest: shown}
		s := Subject{
			Repository: "prod/web", Tag: "live", Digest: "new", LocalName: "hq/web", Digests: []string{"new", "amd64"},
			SourceTag: "2", OtherDigests: []string{"old"}, RolledBack: tt.rolledBack, Same: sameImage,
		}
		if got := Summarize([]Cluster{c}, s); got.GetState() != tt.want {
			t.Errorf("%s: got %v, want %q", tt.name, got, tt.want)
		}
	}
}

func TestSummarize_SharedImage(t *testing.T) {
	subject := func(name string) Subject {
		return Subject{Repository: name, Tag: "live", Digest: name, Digests: []string{name}, ReleasedRevision: 1, Same: sameImage}
	}
	entry := func(workload, name, state string) Image {
		return Image{Workload: workload, Repository: name, Digest: name, State: state, Since: 1}
	}
	cluster := Cluster{
		CatalogDigest: func(repository, _ string) string { return repository },
		Workloads: []Image{
			entry("shop", "web", Healthy), entry("shop", "proxy", Healthy),
			entry("pay", "pay", Failing), entry("pay", "proxy", Starting),
			entry("db", "db", Failing),
		},
	}
	shop := []Subject{subject("web"), subject("proxy"), subject("db")}
	pay := []Subject{subject("pay"), subject("proxy")}

	for _, tt := range []struct {
		name, image string
		unchangedIn []Subject
		want        string
	}{
		{"another team's crash", "proxy", shop, Healthy},
		{"the team's own crash", "proxy", pay, Starting},
		{"a sidecar that the release changes", "proxy", nil, Starting},
		{"an unchanged service", "db", shop, Failing},
	} {
		s := subject(tt.image)
		s.UnchangedIn = tt.unchangedIn
		if got := Summarize([]Cluster{cluster}, s); got.GetState() != tt.want {
			t.Errorf("%s: got %v, want %q", tt.name, got, tt.want)
		}
	}
}

func TestSplitName(t *testing.T) {
	for name, want := range map[string]string{
		"web": "web latest", "prod/web:1.2": "prod/web 1.2", "host:5000/prod/web": "prod/web latest", "localhost/web:a": "web a",
	} {
		if repository, tag := splitName(name); repository+" "+tag != want {
			t.Errorf("%s: got %s %s, want %s", name, repository, tag, want)
		}
	}
}

func FuzzReadImage(f *testing.F) {
	f.Add("example.com/prod/web:1", "sha256:"+strings.Repeat("a", 64), Healthy, "")
	f.Add("web", "", Healthy, "")
	f.Add("example.com/", "", Starting, "")
	f.Add("web", "", Failing, strings.Repeat("\x1b[0m 世\n", 100))
	f.Fuzz(func(t *testing.T, name, digest, state, reason string) {
		im, err := ReadImage(&adminv1.ReportedImage{Name: name, Digest: digest, State: state, Reason: reason})
		if err != nil {
			return
		}
		if im.Repository == "" || im.State == Healthy && im.Digest == "" {
			t.Errorf("accepted %+v", im)
		}
		if len(im.Reason) > maxReasonBytes+len("…") || strings.ContainsFunc(im.Reason, unicode.IsControl) {
			t.Errorf("the reason is %q", im.Reason)
		}
	})
}

// sameImage knows one image under two digests.
func sameImage(reported, image string) bool {
	return image != "" && strings.TrimSuffix(reported, "-rebuilt") == image
}

// TestSummarize_Workloads has a report from before the release, and one after it.
func TestSummarize_Workloads(t *testing.T) {
	entry := func(workload string, role catalogv1.WorkloadRole, digest, state string) Image {
		return Image{Workload: workload, Role: role, Repository: "web", Tag: "live", Digest: digest, State: state}
	}
	runs := func(workload, digest string) Image { return entry(workload, Service, digest, Healthy) }
	type report = []Image
	moved, migrated := runs("web", "new"), entry("migrate", Job, "new", Healthy)
	failed, deleted := entry("nightly", Job, "new", Failing), entry("try", Stopped, "new", Starting)
	lastNight, unpulled := entry("nightly", Job, "", Failing), entry("web", Service, "", Failing)
	for _, tt := range []struct {
		name          string
		before, after report
		want          string
	}{
		{"only the migration", nil, report{migrated, runs("web", "old")}, NotDeployed},
		{"only a worker", nil, report{runs("worker", "new"), runs("web", "old")}, NotDeployed},
		{"one pod under a moving tag", nil, report{moved, runs("web", "old")}, NotDeployed},
		{"a pinned workload", report{runs("legacy", "v0")}, report{moved, runs("legacy", "v0")}, Healthy},
		{"only a pinned workload", report{runs("legacy", "v0")}, report{migrated, runs("legacy", "v0")}, Unused},
		{"put back further", report{runs("api", "old")}, report{moved, runs("api", "v0")}, NotDeployed},
		{"another tag's release", report{runs("api", "v0")}, report{moved, runs("api", "beside")}, Healthy},
		{"an old Job has failed", nil, report{moved, entry("nightly", Job, "old", Failing)}, Healthy},
		{"the same without its pod", report{lastNight}, report{moved, lastNight}, Healthy},
		{"the same with an unchanged image", report{failed}, report{moved, failed}, Healthy},
		{"deleted before the release", report{deleted}, report{moved, deleted}, Healthy},
		{"left by the last attempt", report{runs("api", "unfinished")}, report{moved, runs("api", "unfinished")}, NotDeployed},
		{"a new Job fails", nil, report{moved, lastNight}, Failing},
		{"the tag was missing before", report{unpulled}, report{unpulled}, Starting},
		{"a CronJob stays", nil, report{moved, entry("nightly", Scheduled, "old", Healthy)}, NotDeployed},
		{"a CronJob has not run", nil, report{entry("nightly", Scheduled, "new", Healthy)}, Unused},
		{"an image only for a Job", nil, report{migrated}, Healthy},
		{"no replicas", nil, report{migrated, entry("web", Stopped, "new", Healthy)}, Unused},
		{"stopped before it was ready", nil, report{migrated, entry("web", Stopped, "new", Starting)}, Starting},
		{"an earlier build's digest", nil, report{runs("web", "new-rebuilt")}, Healthy},
	} {
		Remember(Remember(nil, tt.before, 6), tt.after, 7)
		c := Cluster{Name: "east", Workloads: tt.after, CatalogDigest: func(_, _ string) string { return "new" }}
		s := Subject{Repository: "web", Tag: "live", Digest: "new", Digests: []string{"new"}, ReleasedRevision: 7, Replaced: []string{"old", "unfinished"},
			AlsoReleased: []string{"beside"}, Same: sameImage}
		if got := Summarize([]Cluster{c}, s); got.GetState() != tt.want {
			t.Errorf("%s: got %v, want %q", tt.name, got, tt.want)
		}
	}
}

func TestSummarize_HookOfFirstRelease(t *testing.T) {
	hook := Image{Workload: "migrate", Role: Job, Hook: true, Repository: "web", Digest: "new", State: Healthy}
	c := Cluster{Name: "east", Workloads: []Image{hook}, CatalogDigest: func(_, _ string) string { return "new" }}
	s := Subject{Repository: "web", Tag: "live", Digest: "new", Digests: []string{"new"}, ReleasedRevision: 7, Same: sameImage}
	if got := Summarize([]Cluster{c}, s); got != nil {
		t.Errorf("the hook speaks for a product that was never installed: %v", got)
	}
}
