package diagnose

import (
	"context"
	"errors"
	"fmt"
	"io"
	"io/fs"
	"net/http"
	"net/http/httptest"
	"os"
	"path/filepath"
	"regexp"
	"strings"
	"syscall"
	"testing"
	"time"

	"google.golang.org/protobuf/types/known/timestamppb"

	adminv1 "github.com/fanout-io/fanout/proto/fanout/admin/v1"

	"github.com/fanout-io/fanout/internal/names/digests"
	"github.com/fanout-io/fanout/internal/registry"
	"github.com/fanout-io/fanout/internal/text/wording"
	"github.com/fanout-io/fanout/pkg/agent/internal/model/causes"
	"github.com/fanout-io/fanout/pkg/agent/internal/model/naming"
	"github.com/fanout-io/fanout/pkg/agent/internal/testing/agenttest"
	"github.com/fanout-io/fanout/pkg/catalog"
	"github.com/fanout-io/fanout/pkg/reconcile"
	"github.com/fanout-io/fanout/pkg/registry/harbortest"
	"github.com/fanout-io/fanout/pkg/store"
	"github.com/fanout-io/fanout/pkg/transfer"
	"github.com/fanout-io/fanout/pkg/tree"
	"github.com/fanout-io/fanout/pkg/trust"
)

// problems returns an error for each cause that TestAdvice does not cover, and for some that it does.
// Errors of registries come from real requests.
func problems(t *testing.T) map[string]error {
	status := func(code int, body string) error {
		return agenttest.ErrorOf(t, http.HandlerFunc(func(w http.ResponseWriter, r *http.Request) {
			if r.URL.Path == "/v2/" {
				return
			}
			w.Header().Set("Content-Type", "application/json")
			w.WriteHeader(code)
			_, _ = io.WriteString(w, body)
		}), false, 0)
	}
	hang := harbortest.New(harbortest.Config{Knobs: harbortest.Knobs{Plain: true, Open: true}})
	t.Cleanup(hang.Close)
	hang.AddFault(harbortest.Fault{Hang: true})
	elsewhere := agenttest.ErrorOf(t, http.HandlerFunc(func(w http.ResponseWriter, r *http.Request) {
		http.Redirect(w, r, "https://"+r.Host+r.URL.Path, http.StatusPermanentRedirect)
	}), false, 0)
	_, notThere := os.Open(filepath.Join(t.TempDir(), "no"))
	storage := httptest.NewServer(http.HandlerFunc(func(w http.ResponseWriter, _ *http.Request) { w.WriteHeader(http.StatusForbidden) }))
	t.Cleanup(storage.Close)
	redirected := agenttest.ErrorOf(t, http.HandlerFunc(func(w http.ResponseWriter, r *http.Request) {
		if r.URL.Path != "/v2/" {
			http.Redirect(w, r, storage.URL+"/bucket?signature=1", http.StatusTemporaryRedirect)
		}
	}), false, 0)
	_, schema1 := registry.ParseManifest(registry.Manifest{Content: []byte(`{"schemaVersion":1}`)})
	broken := status(500, `{"errors":[{"code":"UNKNOWN","message":"unknown error"}]}`)
	return map[string]error{
		"frozen-image-lost":      causes.ErrFrozenLost,
		"platforms-refused":      &causes.PlatformsRefusedError{Err: status(400, `{"errors":[{"code":"MANIFEST_BLOB_UNKNOWN","message":"blob unknown to registry"}]}`)},
		"name-taken":             &naming.TakenError{Repository: "team/app", Name: "mirror/app", Owner: "mirror/app"},
		"name-without-project":   agenttest.NameWithoutProject(t),
		"pull-rule":              status(412, `{"errors":[{"code":"PROJECTPOLICYVIOLATION","message":"current image with 2 vulnerabilities cannot be pulled due to configured policy"}]}`),
		"registry-hangs":         agenttest.ErrorOf(t, hang, false, 100*time.Millisecond),
		"registry-silent":        fmt.Errorf("%w: ping registry: %w", causes.ErrSilent, context.DeadlineExceeded),
		"registry-certificate":   agenttest.ErrorOf(t, http.NotFoundHandler(), true, 0),
		"foreign-layers":         refusedManifest(t, `{"schemaVersion":2,"config":%[1]s,"layers":[%[2]s]}`, registry.MediaTypeOCIManifest),
		"build-cache":            refusedManifest(t, `{"schemaVersion":2,"manifests":[%[2]s]}`, registry.MediaTypeOCIIndex),
		"digest-algorithm":       longDigest(t),
		"older-version":          agenttest.SourcesError(transfer.ErrNotFound, &transfer.OlderVersionError{Site: "hq-a", What: transfer.LongDigests}),
		"image-incomplete":       &causes.IncompleteError{MissingPart: "platform linux/arm64, sha256:1", Err: registry.ErrNotFound},
		"token-service":          &registry.TokenServiceError{Service: "https://10.0.0.5"},
		"registry-unreachable":   agenttest.ErrorAt(t, "http://"+agenttest.ClosedAddr(t), 0),
		"registry-storage":       redirected,
		"old-format":             schema1,
		"registry-error":         broken,
		"registry-disk":          &causes.DiskFullError{Err: broken, FreeBytes: 4096},
		"image-does-not-fit":     &causes.NoRoomError{MissingBytes: 3 << 30},
		"registry-deletes-not":   &registry.Error{Op: string(registry.OpDeleteTag), Repository: "team/app", Reference: "1", Status: 405, Code: "UNSUPPORTED", Message: "The operation is unsupported."},
		"registry-takes-no-push": &registry.Error{Op: string(registry.OpPushBlob), Repository: "team/app", Status: 405, Code: "UNSUPPORTED", Message: "The operation is unsupported."},
		"registry-lists-not":     &registry.Error{Op: string(registry.OpListRepositories), Status: 403, Code: "DENIED", Message: "requested access to the resource is denied"},
		"registry-answer":        elsewhere,
		"registry-refuses":       status(418, ""),
		"blob-larger-than-spool": fmt.Errorf("opening: %w", store.ErrTooLarge),
		"disk-full":              &fs.PathError{Op: "write", Path: "/x", Err: syscall.ENOSPC},
		"disk-error":             notThere,
		"no-parent":              agenttest.SourcesError(fmt.Errorf("choosing sources: group hq/gd: %w", causes.ErrNoParent)),
		"no-fellow":              agenttest.SourcesError(fmt.Errorf("choosing sources: group hq: %w", causes.ErrNoMember)),
		"only-registry-lacks":    agenttest.SourcesError(fmt.Errorf("choosing sources: group hq: %w", causes.ErrOnlyRegistry)),
		"transfer-stalls":        &transfer.SilentError{Site: "connected"},
		"content-altered":        agenttest.SourcesError(transfer.ErrBadSource, transfer.ErrBadSource),
		"content-nowhere":        agenttest.SourcesError(transfer.ErrNotFound, transfer.ErrNotFound),
		"not-in-scope":           agenttest.SourcesError(transfer.ErrDenied),
		"sources-unreachable":    agenttest.SourcesError(transfer.ErrNotFound, transfer.ErrProtocol),
		"content-invalid":        fmt.Errorf("planning: %w", reconcile.ErrMalformed),
		"record-altered":         fmt.Errorf("%w: release 1 of 2 names other groups", trust.ErrForged),
		"record-unsigned":        trust.ErrUnsigned,
		"no-root":                fmt.Errorf("publishing: %w", tree.ErrNoRoot),
		"policy-faulty":          &causes.PolicyError{Ref: catalog.Ref{Repository: "team/app"}, Fault: "policy team never applies"},
		"verifier-refuses":       &causes.VerdictError{Ref: catalog.Ref{Repository: "team/app", Tag: "1"}, Digest: digests.Of(nil, ""), Verifier: "signed", State: causes.Refused, Reason: "no signatures found"},
		"verifier-fails":         &causes.VerdictError{Verifier: "signed", State: causes.Failed, Reason: "it did not finish within 1m0s"},
		"verifier-runs":          &causes.VerdictError{Ref: catalog.Ref{Repository: "team/app", Tag: "1"}, Digest: digests.Of(nil, ""), Verifier: "signed"},
		"refused-by-catalog":     &catalog.Refusal{Kind: catalog.ErrInvalid, Message: "it is stale"},
		"referrers-left-out":     &causes.LeftOutError{Reasons: []error{fmt.Errorf("referrer sha256:1: %w", registry.ErrInvalid)}, Surplus: 4},
		"keeps-changing":         fmt.Errorf("%w: the tag now shows %q", causes.ErrChanged, "sha256:1"),
		"timed-out":              fmt.Errorf("asking: %w", context.DeadlineExceeded),
		"agent-error":            errors.New("bolt: page 7 already freed"),
	}
}

// longDigest returns the error of a registry that does not support SHA-512.
func longDigest(t *testing.T) error {
	srv := httptest.NewServer(http.HandlerFunc(func(w http.ResponseWriter, r *http.Request) {
		if r.URL.Path != "/v2/" {
			w.WriteHeader(http.StatusBadRequest)
		}
	}))
	t.Cleanup(srv.Close)
	c, err := registry.New(registry.Config{URL: srv.URL})
	if err != nil {
		t.Fatal(err)
	}
	t.Cleanup(c.CloseIdle)
	_, err = c.StatBlob(t.Context(), "team/app", digests.Of(nil, "sha512:"))
	return err
}

// refusedManifest returns the error of a registry that refuses a manifest for a layer that it has. format gets a config
// and the layer, which is a foreign one in an image.
func refusedManifest(t *testing.T, format, mediaType string) error {
	digest := registry.DigestOf([]byte("layer"))
	srv := httptest.NewServer(http.HandlerFunc(func(w http.ResponseWriter, r *http.Request) {
		switch {
		case r.Method == http.MethodPut:
			w.WriteHeader(http.StatusBadRequest)
			_, _ = io.WriteString(w, `{"errors":[{"code":"MANIFEST_BLOB_UNKNOWN","message":"blob unknown to registry","detail":"`+digest+`"}]}`)
		case strings.Contains(r.URL.Path, "/manifests/"):
			w.WriteHeader(http.StatusNotFound)
		default:
			w.Header().Set("Content-Length", "5")
		}
	}))
	t.Cleanup(srv.Close)
	c, err := registry.New(registry.Config{URL: srv.URL})
	if err != nil {
		t.Fatal(err)
	}
	t.Cleanup(c.CloseIdle)
	layer := fmt.Sprintf(`{"mediaType":"application/vnd.docker.image.rootfs.diff.tar.gzip","digest":%q,"size":5}`, digest)
	if mediaType == registry.MediaTypeOCIManifest {
		layer = fmt.Sprintf(`{"mediaType":"application/vnd.oci.image.layer.nondistributable.v1.tar","digest":%q,"size":5,"urls":["https://example.com/layer"]}`, digest)
	}
	content := fmt.Appendf(nil, format, fmt.Sprintf(`{"digest":%q,"size":2}`, registry.DigestOf([]byte("{}"))), layer)
	return c.PutManifest(t.Context(), "team/app", "1", registry.Manifest{MediaType: mediaType, Digest: registry.DigestOf(content), Content: content})
}

// TestCauses: each cause is recognised, and why names a fix. TestAdvice and TestWhy_Refusals cover other
// errors of registries.
func TestCauses(t *testing.T) {
	d := doctorOf(agenttest.City())
	d.Explainer.Roster = func() tree.Roster { return tree.Roster{Members: []tree.Peer{{Site: "connected"}}} }
	ref := catalog.Ref{Repository: "team/app", Tag: "1"}
	advice, err := os.ReadFile(filepath.Join("..", "..", "model", "causes", "testdata", "advice.txt"))
	if err != nil {
		t.Fatal(err)
	}
	all := problems(t)
	for _, k := range causes.All {
		err := all[k.Name]
		if err == nil {
			if !strings.Contains(string(advice), "\n    "+k.Name+": ") {
				t.Errorf("no test shows the cause %q", k.Name)
			}
			continue
		}
		got := d.Explainer.Explain(ref, err)
		if causes.Exact(got) != k.Name {
			t.Errorf("%v is taken for %q, want %q", err, causes.Exact(got), k.Name)
		}
		if got.GetMend() == "" || regexp.MustCompile(`\{\w+\}|%`).MatchString(got.GetSummary()+got.GetMend()) {
			t.Errorf("%s: %q, %q", k.Name, got.GetSummary(), got.GetMend())
		}
		golden(t, k.Name, judged(ref, false, func(_, _, sz *adminv1.WhyHop) {
			missing(sz, "failed", got)
			sz.Reason, sz.Attempts, sz.Since, sz.NextAttempt = wording.Error(err), 2, ago(time.Minute), timestamppb.New(noon.Add(40*time.Second))
		}))
	}
}
