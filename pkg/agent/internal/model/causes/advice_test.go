package causes

import (
	"bytes"
	"cmp"
	"context"
	"crypto/tls"
	"crypto/x509"
	"errors"
	"flag"
	"fmt"
	"io"
	"maps"
	"net/http"
	"os"
	"path/filepath"
	"regexp"
	"slices"
	"strings"
	"syscall"
	"testing"
	"testing/synctest"

	"google.golang.org/grpc/codes"
	"google.golang.org/grpc/status"
	"google.golang.org/protobuf/types/known/structpb"

	"github.com/fanout-io/fanout/internal/registry"
	"github.com/fanout-io/fanout/pkg/agent/internal/testing/agenttest"
	"github.com/fanout-io/fanout/pkg/catalog"
	"github.com/fanout-io/fanout/pkg/reconcile"
	"github.com/fanout-io/fanout/pkg/registry/registrytest"
	"github.com/fanout-io/fanout/pkg/store"
	"github.com/fanout-io/fanout/pkg/transfer"
	"github.com/fanout-io/fanout/pkg/tree"
)

var rewrite = flag.Bool("rewrite", false, "write what the files in testdata show now")

// reply is an answer of a registry.
type reply struct {
	status        int
	code, message string
	detail        string
}

func (r reply) String() string {
	return strings.TrimSpace(fmt.Sprintf("%d %s %s%s", r.status, r.code, r.message, r.detail))
}

// replies has the errors of registries, and of proxies in front of them.
var replies = []reply{
	{400, "", "", ""},
	{400, "BLOB_UPLOAD_INVALID", "blob upload invalid", ""},
	{400, "DIGEST_INVALID", "provided digest did not match uploaded content", ""},
	{400, "MANIFEST_BLOB_UNKNOWN", "blob unknown to registry", ""},
	{400, "MANIFEST_INVALID", "manifest invalid: media type not allowed", ""},
	{400, "NAME_INVALID", "invalid repository name", ""},
	{400, "SIZE_INVALID", "provided length did not match content length", ""},
	{400, "UNSUPPORTED", "The operation is unsupported.", ""},
	{401, "UNAUTHORIZED", "authentication required", ""},
	{403, "DENIED", "requested access to the resource is denied", ""},
	{403, "DENIED", "adding 2.0 MiB of storage resource, which when updated to current usage of 9.0 MiB will exceed the configured upper limit of 10.0 MiB.", ""},
	{403, "DENIED", "the system is in read only mode. Any modification is prohibited.", ""},
	{403, "DENIED", "can not push artifact to a proxy project: team", ""},
	{404, "", "", ""},
	{404, "BLOB_UNKNOWN", "blob unknown to registry", ""},
	{404, "BLOB_UPLOAD_UNKNOWN", "blob upload unknown to registry", ""},
	{404, "MANIFEST_UNKNOWN", "manifest unknown", ""},
	{404, "NAME_UNKNOWN", "repository name not known to registry", ""},
	{405, "UNSUPPORTED", "The operation is unsupported.", ""},
	{409, "CONFLICT", "the resource is being changed", ""},
	{412, "PRECONDITION", "Failed to process request due to 'app:1' configured as immutable.", ""},
	{412, "PROJECTPOLICYVIOLATION", "current image with 2 vulnerabilities cannot be pulled due to configured policy", ""},
	{413, "", "", ""},
	{415, "", "", ""},
	{416, "RANGE_INVALID", "invalid content range", ""},
	{422, "", "", ""},
	{429, "TOOMANYREQUESTS", "too many requests", ""},
	{451, "", "", ""},
	{500, "UNKNOWN", "unknown error", ""},
	{500, "UNKNOWN", "unknown error", `{"DriverName":"filesystem","Enclosed":{"Op":"mkdir","Path":"/var/lib/registry","Err":28}}`},
	{500, "UNKNOWN", "unknown error", `{"driver":"s3aws","detail":"AccessDenied: Access Denied"}`},
	{501, "UNSUPPORTED", "The operation is unsupported.", ""},
	{502, "", "", ""},
	{503, "UNAVAILABLE", "service unavailable", ""},
	{504, "", "", ""},
	{507, "", "", ""},
}

// question is an operation on a registry, with the requests that the registry refuses.
type question struct {
	harbor  bool
	refused func(r *http.Request) bool
	ask     func(ctx context.Context, c *registry.Client) error
}

func to(method, path string) func(*http.Request) bool {
	return func(r *http.Request) bool {
		return (method == "" || r.Method == method) && strings.Contains(r.URL.RequestURI(), path)
	}
}

const askedRepository = "team/app"

func questions() map[string]question {
	image := registrytest.NewImage(1, []byte("layer"))
	digest := image.Manifest.Digest
	push := func(from ...string) func(context.Context, *registry.Client) error {
		return func(ctx context.Context, c *registry.Client) error {
			_, err := c.PushBlob(ctx, askedRepository, registry.DigestOf([]byte("layer")), registrytest.Whole([]byte("layer")), from...)
			return err
		}
	}
	put := func(reference string) func(context.Context, *registry.Client) error {
		return func(ctx context.Context, c *registry.Client) error {
			return c.PutManifest(ctx, askedRepository, reference, image.Manifest)
		}
	}
	ensure := func(ctx context.Context, c *registry.Client) error { return c.EnsureRepository(ctx, askedRepository) }
	return map[string]question{
		"log in": {false, func(r *http.Request) bool { return r.URL.Path == "/v2/" }, func(ctx context.Context, c *registry.Client) error { return c.Ping(ctx) }},
		"read a tag": {false, to("", "/manifests/1"), func(ctx context.Context, c *registry.Client) error {
			_, err := c.Resolve(ctx, askedRepository, "1")
			return err
		}},
		"read a manifest": {false, to("GET", "/manifests/"), func(ctx context.Context, c *registry.Client) error {
			_, err := c.Manifest(ctx, askedRepository, digest)
			return err
		}},
		"look for a blob": {false, to("HEAD", "/blobs/"), func(ctx context.Context, c *registry.Client) error {
			_, err := c.StatBlob(ctx, askedRepository, digest)
			return err
		}},
		"read a blob": {false, to("GET", "/blobs/"), func(ctx context.Context, c *registry.Client) error {
			_, err := c.OpenBlob(ctx, askedRepository, digest, 0, -1)
			return err
		}},
		"list repositories": {false, to("", "/_catalog"), func(ctx context.Context, c *registry.Client) error {
			for _, err := range c.Repositories(ctx) {
				return err
			}
			return nil
		}},
		"list tags": {false, to("", "/tags/list"), func(ctx context.Context, c *registry.Client) error {
			for _, err := range c.Tags(ctx, askedRepository) {
				return err
			}
			return nil
		}},
		"list referrers": {false, to("", "/referrers/"), func(ctx context.Context, c *registry.Client) error {
			_, err := c.Referrers(ctx, askedRepository, digest)
			return err
		}},
		"begin an upload": {false, to("POST", "/blobs/uploads/"), push()},
		"upload a blob": {false, func(r *http.Request) bool {
			return (r.Method == "PATCH" || r.Method == "PUT") && strings.Contains(r.URL.Path, "/uploads/")
		}, push()},
		"mount a blob":   {false, to("POST", "mount="), push("team/other")},
		"put a manifest": {false, to("PUT", "/manifests/"), put(digest)},
		"put a tag":      {false, to("PUT", "/manifests/"), put("1")},
		"delete a tag":   {false, to("DELETE", ""), func(ctx context.Context, c *registry.Client) error { return c.DeleteTag(ctx, askedRepository, "old") }},
		"delete a blob":  {false, to("DELETE", ""), func(ctx context.Context, c *registry.Client) error { return c.DeleteBlob(ctx, askedRepository, digest) }},
		"read a quota": {true, to("GET", "/summary"), func(ctx context.Context, c *registry.Client) error {
			_, err := c.Quota(ctx, askedRepository)
			return err
		}},
		"look for a project": {true, to("HEAD", "/projects"), ensure},
		"create a project":   {true, to("POST", "/projects"), ensure},
	}
}

// pretender is an HTTP transport that answers like an empty registry which accepts everything, except some requests.
type pretender struct {
	refused func(*http.Request) bool
	shows   registry.Manifest // under the tag old
	reply   reply
}

func (p *pretender) RoundTrip(r *http.Request) (*http.Response, error) {
	if r.Body != nil {
		_, _ = io.Copy(io.Discard, r.Body)
		_ = r.Body.Close()
	}
	h, code, body := http.Header{"Content-Type": {"application/json"}}, http.StatusNotFound, `{"errors":[{"code":"MANIFEST_UNKNOWN","message":"manifest unknown"}]}`
	switch known := r.Header.Get("Authorization") != ""; {
	case !known:
		h.Set("WWW-Authenticate", `Basic realm="registry"`)
		code, body = http.StatusUnauthorized, `{"errors":[{"code":"UNAUTHORIZED","message":"authentication required"}]}`
	case p.refused(r):
		code, body = p.reply.status, ""
		if p.reply.code != "" {
			body = fmt.Sprintf(`{"errors":[{"code":%q,"message":%q,"detail":%s}]}`, p.reply.code, p.reply.message, cmp.Or(p.reply.detail, "null"))
		} else {
			h.Set("Content-Type", "text/html")
		}
	case r.URL.Path == "/v2/":
		code, body = http.StatusOK, "{}"
	case (r.Method == "HEAD" || r.Method == "GET") && strings.HasSuffix(r.URL.Path, "/manifests/old"):
		h.Set("Content-Type", p.shows.MediaType)
		h.Set("Docker-Content-Digest", p.shows.Digest)
		code, body = http.StatusOK, string(p.shows.Content)
	case r.Method == "POST" && strings.Contains(r.URL.Path, "/uploads/"), r.Method == "PATCH":
		h.Set("Location", "/v2/"+askedRepository+"/blobs/uploads/1")
		code, body = http.StatusAccepted, ""
	case r.Method == "PUT", r.Method == "POST":
		code, body = http.StatusCreated, ""
	case r.Method == "HEAD" && strings.Contains(r.URL.Path, "/blobs/"):
		code, body = http.StatusOK, "layer"
	}
	resp := &http.Response{StatusCode: code, Status: http.StatusText(code), Proto: "HTTP/1.1", ProtoMajor: 1, ProtoMinor: 1, Header: h, Body: io.NopCloser(strings.NewReader(body)), ContentLength: int64(len(body)), Request: r}
	if r.Method == http.MethodHead {
		resp.Body = http.NoBody
	}
	return resp, nil
}

// refusalOf returns the client's error for a question that gets a reply, or nil if the client accepts the
// reply.
func refusalOf(t *testing.T, q question, r reply) (err error) {
	synctest.Test(t, func(t *testing.T) { // a caller may wait before it retries
		kind := registry.TypeOCI
		if q.harbor {
			kind = registry.TypeHarbor
		}
		c, cerr := registry.New(registry.Config{Type: kind, URL: "https://registry.sz", Username: "fanout", Password: func() (string, error) { return "p", nil }, Transport: &pretender{q.refused, registrytest.NewImage(2).Manifest, r}})
		if cerr != nil {
			t.Fatal(cerr)
		}
		err = q.ask(t.Context(), c)
	})
	return err
}

// advised returns what a user reads about an error, in two lines.
func advised(x *Explainer, err error) string {
	t := x.Explain(catalog.Ref{Repository: askedRepository, Tag: "1"}, err)
	return fmt.Sprintf("    %s: %s\n    to do: %s\n", Exact(t), t.GetSummary(), t.GetMend())
}

// TestAdvice covers every pair of a question to a registry and a reply. Reviewers read testdata/advice.txt:
// it has each failure, and the advice for operators.
func TestAdvice(t *testing.T) {
	t.Parallel()
	x := cityExplainer()
	var b strings.Builder
	seen := map[registry.Operation]bool{registry.OpNotify: true} // no ref waits for notifications of the embedded registry
	qs := questions()
	b.WriteString("# What a registry answers, to which questions, and what a person is told.\n")
	for _, r := range replies {
		told := map[string][]string{} // questions by advice
		for name, q := range qs {
			err := refusalOf(t, q, r)
			if err == nil {
				continue
			}
			var e *registry.Error
			if errors.As(err, &e) {
				seen[e.Operation()] = true
			}
			words := advised(x, err)
			fits(t, name+": "+r.String(), words)
			told[words] = append(told[words], name)
		}
		fmt.Fprintf(&b, "\n%s\n", r)
		var blocks []string
		for words, names := range told {
			slices.Sort(names)
			blocks = append(blocks, "  "+strings.Join(names, ", ")+"\n"+words)
		}
		slices.Sort(blocks)
		b.WriteString(strings.Join(blocks, ""))
	}
	b.WriteString("\n# What else fails.\n")
	others := otherErrors(t)
	for _, name := range slices.Sorted(maps.Keys(others)) {
		words := advised(x, others[name])
		fits(t, name, words)
		fmt.Fprintf(&b, "\n  %s\n%s", name, words)
		var e *registry.Error
		if errors.As(others[name], &e) {
			seen[e.Operation()] = true
		}
	}
	content, err := os.ReadFile(filepath.Join("..", "..", "..", "..", "..", "internal", "registry", "operation.go"))
	if err != nil {
		t.Fatal(err)
	}
	for _, m := range regexp.MustCompile(`Operation = "([^"]+)"`).FindAllSubmatch(content, -1) {
		if op := registry.Operation(m[1]); !seen[op] {
			t.Errorf("no answer to %q is tried", op)
		}
	}
	file := filepath.Join("testdata", "advice.txt")
	if *rewrite {
		if err := os.WriteFile(file, []byte(b.String()), 0o644); err != nil {
			t.Fatal(err)
		}
		return
	}
	want, err := os.ReadFile(file)
	if err != nil {
		t.Fatal(err)
	}
	if !bytes.Equal(want, []byte(b.String())) {
		t.Errorf("%s is outdated: run 'go test -run TestAdvice ./pkg/agent/internal/model/causes -args -rewrite', and review the changes", file)
	}
}

// TestAdvice_Headquarters: headquarters has no registry.names and no subscribe, so its advice names neither.
func TestAdvice_Headquarters(t *testing.T) {
	t.Parallel()
	x := cityExplainer()
	x.Config.Fabric.Parents = nil
	for _, c := range All {
		below := c.Name == "name-taken" || c.Name == "platforms-refused" || c.Name == "not-in-scope" // these only occur below headquarters
		if mend := x.fixOf(c, nil).text; !below && (strings.Contains(mend, "registry.names") || strings.Contains(mend, "subscribe.")) {
			t.Errorf("%s: %s", c.Name, mend)
		}
	}
}

// misfits are words that make no sense as advice on something that an agent does.
var misfits = map[string][]string{
	"log in":     {"push", "pull from", "delet"},
	"read":       {"right to push", "deletion", "garbage", "upload", "create"},
	"look for a": {"right to push", "deletion", "garbage", "upload"},
	"list":       {"right to push", "deletion", "garbage", "upload", "create"},
	"begin":      {"deletion", "pull from", "may not read", "--repair"},
	"upload":     {"deletion", "pull from", "may not read", "--repair"},
	"mount":      {"deletion", "pull from", "may not read", "--repair"},
	"put":        {"deletion", "pull from", "may not read", "--repair", "upload before"},
	"delete":     {"right to push", "pull from", "may not read", "upload", "garbage"},
}

// configKey finds advice to change the configuration, which an agent reads when it starts.
var configKey = regexp.MustCompile(`(^|\s)(registry|limits|subscribe)\.[a-z]|\bfiles? of\b`)

// unfilled finds a name in braces that was not replaced.
var unfilled = regexp.MustCompile(`\{\w+\}|%`)

// fits checks the rules for all advice.
func fits(t *testing.T, what, words string) {
	t.Helper()
	summary, mend, _ := strings.Cut(strings.TrimSpace(words), "\n    to do: ")
	_, summary, _ = strings.Cut(summary, ": ") // without the name of the cause
	sentence, _, _ := strings.Cut(summary, " (")
	switch {
	case mend == "", summary == "":
		t.Errorf("%s: the summary or the fix is missing:\n%s", what, words)
	case unfilled.MatchString(words), strings.Contains(words, "  to do: ") && strings.Contains(mend, "  "):
		t.Errorf("%s: a word is missing:\n%s", what, words)
	case strings.Contains(sentence, ": "), strings.Contains(mend, ";"):
		t.Errorf("%s: it is more than a cause and an action:\n%s", what, words)
	case configKey.MatchString(mend) && !strings.Contains(mend, "restart"):
		t.Errorf("%s: it does not say that the agent must restart:\n%s", what, words)
	case strings.Contains(mend, "subscribe.exclude"):
		t.Errorf("%s: a site receives what groups below subscribe to, whatever it excludes:\n%s", what, words)
	case len(summary) > 200, len(mend) > 200:
		t.Errorf("%s: it is long:\n%s", what, words)
	}
	for _, library := range []string{"rpc error", "context ", "EOF", "dial tcp", "x509", "http2"} {
		if strings.Contains(words, library) {
			t.Errorf("%s: %q is a library's word:\n%s", what, library, words)
		}
	}
	for begin, not := range misfits {
		for _, w := range not {
			if strings.HasPrefix(what, begin) && strings.Contains(sentence+" "+mend, w) {
				t.Errorf("%s: %q does not fit:\n%s", what, w, words)
			}
		}
	}
}

// otherErrors returns errors from elsewhere: from other agents, the local disk, and publishing.
func otherErrors(t *testing.T) map[string]error {
	out := map[string]error{
		"a registry without an account": &noAccountError{Err: &registry.Error{Op: string(registry.OpPushBlob), Repository: askedRepository, Status: 401, Code: "UNAUTHORIZED"}},
		"a manifest comes back with other bytes": agenttest.ErrorOf(t, http.HandlerFunc(func(w http.ResponseWriter, r *http.Request) {
			w.Header().Set("Content-Type", registry.MediaTypeOCIManifest)
			w.Header().Set("Docker-Content-Digest", registry.DigestOf([]byte("another")))
			if r.Method == http.MethodGet {
				_, _ = io.WriteString(w, "{}")
			}
		}), false, 0),
		"a certificate that has expired":               &tls.CertificateVerificationError{Err: x509.CertificateInvalidError{Cert: &x509.Certificate{}, Reason: x509.Expired}},
		"a certificate for another name":               &tls.CertificateVerificationError{Err: x509.HostnameError{Certificate: &x509.Certificate{}, Host: "registry.sz"}},
		"no answer of the registry, reading":           agenttest.ErrorAt(t, "http://"+agenttest.ClosedAddr(t), 0),
		"the list of signatures keeps changing":        &registry.Error{Op: string(registry.OpEnterReferrer), Repository: askedRepository},
		"a name that Harbor can't have":                agenttest.NameWithoutProject(t),
		"Harbor's API does not tell a digest":          &registry.Error{Op: string(registry.OpLookUp), Repository: askedRepository, Reference: "1", Status: 403, Code: "FORBIDDEN"},
		"a manifest can't be deleted":                  &registry.Error{Op: string(registry.OpDeleteManifest), Repository: askedRepository, Status: 405, Code: "UNSUPPORTED"},
		"the registry answers, and login is refused":   &registry.Error{Op: string(registry.OpPing), Status: 403, Code: "DENIED"},
		"a damaged file stays":                         &DamagedError{Blob: registry.DigestOf([]byte("layer")), ExpectedSize: 5, Err: registry.ErrNotFound},
		"staged content has no place":                  &PrivateError{Err: errors.New("its project is public")},
		"part of a push is missing":                    &IncompleteError{MissingPart: "a layer, sha256:1", Err: registry.ErrNotFound},
		"the spool is full":                            fmt.Errorf("reserving: %w", store.ErrNoSpace),
		"the disk is full":                             fmt.Errorf("%w: %w", store.ErrNoSpace, syscall.ENOSPC),
		"a blob is larger than the spool":              store.ErrTooLarge,
		"stored data is damaged":                       store.ErrDamaged,
		"no parent":                                    agenttest.SourcesError(ErrNoParent),
		"no other member":                              agenttest.SourcesError(ErrNoMember),
		"the registry of the member that has it fails": agenttest.SourcesError(transfer.ErrNotFound, failingSource()),
		"the member that has it is away":               agenttest.SourcesError(transfer.ErrNotFound, &transfer.SilentError{Site: "hq-c"}),
		"manifests contradict each other":              reconcile.ErrMalformed,
		"publishing: the group has no root":            fmt.Errorf("publishing: %w", tree.ErrNoRoot),
		"publishing: the outcome is not known":         fmt.Errorf("publishing: %w", tree.ErrUnknownOutcome),
		"publishing: the root refuses this site":       fmt.Errorf("publishing: %w: gd-x is not a member", tree.ErrRefused),
		"publishing: the root can't read it":           fmt.Errorf("publishing: %w: too long", tree.ErrRubbish),
		"publishing: the raft log can't be written":    fmt.Errorf("%w: bolt: page 7", ErrBehind),
		"the record keeps changing":                    ErrChanged,
		"it took too long":                             context.DeadlineExceeded,
		"an error that nobody foresaw":                 errors.New("committing: writing: page 7 already freed"),
	}
	for name, kind := range map[string]error{
		"stale": catalog.ErrStale, "foreign epoch": catalog.ErrForeign, "held": catalog.ErrHeld, "under a rollout": catalog.ErrUnderRollout, "invalid": catalog.ErrInvalid,
	} {
		out["publishing: the catalog refuses, "+name] = fmt.Errorf("publishing: %w", &catalog.Refusal{Kind: kind, Message: "team/app:1: 5000 referrers, at most 4096 can be kept: delete some at headquarters and publish under a new tag"})
	}
	for code := codes.Canceled; code <= codes.Unauthenticated; code++ {
		out["fetching from another agent: "+code.String()] = agenttest.SourcesError(transfer.FromStatus(status.Error(code, "it says why")))
	}
	return out
}

// failingSource returns the error of a source that answers, but whose registry fails.
func failingSource() error {
	st, err := status.New(codes.Unavailable, "get blob: 503").WithDetails(&structpb.ListValue{}, &structpb.ListValue{Values: []*structpb.Value{structpb.NewStringValue("")}})
	if err != nil {
		panic(err)
	}
	return transfer.FromStatus(st.Err())
}
