// Mutants breaks the guarantees of fanout, one at a time, and runs the test that must detect it. It fails if
// a test still passes, because then nothing would detect the same mistake in a real change. `make mutants`
// runs it. It does not change the working tree: Go's -overlay replaces the file.
package main

import (
	"bytes"
	"encoding/json"
	"fmt"
	"os"
	"os/exec"
	"path/filepath"
	"strings"
	"time"
)

// mutant is one way to break a guarantee.
type mutant struct {
	// guarantee describes the guarantee and how it is broken.
	guarantee string
	// file in which the only occurrence of old is replaced by broken.
	file, old, broken string
	// pkg and test that must fail, and the message that proves the reason. Another failure, for example on a
	// slow machine, proves nothing.
	pkg, test, says string
	// sim is a scenario of the simulation that must fail, too, and simSays its message.
	sim, simSays string
}

// trials returns each mutant once for each test that must detect it.
func trials() (list []mutant) {
	for _, m := range mutants {
		if m.test != "" {
			list = append(list, m)
		}
		if m.sim != "" {
			m.pkg, m.test, m.says = "./internal/testing/sim", m.sim, m.simSays
			list = append(list, m)
		}
	}
	return list
}

var mutants = []mutant{
	{
		guarantee: "a tag moves last: put it before the blobs",
		file:      "pkg/reconcile/plan.go",
		old:       "plan.Stages = append(plan.Stages, []Step{{Kind: PutTag, Digest: p.target}})",
		broken:    "plan.Stages = append([][]Step{{{Kind: PutTag, Digest: p.target}}}, plan.Stages...)",
		pkg:       "./pkg/reconcile", test: "TestPlan_WholeOrNotAtAll",
		says: "the tag is not last and alone",
		sim:  "TestThreeTiers", simSays: "complete: ",
	},
	{
		guarantee: "a private project needs a login before its next image: publish without asking Harbor",
		file:      "pkg/agent/internal/replicate/publish/publish.go",
		old:       "if p.CheckProject != nil {",
		broken:    "if p.CheckProject == nil {",
		pkg:       "./pkg/agent", test: "TestPullAccounts",
		says: "without a login with 200",
	},
	{
		guarantee: "a purge names the sites that keep the image: ignore those that no longer subscribe",
		file:      "pkg/agent/internal/site/status/purge.go",
		old:       "return v.withUnreachedPurge(imageAnswer)",
		broken:    "return v",
		sim:       "TestDroppedRepository", simSays: "explained: the purge",
	},
	{
		guarantee: "a rollback names the sites that keep the release: ignore those that no longer subscribe",
		file:      "pkg/agent/internal/rollout/leftovers.go",
		old:       "if !isInShadow && verdict.State != states.Unsubscribed {",
		broken:    "if !isInShadow {",
		sim:       "TestDroppedRepository", simSays: "explained: the rollback",
	},
	{
		guarantee: "a rollback names the sites that have forgotten the tag: believe their reports",
		file:      "pkg/agent/internal/rollout/leftovers.go",
		old:       "if !mustAsk || o.served == nil {",
		broken:    "if true || !mustAsk {",
		sim:       "TestDroppedAndForgotten", simSays: "explained: the rollback",
	},
	{
		guarantee: "a purge names the sites that keep the image without a tag: believe their reports",
		file:      "pkg/agent/internal/site/status/purge.go",
		old:       "return v.withImageAnswers(imageAnswer)",
		broken:    "return v",
		sim:       "TestDroppedWithoutTag", simSays: "explained: the purge",
	},
	{
		guarantee: "a restore moves no tag back: let sites follow the backup",
		file:      "pkg/reconcile/merge.go",
		old:       "if in.BaseIsNewer {",
		broken:    "if false {",
		pkg:       "./pkg/agent", test: "TestRecovery_Unsigned",
		says: "has moved app/web:latest back",
	},
	{
		guarantee: "a restore moves no tag back: take no record back",
		file:      "pkg/tree/internal/lost/lost.go",
		old:       "if !history.IsLost(ChangeOf(rec)) {",
		broken:    "if true {",
		sim:       "TestLostHeadquarters", simSays: "monotonic",
	},
	{
		guarantee: "a freeze outlives a restore: use the lost revisions again",
		file:      "pkg/catalog/restore.go",
		old:       "if m.level < feature.RevisionRanges || !m.isHeadquarters {",
		broken:    "if m.level <= feature.Latest {",
		sim:       "TestFreezeOutlivesRestore", simSays: "frozen: ",
	},
	{
		guarantee: "a fault explains only some errors: let why fail after a restore",
		file:      "pkg/agent/internal/api/admin/why.go",
		old:       "ref, err := overview.ParseRef(req.GetRef())",
		broken: "if len(s.Node.Catalog().Ancestors()) > 0 {\nreturn nil, status.Error(codes.Internal, \"broken\")\n}\n" +
			"ref, err := overview.ParseRef(req.GetRef())",
		sim: "TestChecksAfterRestore", simSays: "explained: why",
	},
	{
		guarantee: "synced is true after a restore: count a site with another history",
		file:      "pkg/agent/internal/observe/overview/tree.go",
		old:       "if !canCompare && states.OfSite(member) == states.Synced {\n\t\t\tmember.State = string(states.Behind)",
		broken:    "if !canCompare {\n\t\t\tmember.State = string(states.Synced)",
		sim:       "TestChecksAfterRestore", simSays: "it has not followed the restore",
	},
	{
		guarantee: "a drill does no harm: let a successor that no group follows write to Harbor",
		file:      "pkg/agent/internal/model/member/suspended.go",
		old:       "	if recovery.IsUnfollowed(snap.Recovery()) {",
		broken:    "	if false {",
		pkg:       "./pkg/agent", test: "TestRecovery_DrillLeavesTheRegistry",
		says: "has changed the registry",
	},
	{
		guarantee: "a site knows what it did itself: forget the base",
		file:      "pkg/agent/internal/site/refs/stored.go",
		old:       "	if err := t.put(catalog.RefOf(wanted), st); err != nil {\n",
		broken:    "	if err := t.put(catalog.RefOf(wanted), store.RefState{}); err != nil {\n",
		pkg:       "./integration", test: "TestDrift",
		says: "where says drifted of app/web:changes at rp-a: not within",
		sim:  "TestThreeTiers", simSays: "times a second", // it takes the same step again and again
	},
	{
		guarantee: "a repository in the registry belongs to one in the catalog: let another have it too",
		file:      "pkg/agent/internal/model/naming/names.go",
		old:       "	if owner == \"\" || owner == repo {\n",
		broken:    "	if true {\n",
		pkg:       "./pkg/agent", test: "TestOtherNamesAtASite",
		says: "where mirror/team/app:1 at gd-a: it is not failed",
		sim:  "TestTwoRepositoriesWithOneName", simSays: "has overwritten",
	},
	{
		guarantee: "no newer push is overwritten: take one Harbor for three",
		file:      "pkg/agent/internal/site/sharing/probe.go",
		old:       "registry.MarkerRepository, req.GetDigest())",
		broken:    "registry.ScratchRepository, req.GetDigest())",
		pkg:       "./pkg/agent", test: "TestOneHarbor_OverwritesNoPush",
		says: "a push was taken for a rival: ",
	},
	{
		guarantee: "content is what its digest says: skip the check",
		file:      "pkg/store/ingest.go",
		old:       "	if digests.Sum(e.hash) == e.digest() {\n		return nil\n	}\n	if e.resumed",
		broken:    "	if true {\n		return nil\n	}\n	if e.resumed",
		pkg:       "./pkg/store", test: "TestSuite",
		says: "Commit: error <nil>, want store: content does not match its digest",
		sim:  "TestWrongBytesAreNotKept", simSays: "offers wrong bytes",
	},
	{
		guarantee: "a catalog that does not continue another is foreign to it: ignore the epoch",
		file:      "pkg/catalog/snapshot.go",
		old:       "	case !Continues(s.ancestors, s.position, child):\n",
		broken:    "	case false:\n",
		pkg:       "./pkg/catalog", test: "TestScenarios",
		says: "--- FAIL: TestScenarios/heal",
		sim:  "TestUnknownHistory", simSays: "has another history",
	},
	{
		guarantee: "a record never goes back: accept an older revision",
		file:      "pkg/catalog/follow.go",
		old:       "stored.Revision < rec.Revision || m.isOfReplacedEpoch(ref)",
		broken:    "true || stored.Revision < rec.Revision || m.isOfReplacedEpoch(ref)",
		pkg:       "./pkg/catalog", test: "TestScenarios",
		says: "--- FAIL: TestScenarios/follow",
		sim:  "TestOlderRecordFromAnotherParent", simSays: "monotonic: ",
	},
	{
		guarantee: "bytes cross a link once: let every member fetch",
		file:      "pkg/agent/internal/replicate/source/neighbors.go",
		old:       "if !roster.IsCarrier {",
		broken:    "if false {",
		sim:       "TestThreeTiers", simSays: "once per link: ",
	},
	{
		guarantee: "what was acknowledged is seen at every member: read a member's own catalog without " +
			"asking the root",
		file:   "pkg/tree/sync.go",
		old:    "	conn, err := n.cfg.Dial(ctx, addr)\n",
		broken: "	if true {\n		return 0, nil\n	}\n	conn, err := n.cfg.Dial(ctx, addr)\n",
		pkg:    "./pkg/tree", test: "TestSync_ShowsAcknowledgedChanges",
		says: "is not visible at",
		sim:  "TestNoOldAnswers", simSays: "lacks an acknowledged push",
	},
	{
		guarantee: "a deposed root answers with nothing old: let it confirm its leadership without a majority",
		file:      "pkg/tree/sync.go",
		old:       "if servers == 1 {",
		broken:    "if servers >= 1 {",
		pkg:       "./pkg/tree", test: "TestSync_NeedsMajority",
		says: "a root without a majority confirmed its leadership: <nil>",
		sim:  "TestNoOldAnswers", simSays: "whose majority it can't reach",
	},
	{
		guarantee: "a tag moves only with its signatures: leave them out",
		file:      "pkg/reconcile/plan.go",
		old:       "isPutWithTag || p.isPresent(digest) {",
		broken:    "isPutWithTag || p.isPresent(digest) || p.referrers[digest] {",
		sim:       "TestThreeTiers", simSays: "complete: ",
	},
	{
		guarantee: "publish succeeds only with enough copies: don't wait for them",
		file:      "pkg/agent/internal/api/admin/publish_follow.go",
		old:       "progress.Done = sitesAreDone && progress.GetCopies() >= progress.GetCopiesWanted()",
		broken:    "progress.Done = sitesAreDone && progress.GetRevision() > 0",
		sim:       "TestPublishWaitsForTheSecondCopy", simSays: "durable: publish has succeeded, but only 1",
	},
	{
		guarantee: "an image stays until newer ones have arrived: count those that are on their way",
		file:      "internal/rules/keep/keep.go",
		old:       "if newerImages[t.Image] || !hasArrived(t) {",
		broken:    "if newerImages[t.Image] {",
		sim:       "TestKeepWaitsForNewerImages", simSays: "newer images can be pulled there",
	},
	{
		guarantee: "what is live stays: forget the channels",
		file:      "internal/rules/keep/keep.go",
		old:       "if len(tags) == maxChannels {",
		broken:    "if len(tags) == 0 {",
		sim:       "TestKeepSparesLiveTags", simSays: "does no harm: ",
	},
	{
		guarantee: "a pinned image keeps its tags: forget the pins",
		file:      "internal/rules/keep/keep.go",
		old:       "r.pinned[t.Image] = true",
		broken:    "r.pinned[t.Image] = false",
		sim:       "TestKeepSparesPinnedTags", simSays: "whose image it keeps for app/shop:fanout-pin.",
	},
	{
		guarantee: "what runs, stays: give a running image no hold",
		file:      "pkg/agent/internal/site/refs/stage.go",
		old:       "return InUse, nil",
		broken:    "return Wanted, nil",
		sim:       "TestRunningImageStays", simSays: "what runs, stays: ",
	},
	{
		guarantee: "silence is no health: let a report count for an hour longer",
		file:      "pkg/agent/internal/site/clusters/reports.go",
		old:       "time.Now().Add(ttl)",
		broken:    "time.Now().Add(ttl + time.Hour)",
		sim:       "TestWavesAwaitHealth", simSays: "stops at the canary: ",
	},
	{
		guarantee: "only admitted images leave headquarters: miss no verdict",
		file:      "pkg/catalog/admission.go",
		old:       "if !s.isAdmitted(digest, name) {",
		broken:    "if false {",
		pkg:       "./pkg/catalog", test: "TestAdmission_EachVerifierCounts",
		says: "<nil>, want ",
		sim:  "TestOnlyAdmittedImagesLeave", simSays: "verified: ",
	},
	{
		guarantee: "only admitted images leave a restored headquarters: trust the policies of the backup",
		file:      "pkg/catalog/admission.go",
		old:       "len(s.recovery.GetLostVerifiers()) > 0",
		broken:    "false",
		sim:       "TestRuleOutlivesRestore", simSays: "verified: ",
	},
}

func main() {
	root, err := os.Getwd()
	if err == nil {
		err = run(root)
	}
	if err != nil {
		fmt.Fprintln(os.Stderr, "mutants:", err)
		os.Exit(1)
	}
}

func run(root string) error {
	dir, err := os.MkdirTemp("", "fanout-mutants-")
	if err != nil {
		return err
	}
	defer os.RemoveAll(dir)
	sound := map[string]bool{}
	survived := 0
	for _, m := range trials() {
		if name := m.pkg + " " + m.test; !sound[name] {
			if out, err := test(m, ""); err != nil {
				return fmt.Errorf("%s fails without any mutation: %w\n%s", name, err, tail(out))
			}
			sound[name] = true
		}
		overlay, err := m.overlay(root, dir)
		if err != nil {
			return fmt.Errorf("%s: %w", m.guarantee, err)
		}
		began := time.Now()
		out, err := test(m, overlay)
		switch {
		case err == nil:
			survived++
			fmt.Printf("SURVIVED  %s (%s %s)\n", m.guarantee, m.pkg, m.test)
		case bytes.Contains(out, []byte("[build failed]")) ||
			bytes.Contains(out, []byte("building the binaries")):
			return fmt.Errorf("%s: it does not compile:\n%s", m.guarantee, tail(out))
		case !bytes.Contains(out, []byte(m.says)):
			return fmt.Errorf("%s: %s %s fails, and does not say %q:\n%s", m.guarantee, m.pkg, m.test, m.says,
				tail(out))
		default:
			fmt.Printf("caught    %s (%s %s, %s)\n", m.guarantee, m.pkg, m.test,
				time.Since(began).Round(time.Second))
		}
	}
	if survived > 0 {
		return fmt.Errorf("%d of %d survived", survived, len(trials()))
	}
	return nil
}

// overlay writes the broken file and the overlay description for Go.
func (m mutant) overlay(root, dir string) (string, error) {
	path := filepath.Join(root, m.file)
	content, err := os.ReadFile(path)
	if err != nil {
		return "", err
	}
	if n := strings.Count(string(content), m.old); n != 1 {
		return "", fmt.Errorf("%s contains the text to replace %d times, not once: update the mutation:\n%s",
			m.file, n, m.old)
	}
	broken := filepath.Join(dir, strings.ReplaceAll(m.file, "/", "_"))
	if err := os.WriteFile(broken, []byte(strings.Replace(string(content), m.old, m.broken, 1)),
		0o600); err != nil {
		return "", err
	}
	text, err := json.Marshal(map[string]map[string]string{"Replace": {path: broken}})
	if err != nil {
		return "", err
	}
	overlay := filepath.Join(dir, "overlay.json")
	return overlay, os.WriteFile(overlay, text, 0o600)
}

// test runs the mutant's test as "make test" does. Tests that build binaries pass the overlay on through GOFLAGS.
func test(m mutant, overlay string) ([]byte, error) {
	cmd := exec.Command("go", "test", m.pkg, "-run", "^"+m.test, "-short", "-count=1", "-vet=off", "-timeout", "10m")
	cmd.Env = os.Environ()
	if overlay != "" {
		cmd.Env = append(cmd.Env, "GOFLAGS="+os.Getenv("GOFLAGS")+" -overlay="+overlay)
	}
	return cmd.CombinedOutput()
}

func tail(out []byte) []byte { return out[max(0, len(out)-2000):] }
