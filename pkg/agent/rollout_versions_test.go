package agent

import (
	"context"
	"fmt"
	"net/http"
	"slices"
	"strings"
	"testing"
	"time"

	"github.com/fanout-io/fanout/internal/names/states"
	"github.com/fanout-io/fanout/pkg/catalog"
	"github.com/fanout-io/fanout/pkg/registry"
	"github.com/fanout-io/fanout/pkg/registry/registrytest"
	"github.com/fanout-io/fanout/pkg/view"
	adminv1 "github.com/fanout-io/fanout/proto/fanout/admin/v1"
	catalogv1 "github.com/fanout-io/fanout/proto/fanout/catalog/v1"
)

const afterApproval = "{name: all, groups: [hq, hq/gd], gates: {before: [approval: {}]}}"

// pushLabelledIndex pushes an index whose annotations name its source, while the config of its image names the commit.
// The config also has the version and the source of a base image. It returns that config.
func (s *site) pushLabelledIndex(repo, tag string) (config []byte) {
	s.t.Helper()
	manifestOf := func(mediaType, fields string) registry.Manifest {
		content := fmt.Appendf(nil, `{"schemaVersion":2,"mediaType":%q,%s}`, mediaType, fields)
		return registry.Manifest{MediaType: mediaType, Digest: registry.DigestOf(content), Content: content}
	}
	describe := func(mediaType string, content []byte) string {
		return fmt.Sprintf(`{"mediaType":%q,"digest":%q,"size":%d}`, mediaType, registry.DigestOf(content), len(content))
	}

	config = []byte(`{"config":{"Labels":{"org.opencontainers.image.revision":"9fceb02","org.opencontainers.image.version":"22.04",` +
		`"org.opencontainers.image.source":"https://git.example.com/base"}}}`)
	platform := manifestOf(registry.MediaTypeOCIManifest,
		`"layers":[],"config":`+describe("application/vnd.oci.image.config.v1+json", config))
	s.pushByDigest(repo, registrytest.Image{Manifest: platform, Blobs: [][]byte{config}})

	index := manifestOf(registry.MediaTypeOCIIndex, `"manifests":[`+describe(platform.MediaType, platform.Content)+`],`+
		`"annotations":{"org.opencontainers.image.source":"https://ci:token@git.example.com/web"}`)
	must(s.t, s.registry.PutManifest(s.t.Context(), repo, tag, index))
	return config
}

// watchVersions returns a function that receives the next versions of a rollout. Without an ID in the request, they
// come from the list.
func (p startedRollout) watchVersions(req *adminv1.RolloutsRequest) func() *adminv1.RolloutVersions {
	t := p.hq.t
	ctx, cancel := context.WithTimeout(t.Context(), 5*time.Minute)
	t.Cleanup(cancel)

	req.Versions = true
	stream, err := p.hq.admin.Rollouts(ctx, req)
	must(t, err)
	return func() *adminv1.RolloutVersions {
		t.Helper()
		resp, err := stream.Recv()
		must(t, err)
		return resp.GetVersions()[p.id]
	}
}

// change returns what a rollout does to its first ref.
func (p startedRollout) change() *adminv1.VersionChange {
	p.hq.t.Helper()
	return p.watchVersions(&adminv1.RolloutsRequest{Id: p.id})().GetChanges()[0]
}

// TestRolloutVersions_Labels: a registry that hangs holds up neither a list nor a watch. The watch gets the labels
// when the registry has recovered, and nobody reads them again.
func TestRolloutVersions_Labels(t *testing.T) { inWorld(t, testRolloutVersionsLabels) }

func testRolloutVersionsLabels(t *testing.T) {
	sites := start(t, spec{name: "hq", group: "hq", fake: true}, spec{name: "gd", group: "hq/gd"})
	hq := sites["hq"]
	hq.setStagedPolicy()
	hq.push("prod/web:2.4.1", image(100, 1))
	hq.promote("prod/web:2.4.1", "live", bothGroups).waitEnded(catalog.RolloutSucceeded)

	config := hq.pushLabelledIndex("prod/web", "2.5.0")
	rollout := hq.promote("prod/web:2.5.0", "live", afterApproval)
	rollout.waitGroupPhase("hq/gd", catalog.GroupStaged)
	repair := hq.hangOn(config)

	began := time.Now()
	nextVersions := rollout.watchVersions(&adminv1.RolloutsRequest{Id: rollout.id, Watch: true})
	listed := rollout.watchVersions(&adminv1.RolloutsRequest{})()
	for name, versions := range map[string]*adminv1.RolloutVersions{"watch": nextVersions(), "list": listed} {
		change := versions.GetChanges()[0]
		if change.GetNow()[0].GetImage().GetVersion() != "2.4.1" || change.GetTo().GetVersion() != "2.5.0" {
			t.Errorf("the %s has %v", name, change)
		}
	}
	if took := time.Since(began); took > time.Second {
		t.Errorf("the list and the watch began after %s", took)
	}
	if to := rollout.change().GetTo(); to.GetRevision() != "" || time.Since(began) > 3*time.Second {
		t.Errorf("a single request got %v after %s", to, time.Since(began))
	}

	repair()
	to := nextVersions().GetChanges()[0].GetTo()
	for to.GetRevision() == "" {
		to = nextVersions().GetChanges()[0].GetTo()
	}
	if got := []string{to.GetVersion(), to.GetRevision(), to.GetSource()}; !slices.Equal(got, []string{"2.5.0", "9fceb02", "https://git.example.com/web"}) {
		t.Errorf("the image is %q", got)
	}

	// countReads returns how often the config was read since its last call.
	countReads := func() (n int) {
		for _, r := range hq.faulty.Requests() {
			if r.Method == http.MethodGet && strings.HasSuffix(r.Path, registry.DigestOf(config)) {
				n++
			}
		}
		return n
	}
	if countReads() == 0 {
		t.Fatal("the registry has seen no read of the config")
	}
	time.Sleep(2 * time.Minute)
	revision := rollout.change().GetTo().GetRevision()
	if reads := countReads(); revision != "9fceb02" || reads > 0 {
		t.Errorf("the commit is %q after %d more reads", revision, reads)
	}
}

func TestRolloutVersions_Verdict(t *testing.T) { inWorld(t, testRolloutVersionsVerdict) }

func testRolloutVersionsVerdict(t *testing.T) {
	_, sites := startVerifying(t, spec{name: "hq"})
	hq := sites["hq"]
	hq.requireVerifiers("app/** staged ours")
	digest := hq.pushSigned("ours", "app/web:1")
	rollout := hq.promote("app/web:1", "live", afterApproval)

	requireVerdict := func(result string, verifiers ...string) {
		t.Helper()
		if got := rollout.change().GetVerdict(); got.GetResult() != result || !slices.Equal(got.GetVerifiers(), verifiers) {
			t.Errorf("the verdict is %v, want %s %v", got, result, verifiers)
		}
	}
	requireVerdict(states.VerdictAdmitted, "ours")

	hq.requireVerifiers("app/** staged ours theirs")
	requireVerdict(states.VerdictMissing, "theirs")

	_, err := hq.admin.Admit(t.Context(), &adminv1.AdmitRequest{Ref: "app/web:1@" + digest, Reason: "the key is locked"})
	must(t, err)
	requireVerdict(states.VerdictOverridden, "ours", "theirs")

	hq.requireVerifiers("app/** staged")
	requireVerdict(states.VerdictNotRequired)
}

// TestRolloutVersions_PreviousRelease: a release that was rolled back is not the one that the next release replaces.
func TestRolloutVersions_PreviousRelease(t *testing.T) {
	inWorld(t, testRolloutVersionsPreviousRelease)
}

func testRolloutVersionsPreviousRelease(t *testing.T) {
	hq := start(t, spec{name: "hq", group: "hq"})["hq"]
	hq.setStagedPolicy()

	for i, previous := range []string{"", "1", "2", "2"} {
		version := fmt.Sprint(i + 1)
		hq.push("prod/web:"+version, image(100, 1))
		started, err := hq.admin.StartRollout(t.Context(), &adminv1.StartRolloutRequest{
			Refs:    []string{"prod/web:" + version},
			As:      "live",
			Release: &catalogv1.ReleaseFile{Name: "shop", Version: version, Sha256: strings.Repeat(version, 64)},
		})
		must(t, err)
		rollout := startedRollout{hq, started.GetRollout().GetId()}
		rollout.waitEnded(catalog.RolloutSucceeded)

		if got := rollout.watchVersions(&adminv1.RolloutsRequest{})().GetPreviousRelease(); got != previous {
			t.Errorf("release %s replaces %q, want %q", version, got, previous)
		}
		if version == "3" {
			rollout.steer(catalog.SteerRollback)
			rollout.waitEnded(catalog.RolloutRolledBack)
		}
	}
}

// TestImages_Marks: the list of images says what has become of each staged push, and where a delivery fails.
func TestImages_Marks(t *testing.T) { inWorld(t, testImagesMarks) }

func testImagesMarks(t *testing.T) {
	sites := start(t, spec{name: "hq", group: "hq"}, spec{name: "gd", group: "hq/gd", fake: true})
	hq := sites["hq"]
	hq.setStagedPolicy()
	for _, tag := range []string{"1.0", "2.0", "3.0", "4.0"} {
		hq.push("prod/web:"+tag, image(100, 1))
	}
	hq.promote("prod/web:1.0", "live", bothGroups).waitEnded(catalog.RolloutSucceeded)
	hq.promote("prod/web:4.0", "" /* as */, bothGroups).waitEnded(catalog.RolloutSucceeded)

	bad := hq.promote("prod/web:2.0", "live", bothGroups)
	bad.waitEnded(catalog.RolloutSucceeded)
	bad.steer(catalog.SteerRollback)

	sites["gd"].rejectTag("broken")
	hq.push("app/web:broken", image(100, 1))

	want := []string{
		"app/web:broken staging= follows=false ready=1 failed=1",
		"prod/web:1.0 staging=promoted follows=false ready=2 failed=0",
		"prod/web:2.0 staging=rolled-back follows=false ready=2 failed=0",
		"prod/web:3.0 staging=staged follows=false ready=2 failed=0",
		"prod/web:4.0 staging= follows=false ready=2 failed=0",
		"prod/web:live staging= follows=true ready=2 failed=0",
	}
	eventually(t, "the images are marked", func() error {
		doc, err := getDocument[view.Images](hq, "images")
		var got []string
		for _, x := range doc.Images {
			got = append(got, fmt.Sprintf("%s staging=%s follows=%t ready=%d failed=%d", x.Ref, x.Staging, x.FollowsVersions, x.Ready, x.Failed))
		}
		if err == nil && !slices.Equal(got, want) {
			err = fmt.Errorf("the list is:\n%s", strings.Join(got, "\n"))
		}
		return err
	})
}
