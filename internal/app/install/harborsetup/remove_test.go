package harborsetup

import (
	"context"
	"errors"
	"net/http"
	"net/http/httptest"
	"os"
	"path/filepath"
	"slices"
	"strings"
	"testing"
	"testing/synctest"
	"time"

	"github.com/fanout-io/fanout/pkg/harbor"
	"github.com/fanout-io/fanout/pkg/registry/harbortest"
	"github.com/fanout-io/fanout/pkg/view"
)

// inMemory passes requests to a handler without a network, so that time can be virtual.
type inMemory struct{ http.Handler }

func (m inMemory) RoundTrip(r *http.Request) (*http.Response, error) {
	if err := r.Context().Err(); err != nil {
		return nil, err
	}
	r = r.Clone(r.Context())
	if r.Body == nil {
		r.Body = http.NoBody
	}

	w := httptest.NewRecorder()
	m.ServeHTTP(w, r)
	return w.Result(), nil
}

// busyHarbor has the account and the webhooks of the lost site hq-a. The project busy has just had a push.
type busyHarbor struct {
	*harbortest.Harbor
	t      *testing.T
	client *harbor.Client
}

func newBusyHarbor(t *testing.T, jobTime time.Duration) *busyHarbor {
	h := harbortest.New(harbortest.Config{
		NoAccount:     true,
		HookTransport: inMemory{http.NotFoundHandler()},
		Knobs:         harbortest.Knobs{WebhookJobTime: jobTime},
	})
	t.Cleanup(h.Close)
	client, err := harbor.New(harbor.Config{
		URL:       "http://harbor.test",
		Username:  harbortest.Administrator,
		Password:  harbortest.AdministratorPassword,
		Transport: inMemory{h},
	})
	if err != nil {
		t.Fatal(err)
	}
	if _, _, err := client.CreateRobot(t.Context(), "fanout-hq-a", "agent of fanout at hq-a", harbor.AgentRights(true)); err != nil {
		t.Fatal(err)
	}

	for _, project := range []string{"busy", "quiet"} {
		h.SetProject(project, harbortest.Project{})
		h.SetWebhooks(project, harbortest.HookPolicy{
			ID:         1,
			Name:       "fanout-hq-a",
			Enabled:    true,
			EventTypes: []string{"PUSH_ARTIFACT"},
			Targets:    []harbortest.HookTarget{{Type: "http", Address: "http://hq-a.test/hooks/harbor"}},
		})
	}

	b := &busyHarbor{Harbor: h, t: t, client: client}
	b.push()
	return b
}

func (b *busyHarbor) push() {
	const mediaType = "application/vnd.oci.image.index.v1+json"
	index := strings.NewReader(`{"schemaVersion":2,"mediaType":"` + mediaType + `","manifests":[]}`)
	r := httptest.NewRequest(http.MethodPut, "/v2/busy/app/manifests/1", index)
	r.Header.Set("Content-Type", mediaType)
	r.SetBasicAuth(harbortest.Administrator, harbortest.AdministratorPassword)

	w := httptest.NewRecorder()
	b.ServeHTTP(w, r)
	if w.Code != http.StatusCreated {
		b.t.Errorf("a push: %d %s", w.Code, w.Body)
	}
}

func (b *busyHarbor) remove(ctx context.Context) (*view.HarborSetup, error) {
	s, err := New(Options{
		URL:        b.client.URL(),
		ConfigFile: filepath.Join(b.t.TempDir(), "none"),
		Remove:     true,
		Site:       "hq-a",
		Env:        os.LookupEnv,
	})
	if err != nil {
		b.t.Fatal(err)
	}
	return s.Run(ctx, b.client, nil)
}

// requireLeft checks that the account is gone, and that only some projects have the webhook.
func (b *busyHarbor) requireLeft(want ...string) {
	b.t.Helper()
	var left []string
	for _, project := range []string{"busy", "quiet"} {
		if len(b.Webhooks(project)) > 0 {
			left = append(left, project)
		}
	}
	if accounts := b.Accounts(); len(accounts) > 0 || !slices.Equal(left, want) {
		b.t.Fatalf("the accounts are %v, and webhooks are left in %v; want none, and %v", accounts, left, want)
	}
}

// TestRemove_Busy: the account ends at once, and the webhook goes although pushes never pause.
func TestRemove_Busy(t *testing.T) {
	synctest.Test(t, func(t *testing.T) {
		b := newBusyHarbor(t, time.Minute)
		done := make(chan error, 1)
		go func() {
			_, err := b.remove(t.Context())
			done <- err
		}()
		synctest.Wait()
		b.requireLeft("busy")

		for range 7 {
			time.Sleep(10 * time.Second)
			b.push()
		}
		b.requireLeft()
		if err := <-done; err != nil {
			t.Error(err)
		}
	})
}

// TestRemove_Stuck: the wait is bounded, and a second run continues without the account.
func TestRemove_Stuck(t *testing.T) {
	synctest.Test(t, func(t *testing.T) {
		b := newBusyHarbor(t, time.Hour)
		began := time.Now()
		doc, err := b.remove(t.Context())
		if err == nil || !strings.Contains(err.Error(), "project busy") || time.Since(began) > jobsTimeout+deletionPause {
			t.Fatalf("after %s: %v", time.Since(began), err)
		}
		b.requireLeft("busy")
		if text := doc.Text(view.Style{}); !strings.Contains(text, "hq-a: removed.\nWebhook:\n  removed in quiet\n  failed in busy\n") {
			t.Errorf("the output is:\n%s", text)
		}

		ctx, cancel := context.WithTimeout(t.Context(), time.Second)
		defer cancel()
		if _, err := b.remove(ctx); !errors.Is(err, context.DeadlineExceeded) {
			t.Errorf("an interrupted run: %v", err)
		}

		time.Sleep(time.Hour)
		if doc, err := b.remove(t.Context()); err != nil || !doc.Changed {
			t.Errorf("%+v, %v", doc, err)
		}
		b.requireLeft()
	})
}

// TestRemove_Refused: a project that fails does not keep the others, and neither does a webhook that can't be disabled.
func TestRemove_Refused(t *testing.T) {
	synctest.Test(t, func(t *testing.T) {
		b := newBusyHarbor(t, 0)
		updates := func(r *http.Request) bool { return r.Method == http.MethodPut }
		deletesWebhook := func(r *http.Request) bool {
			return r.Method == http.MethodDelete && strings.Contains(r.URL.Path, "/webhook/")
		}
		b.AddFault(harbortest.Fault{Match: updates, Status: http.StatusBadRequest})
		b.AddFault(harbortest.Fault{Match: deletesWebhook, Status: http.StatusInternalServerError, Times: 1})

		if _, err := b.remove(t.Context()); err == nil || !strings.Contains(err.Error(), "project busy") {
			t.Errorf("got %v, want the error of the first project", err)
		}
		b.requireLeft("busy")
	})
}
