package web_test

import (
	"context"
	"encoding/json"
	"fmt"
	"net/http"
	"net/http/httptest"
	"net/url"
	"os"
	"path/filepath"
	"strings"
	"sync/atomic"
	"testing"

	"github.com/google/go-cmp/cmp"
	"google.golang.org/grpc/codes"
	"google.golang.org/grpc/status"
	"google.golang.org/protobuf/proto"
	"google.golang.org/protobuf/testing/protocmp"

	"github.com/fanout-io/fanout/internal/names/cause"
	"github.com/fanout-io/fanout/internal/testing/browser"
	"github.com/fanout-io/fanout/pkg/web"
	adminv1 "github.com/fanout-io/fanout/proto/fanout/admin/v1"
	catalogv1 "github.com/fanout-io/fanout/proto/fanout/catalog/v1"
	treev1 "github.com/fanout-io/fanout/proto/fanout/tree/v1"
)

// publisher is an admin whose agent has a plan, and answers each promotion with aPreview.
type publisher struct {
	admin
	// verifierRuns is the number of further promotions that fail because a verifier has not finished.
	verifierRuns atomic.Int32
}

func (p *publisher) Reader(*http.Request) *web.Reader {
	return &web.Reader{User: "alice", Fabric: p.fabric, Changes: p}
}

func (p *publisher) Make(ctx context.Context, c web.Change) error {
	if plans, ok := c.Response.(*adminv1.PlansResponse); ok {
		plans.Plans = []*catalogv1.StoredPlan{{Name: "prod"}}
		return nil
	}

	if p.verifierRuns.Add(-1) >= 0 {
		st, err := status.New(codes.Unavailable, "not yet").WithDetails(&treev1.Trouble{ExactCause: cause.VerifierRuns})
		if err != nil {
			return err
		}
		return st.Err()
	}
	proto.Merge(c.Response, aPreview())
	return p.admin.Make(ctx, c)
}

// aPreview is that of a promotion with a warning, a site that is not ready, and an image older than the current one.
func aPreview() *adminv1.StartRolloutResponse {
	rollout := aRollout()
	older := &adminv1.ImageVersion{Digest: rollout.GetItems()[0].GetTarget().GetDigest(), Version: "2.4.1"}
	current := &adminv1.ImageVersion{Digest: "sha256:" + strings.Repeat("77be", 16), Version: "2.5.0"}
	full := &adminv1.Check{Name: "disk", State: "fail", Detail: "the disk is full", Mend: "free some space"}

	return &adminv1.StartRolloutResponse{
		Rollout:  rollout,
		Warnings: []string{"this goes back to older images: <b>shop/web:stable</b>"},
		Versions: []*adminv1.VersionChange{{
			Ref:     "shop/web:stable",
			To:      older,
			Now:     []*adminv1.VersionChange_Now{{Image: current, Backwards: true}},
			Verdict: &adminv1.Verdict{Result: "overridden", Verifiers: []string{"signed"}},
		}},
		Preflight: []*adminv1.PreflightSite{
			{Site: "sz-a", Wave: "canary", State: "synced", BytesMissing: 3 << 20, Seconds: 90},
			{Site: "gd-a", Wave: "provinces", State: "synced", Seconds: -1, Checks: []*adminv1.Check{full}},
		},
	}
}

// TestPromote: a preview has the form that starts exactly its image, under one ID. No form starts anything else.
func TestPromote(t *testing.T) {
	t.Parallel()
	who := &publisher{admin: admin{fabric: newFabric()}}
	s, err := web.New(web.Config{Fabric: who.fabric, Readers: who})
	if err != nil {
		t.Fatal(err)
	}
	post := func(verb, form, site string) *httptest.ResponseRecorder {
		w := httptest.NewRecorder()
		r := httptest.NewRequest("POST", "/api/v1/actions/"+verb+"?"+form, nil)
		r.Header.Set("Sec-Fetch-Site", site)
		s.ServeHTTP(w, r)
		return w
	}

	var preview struct{ Confirm map[string]string }
	answer := post("preview", "ref=shop/web:2.4.1&as=stable&plan=prod", "same-origin")
	if err := json.Unmarshal(answer.Body.Bytes(), &preview); err != nil || len(preview.Confirm["id"]) != 10 {
		t.Fatalf("the preview is %s, %v", answer.Body, err)
	}
	confirm := url.Values{}
	for key, value := range preview.Confirm {
		confirm.Set(key, value)
	}
	post("promote", confirm.Encode(), "same-origin")

	exactRef := "shop/web:2.4.1@" + aRollout().GetItems()[0].GetTarget().GetDigest()
	want := []proto.Message{
		&adminv1.StartRolloutRequest{
			Refs:             []string{"shop/web:2.4.1"},
			As:               "stable",
			StoredPlan:       "prod",
			AcceptRunning:    true,
			DryRun:           true,
			PublishReferrers: true,
		},
		&adminv1.StartRolloutRequest{Refs: []string{exactRef}, As: "stable", StoredPlan: "prod", AcceptRunning: true, RolloutId: confirm.Get("id")},
	}
	if diff := cmp.Diff(want, who.take(), protocmp.Transform()); diff != "" {
		t.Error(diff)
	}

	for _, c := range []struct {
		what, verb, form, site string
		code                   int
	}{
		{"no ref", "preview", "as=stable", "same-origin", 400},
		{"no digest", "promote", "id=abcdefghij&ref=shop/web:2.4.1", "same-origin", 400},
		{"an empty digest", "promote", "id=abcdefghij&ref=shop/web:2.4.1@", "same-origin", 400},
		{"a second ref without a digest", "promote", "id=abcdefghij&ref=" + exactRef + "+shop/db:1", "same-origin", 400},
		{"no ID", "promote", "ref=" + exactRef, "same-origin", 400},
		{"another web site", "promote", confirm.Encode(), "cross-site", 403},
	} {
		if w := post(c.verb, c.form, c.site); w.Code != c.code || len(who.take()) > 0 {
			t.Errorf("%s: %d %s", c.what, w.Code, w.Body)
		}
	}
}

func TestRolloutName(t *testing.T) {
	t.Parallel()
	s := newScript(t)
	const (
		refs   = `"refs": [{"ref": "a:live", "source": "a:2"}]`
		to     = `"to": {"digest": "sha256:22", "version": "2"}`
		from1  = `{"image": {"digest": "sha256:11", "version": "1"}}`
		from09 = `{"image": {"digest": "sha256:09", "version": ""}}`
	)
	changing := func(ref, now string) string {
		return fmt.Sprintf(`{%s, "versions": [{"ref": %q, %s, "now": [%s]}]}`, refs, ref, to, now)
	}

	for want, rollout := range map[string]string{
		"a:live 1 → 2":     changing("a:live", from1),
		"a:live 1, 09 → 2": changing("a:live", from1+","+from09),
		"a:live 21 → 22":   changing("a:live", `{"image": {"digest": "sha256:21", "version": "2"}}`),
		"a:live → 2":       changing("a:live", `{"image": {"digest": ""}}, {"image": {"digest": "sha256:22"}}`),
		"a:2":              changing("a:2", `{"image": {"digest": "sha256:11"}, "tag": "1"}`),
		"a:live 1 → 2 +1":  strings.Replace(changing("a:live", from1), `"refs": [`, `"refs": [{}, `, 1),
		"a:live (2)":       `{` + refs + `}`, // an older agent
		"shop 2.3 → 2.4":   `{"release": {"name": "shop", "version": "2.4"}, "previousRelease": "2.3"}`,
		"shop 2.4":         `{"release": {"name": "shop", "version": "2.4"}}`,
	} {
		if got := s.call(`(r) => [require("steering.js").rolloutName(r)]`, json.RawMessage(rollout)); got[0] != want {
			t.Errorf("%s is called %q, want %q", rollout, got[0], want)
		}
	}
}

// releasing checks the marks of images, a preview with warnings that waits for a verifier, and which sources become links.
func releasing(t *testing.T, b *browser.Browser) {
	f := troubled()
	f.images = []*adminv1.ImagesResponse{
		{Ref: "shop/web:2.4.1", Digest: "sha256:3f9a", Staging: "staged", Sites: 4, Delivered: 1, Ready: 3, Failed: 1},
		{Ref: "shop/web:stable", Digest: "sha256:77be", FollowsVersions: true, Sites: 4, Delivered: 4, Ready: 4},
	}
	who := &publisher{admin: admin{fabric: f}}
	who.verifierRuns.Store(2)
	p := b.Open(t, serve(t, web.Config{Fabric: f, Readers: who}).URL+"/#/images", browser.View{Width: 390, Height: 844})
	defer p.Close()

	look := func(name string, texts ...string) {
		t.Helper()
		list, err := json.Marshal(texts)
		if err != nil {
			t.Fatal(err)
		}
		p.Wait(t, waitTimeout, name, fmt.Sprintf(`%s.every((x) => document.body.innerText.includes(x))`, list))
		for _, wrong := range p.Audit(t) {
			t.Errorf("%s: %s", name, wrong)
		}
		if *pictures != "" {
			if err := os.WriteFile(filepath.Join(*pictures, "web-release-"+name+".png"), p.Screenshot(t), 0o644); err != nil {
				t.Fatal(err)
			}
		}
	}

	look("marks", "1 staged", "1 failing", "fails at 1 site", "3 of 4 ready", "Promote…")
	p.Eval(t, `document.querySelector('[data-release]').click()`)
	look("choices", "Promoted before")
	p.Click(t, "[data-preview]")
	look("warnings", "2.5.0 → 2.4.1", "<b>shop/web:stable</b>", "the new image is older", "admitted by an admin",
		"about 1 min 30 s", "Not ready: 1 of 2 sites", "free some space")
	if made := who.take(); len(made) != 1 || made[0].(*adminv1.StartRolloutRequest).GetAs() != "stable" {
		t.Errorf("want one preview for the tag stable: %v", made)
	}

	for source, isLink := range map[string]bool{
		"https://git.example.com/web":           true,
		"HTTP://10.0.0.1:3000/web?x=1":          true,
		"javascript:alert(1)":                   false,
		"data:text/html,https://example.com":    false,
		"//git.example.com/web":                 false,
		"git@git.example.com:shop/web.git":      false,
		"https://git.example.com@example.org/":  false,
		`https://example.org\.git.example.com/`: false,
		"https://gіt.example.com/":              false, // with a Cyrillic letter
		"https://git.example.com/was-cut…":      false,
	} {
		got := browser.Value[bool](t, p, fmt.Sprintf(`import('/assets/review.js').then((review) =>
			review.changeList([{ref: 'a:1', now: [], to: {source: %q}}]).querySelector('a') !== null)`, source))
		if got != isLink {
			t.Errorf("%s is a link: %t", source, got)
		}
	}
}
