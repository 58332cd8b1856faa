package integration

import (
	"encoding/json"
	"fmt"
	"os"
	"path/filepath"
	"strings"
	"testing"

	"github.com/google/go-containerregistry/pkg/v1/empty"
	"github.com/google/go-containerregistry/pkg/v1/mutate"
	"github.com/google/go-containerregistry/pkg/v1/remote"
)

// TestVerify: content that was lost or damaged without the registry's knowledge is reported by ref, kind and
// digest, and fixed with --repair, at headquarters and in a province.
func TestVerify(t *testing.T) {
	t.Parallel()
	sites := start(t, spec{name: "hq-a", group: "hq"}, spec{name: "hq-b", group: "hq"}, spec{name: "hq-w", group: "hq", extra: "registry: {type: none}\n"},
		spec{name: "gd-a", group: "hq/gd", extra: "drift: {deleted: accept}\n"})
	hq := sites["hq-a"]
	img, other := image(t, 40<<10, 2), image(t, 30<<10, 1)
	digest := push(t, hq, "app/web:1", img)
	if err := remote.Write(reference(t, hq, "app/web:same"), img); err != nil {
		t.Fatal(err)
	}
	idx := mutate.AppendManifests(empty.Index, mutate.IndexAddendum{Add: img}, mutate.IndexAddendum{Add: other})
	if err := remote.WriteIndex(reference(t, hq, "app/multi:1"), idx); err != nil {
		t.Fatal(err)
	}
	index, err := idx.Digest()
	if err != nil {
		t.Fatal(err)
	}
	child, err := other.Digest()
	if err != nil {
		t.Fatal(err)
	}
	layers, err := img.Layers()
	if err != nil {
		t.Fatal(err)
	}
	layer := func(i int) string {
		h, err := layers[i].Digest()
		if err != nil {
			t.Fatal(err)
		}
		return h.String()
	}
	signature := sign(t, hq, "app/web", digest, "signed")
	hq.waitDeliveredEverywhere("app/multi:1", index.String())
	hq.waitDeliveredEverywhere("app/web:same", digest)
	eventually(t, "the signature is in the province", func() error {
		_, _, err := sites["gd-a"].read("app/web", "manifests", signature)
		return err
	})
	hq.waitDeliveredEverywhere("app/web:1", digest)
	for _, at := range []string{"hq-a", "hq-b", "gd-a"} {
		s, asked := sites[at], hq
		if at == "gd-a" {
			asked = s
		}
		asked.requireDifferences(at, nil)
		asked.requireDifferences(at, []string{"--deep"})
		deep, _ := asked.verify(at, at, "--deep")
		if deep.View == "" || deep.View != deep.Shown || deep.Refs != 3 || deep.Bytes < 110<<10 || deep.Bytes > 130<<10 {
			t.Errorf("%s: %+v: want 3 refs, and each blob read once", at, deep)
		}
		if at == "hq-a" {
			continue
		}
		s.removeContent(layer(0))
		s.flipBit(layer(1))
		s.removeContent(child.String())
		lost := []string{
			"app/web:1 missing-blob " + layer(0), "app/web:same missing-blob " + layer(0), "app/multi:1 missing-blob " + layer(0),
			"app/multi:1 missing-manifest " + child.String(),
		}
		asked.requireDifferences(at, nil, lost...)
		asked.requireDifferences(at, []string{"--deep"}, append(lost,
			"app/web:1 wrong-bytes "+layer(1), "app/web:same wrong-bytes "+layer(1), "app/multi:1 wrong-bytes "+layer(1))...)
		if v, code := asked.verify(at, at, "--deep", "--repair"); code != 0 || v.Repaired != 3 {
			t.Fatalf("repairing %s: exit %d, %+v", at, code, v)
		} else if v.Refs != deep.Refs || v.Blobs != deep.Blobs { // what was checked twice counts once
			t.Errorf("repairing %s checked %d refs and %d blobs, verifying at %d and %d", at, v.Refs, v.Blobs, deep.Refs, deep.Blobs)
		}
		for _, d := range []string{layer(0), layer(1), child.String()} {
			if err := s.checkStored(d); err != nil {
				t.Error(err)
			}
		}
		// The manifest of a tag, and the list of referrers.
		s.removeContent(index.String())
		s.flipBit(digest)
		tag := filepath.Join(s.dir, "registry", "data", "docker", "registry", "v2", "repositories", "app", "web", "_manifests", "tags", strings.Replace(digest, ":", "-", 1))
		if err := os.RemoveAll(tag); err != nil {
			t.Fatal(err)
		}
		asked.requireDifferences(at, []string{"--deep"}, "app/multi:1 missing-manifest "+index.String(), "app/web:1 wrong-bytes "+digest, "app/web:same wrong-bytes "+digest,
			"app/web:1 missing-referrer "+signature, "app/web:same missing-referrer "+signature)
		if v, code := asked.verify(at, at, "--deep", "--repair"); code != 0 {
			t.Fatalf("repairing %s: exit %d, %+v", at, code, v)
		}
		for _, d := range []string{index.String(), digest} {
			if err := s.checkStored(d); err != nil {
				t.Error(err)
			}
		}
		waitServes(t, s, "app/multi:1", index.String())
		waitServes(t, s, "app/web:1", digest)
	}
	verifyDeleted(t, sites)
	diffs(t, sites)
	verifyAll(t, sites)
}

// verifyDeleted: a tag that was deleted where deletions are accepted is reported, but not restored.
func verifyDeleted(t *testing.T, sites map[string]*site) {
	gd := sites["gd-a"]
	digest := push(t, sites["hq-a"], "app/gone:1", image(t, 1<<10, 1))
	sites["hq-a"].waitDeliveredEverywhere("app/gone:1", digest)
	if err := remote.Delete(reference(t, gd, "app/gone:1")); err != nil {
		t.Fatal(err)
	}
	v, code := gd.verify("gd-a", "gd-a", "--repair")
	if code != 0 || v.State != "accepted" || len(v.Differences) != 1 || v.Differences[0].Kind != "missing-tag" || v.Differences[0].Digest != digest {
		t.Errorf("exit %d, %+v", code, v)
	}
	if err := checkGone(t, gd, "app/gone:1"); err != nil {
		t.Error(err)
	}
}

// diffs compares two members of headquarters before and after one of them lost a tag, which it keeps absent.
func diffs(t *testing.T, sites map[string]*site) {
	if out, code := sites["hq-w"].ctl("diff", "hq-a", "hq-b"); code != 0 || !strings.Contains(string(out), "are equal: ") || !strings.Contains(string(out), "Manifests and blobs were not checked") {
		t.Errorf("exit %d: %s", code, out)
	}
	digest := push(t, sites["hq-a"], "app/apart:1", image(t, 1<<10, 1))
	sites["hq-a"].waitDeliveredEverywhere("app/apart:1", digest)
	if err := remote.Delete(reference(t, sites["hq-b"], "app/apart:1")); err != nil {
		t.Fatal(err)
	}
	eventually(t, "diff names the tag", func() error {
		out, code := sites["hq-w"].ctl("diff", "hq-a", "hq-b", "-o", "json")
		var doc struct {
			A, B struct{ View string }
			Refs []struct {
				Ref  string
				A, B struct{ Digest, Shown string }
			}
		}
		if err := json.Unmarshal(out, &doc); err != nil || code != 4 || doc.A.View != doc.B.View || len(doc.Refs) != 1 {
			return fmt.Errorf("exit %d, %v: %s", code, err, out)
		}
		if r := doc.Refs[0]; r.Ref != "app/apart:1" || r.A.Shown != digest || r.B.Shown != "" || r.B.Digest != digest {
			return fmt.Errorf("%s", out)
		}
		return nil
	})
	sites["hq-a"].waitDeliveredEverywhere("app/apart:1", push(t, sites["hq-b"], "app/apart:1", image(t, 1<<10, 1)))
}

// verifyAll: without a site, all sites are checked. A site that can't be reached is reported as such. A
// correct registry and its witness have no differences.
func verifyAll(t *testing.T, sites map[string]*site) {
	hq := sites["hq-a"]
	for _, at := range []string{"hq-a", "hq-b", "hq-w"} {
		want := "equal"
		if at == "hq-w" {
			want = "witness"
		}
		if out, code := sites["hq-a"].ctl("diff", "hq-a", at); code != 0 || strings.Contains(string(out), at+" is a witness and has no registry to compare") != (at == "hq-w") {
			t.Errorf("diff with %s: exit %d, %s", at, code, out)
		}
		if v, code := sites["hq-w"].verify(at); v.State != want || code != 0 {
			t.Errorf("%s: exit %d, %+v", at, code, v)
		}
	}
	sites["hq-b"].kill()
	eventually(t, "a dead site is told as unreachable", func() error {
		v, code := hq.verify("hq-b")
		if v.State != "unreachable" || v.Reason == "" || code != 3 {
			return fmt.Errorf("exit %d, %+v", code, v)
		}
		return nil
	})
	eventually(t, "so it is if it is named", func() error { // the group may elect another root meanwhile
		v, code := hq.verify("hq-b", "hq-b")
		_, errs, diff := hq.ctlWithStderr("diff", "hq-a", "hq-b")
		if code != 3 || v.State != "unreachable" || v.Reason == "" || diff != 3 || !strings.Contains(string(errs), "hq-b could not be checked: ") {
			return fmt.Errorf("exit %d, %+v; diff: exit %d, %s", code, v, diff, errs)
		}
		return nil
	})
	eventually(t, "a living one is still equal", func() error {
		if v, code := hq.verify("hq-a", "hq-a"); code != 0 || v.State != "equal" {
			return fmt.Errorf("exit %d, %+v", code, v)
		}
		return nil
	})
	if _, code := hq.ctl("verify", "nowhere"); code != 1 {
		t.Errorf("a site that does not exist: exit %d", code)
	}
}
