package notify

import (
	"io"
	"net/http"
	"net/http/httptest"
	"testing"
	"testing/synctest"
	"time"

	"github.com/fanout-io/fanout/pkg/config"
)

func TestSendTest(t *testing.T) {
	says := func(body string) http.Handler {
		return http.HandlerFunc(func(w http.ResponseWriter, _ *http.Request) { _, _ = io.WriteString(w, body) })
	}
	for name, tc := range map[string]struct {
		answer           http.Handler
		taken, isProblem bool
	}{
		"success":              {says("ok"), true, false},
		"redirect with a body": {http.RedirectHandler("/other", http.StatusPermanentRedirect), true, false},
		"redirect to a page":   {http.RedirectHandler("/other", http.StatusFound), false, true},
		"login page":           {says("<!DOCTYPE html><p>Log in"), false, true},
		"another service":      {says(`{"errcode":40008,"errmsg":"invalid message type"}`), false, true},
		"busy":                 {says(`{"code":9499}`), false, false},
	} {
		t.Run(name, func(t *testing.T) {
			mux := http.NewServeMux()
			mux.Handle("/hook", tc.answer)
			mux.Handle("/other", says("ok"))
			chat := httptest.NewServer(mux)
			defer chat.Close()
			targets := openTargets(t, values{}, config.Notify{URL: chat.URL + "/hook", Format: "slack"})
			if err := targets.SendTest(t.Context(), "hq-a", "admin")[0].Err; (err == nil) != tc.taken {
				t.Errorf("the result is %v", err)
			}
			if got := targets.Failures(); (got != nil) != tc.isProblem {
				t.Errorf("the problem is %v", got)
			}
		})
	}
}

func TestFailure_BusyForLong(t *testing.T) {
	synctest.Test(t, func(t *testing.T) {
		n := new(notifier)
		for range busyGrace / time.Minute {
			n.recordResult(errBusy)
			if n.currentFailure() != nil {
				t.Fatal("a busy chat is a problem too early")
			}
			time.Sleep(time.Minute)
		}
		if n.currentFailure() == nil {
			t.Error("a chat that stays busy is no problem")
		}
	})
}
