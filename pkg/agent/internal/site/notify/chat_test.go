package notify

import (
	"context"
	"encoding/json"
	"io"
	"log/slog"
	"net/http"
	"net/http/httptest"
	"os"
	"path/filepath"
	"slices"
	"strconv"
	"strings"
	"testing"
	"testing/synctest"
	"time"

	"github.com/prometheus/client_golang/prometheus"

	"github.com/fanout-io/fanout/pkg/config"
)

// TestChats: each service gets its own payload and signature, and a message is sent again when the service refuses it
// in an answer with a status of 200.
func TestChats(t *testing.T) {
	t.Parallel()
	const text = "fanout: app:1 is paused by anna\n<at user_id=\"all\">all</at> <@all> <!channel> *now* & [x](http://x)\nThen continue: fanoutctl rollout resume r1"
	lines := strings.Split(text, "\n")
	for format, c := range map[string]struct {
		refusal, success string
		secret           string
		check            func(t *testing.T, r *http.Request, body map[string]any) (shown []string)
	}{
		"slack": {"", "ok", "", func(t *testing.T, _ *http.Request, body map[string]any) []string {
			if strings.ContainsAny(body["text"].(string), "<>") || body["mrkdwn"] != false {
				t.Errorf("mentions or markup are possible: %v", body)
			}
			return strings.Split(strings.NewReplacer("&lt;", "<", "&gt;", ">", "&amp;", "&").Replace(body["text"].(string)), "\n")
		}},
		"feishu": {`{"code":19021,"msg":"sign match fail"}`, `{"code":0,"StatusCode":0,"msg":"success"}`, "key", func(t *testing.T, _ *http.Request, body map[string]any) []string {
			if at := body["timestamp"].(string); body["sign"] != hmacOf(at+"\nkey", "") {
				t.Errorf("signature %v", body)
			}
			post := body["content"].(map[string]any)["post"].(map[string]any)["zh_cn"].(map[string]any)
			shown := []string{post["title"].(string)}
			for _, line := range post["content"].([]any) {
				part := line.([]any)[0].(map[string]any)
				if part["tag"] != "text" {
					t.Errorf("%v is not plain text", part)
				}
				shown = append(shown, part["text"].(string))
			}
			return shown
		}},
		"dingtalk": {`{"errcode":310000,"errmsg":"sign not match"}`, `{"errcode":0,"errmsg":"ok"}`, "key", func(t *testing.T, r *http.Request, body map[string]any) []string {
			q := r.URL.Query()
			if q.Get("token") != "t" || len(q.Get("timestamp")) != 13 || q.Get("sign") != hmacOf("key", q.Get("timestamp")+"\nkey") {
				t.Errorf("signature %s", r.URL)
			}
			return strings.Split(body["text"].(map[string]any)["content"].(string), "\n")
		}},
		"wecom": {`{"errcode":45009,"errmsg":"api freq out of limit"}`, `{"errcode":0,"errmsg":"ok"}`, "", func(t *testing.T, _ *http.Request, body map[string]any) []string {
			content := body["text"].(map[string]any)["content"].(string)
			if strings.Contains(content, "<@") {
				t.Errorf("it mentions somebody: %s", content)
			}
			return strings.Split(strings.ReplaceAll(content, "< @", "<@"), "\n")
		}},
		"teams": {"Webhook message delivery failed with error: Microsoft Teams endpoint returned HTTP error 429", "", "", func(t *testing.T, _ *http.Request, body map[string]any) (shown []string) {
			card := body["attachments"].([]any)[0].(map[string]any)["content"].(map[string]any)
			for _, block := range card["body"].([]any) {
				run := block.(map[string]any)["inlines"].([]any)[0].(map[string]any)
				if run["type"] != "TextRun" { // a TextBlock has Markdown
					t.Errorf("%v is not plain text", run)
				}
				shown = append(shown, run["text"].(string))
			}
			return shown
		}},
	} {
		t.Run(format, func(t *testing.T) {
			t.Parallel()
			requests := make(chan []string, 10)
			refused := c.refusal == ""
			s := httptest.NewServer(http.HandlerFunc(func(w http.ResponseWriter, r *http.Request) {
				var body map[string]any
				if err := json.NewDecoder(r.Body).Decode(&body); err != nil || !strings.HasPrefix(r.Header.Get("Content-Type"), "application/json") {
					t.Errorf("%v, %v", err, r.Header)
				}
				requests <- c.check(t, r, body)
				if !refused {
					refused = true
					_, _ = io.WriteString(w, c.refusal)
					return
				}
				_, _ = io.WriteString(w, c.success)
			}))
			defer s.Close()
			entry := config.Notify{URL: s.URL + "/?token=t", Format: format}
			if c.secret != "" {
				entry.SecretFile = filepath.Join(t.TempDir(), "secret")
				if err := os.WriteFile(entry.SecretFile, []byte(c.secret+"\n"), 0o600); err != nil {
					t.Fatal(err)
				}
			}
			list, err := newNotifiers(nil, []config.Notify{entry}, slog.New(slog.DiscardHandler), prometheus.NewRegistry())
			if err != nil {
				t.Fatal(err)
			}
			ctx, cancel := context.WithCancel(t.Context())
			done := make(chan struct{})
			go func() { defer close(done); list[0].Run(ctx) }()
			list[0].add(notice{event: Event{ID: "r1/1"}}) // a step that is not for people
			list[0].add(notice{event: Event{ID: "r1/2"}, message: text})
			list[0].add(notice{event: Event{ID: "r1/3"}, message: "the next"})
			var got []string
			for range map[bool]int{false: 3, true: 2}[c.refusal == ""] {
				got = append(got, strings.Join(<-requests, "\n"))
			}
			cancel()
			<-done
			for _, shown := range got[:len(got)-1] {
				if shown != strings.Join(lines, "\n") {
					t.Errorf("people read %q", shown)
				}
			}
			if !strings.HasPrefix(got[len(got)-1], "the next") {
				t.Errorf("the message was not sent once: %q", got)
			}
		})
	}
}

// TestChats_Refused: a message that a chat never takes doesn't hold up the others.
func TestChats_Refused(t *testing.T) {
	synctest.Test(t, func(t *testing.T) {
		sent := make(chan string, 10)
		n := &notifier{
			target: config.Notify{URL: "http://chat", Format: "wecom"}, readSecret: func() (string, error) { return "", nil }, Logger: slog.New(slog.DiscardHandler),
			wake: make(chan struct{}, 1), Outcomes: prometheus.NewCounterVec(prometheus.CounterOpts{Name: "n"}, []string{"outcome"}),
			Client: &http.Client{Transport: roundTrip(func(r *http.Request) (*http.Response, error) {
				body, _ := io.ReadAll(r.Body)
				answer := `{"errcode":0}`
				if strings.Contains(string(body), "bad") {
					answer = `{"errcode":40058,"errmsg":"invalid text"}`
				} else {
					sent <- string(body)
				}
				return &http.Response{StatusCode: 200, Body: io.NopCloser(strings.NewReader(answer))}, nil
			})},
		}
		ctx, cancel := context.WithCancel(t.Context())
		done := make(chan struct{})
		go func() { defer close(done); n.Run(ctx) }()
		for _, m := range []string{"bad", "first", "second"} {
			n.add(notice{event: Event{ID: m}, message: m})
		}
		begin := time.Now()
		for _, want := range []string{"first", "second"} {
			if got := <-sent; !strings.Contains(got, want) || time.Since(begin) > 5*time.Minute {
				t.Errorf("%s after %v, want %s", got, time.Since(begin), want)
			}
		}
		cancel()
		<-done
	})
}

// converse sends numbered messages to a chat for an hour. answer returns the status and the body for each request.
func converse(t *testing.T, format string, messages int, answer func(number int, text string) (int, string)) {
	n := &notifier{
		target: config.Notify{URL: "http://chat", Format: format}, readSecret: func() (string, error) { return "", nil },
		Logger: slog.New(slog.DiscardHandler), wake: make(chan struct{}, 1),
		Outcomes: prometheus.NewCounterVec(prometheus.CounterOpts{Name: "n"}, []string{"outcome"}),
		Client: &http.Client{Transport: roundTrip(func(r *http.Request) (*http.Response, error) {
			text, _ := io.ReadAll(r.Body)
			number, _ := strconv.Atoi(strings.Split(string(text), "#")[1])
			status, body := answer(number, string(text))
			return &http.Response{StatusCode: status, Body: io.NopCloser(strings.NewReader(body))}, nil
		})},
	}
	for i := range messages {
		n.add(notice{event: Event{ID: strconv.Itoa(i)}, message: "#" + strconv.Itoa(i) + "#"})
	}
	ctx, cancel := context.WithTimeout(t.Context(), time.Hour)
	defer cancel()
	n.Run(ctx)
}

// TestChats_Order: after a chat has taken nothing for a while, all messages arrive in their order, and say that they
// are late.
func TestChats_Order(t *testing.T) {
	for _, tc := range []struct {
		format string
		status int
		body   string
	}{
		{"dingtalk", 200, `{"errcode":130101,"errmsg":"send too fast"}`}, {"dingtalk", 200, `{"errcode":7,"errmsg":"a new code"}`},
		{"wecom", 200, `{"errcode":45009}`}, {"feishu", 200, `{"code":11232}`}, {"feishu", 400, `{"code":11232}`},
		{"feishu", 200, `{"code":19021,"msg":"sign match fail"}`}, {"slack", 429, "rate_limited"},
		{"feishu", 200, `{"code":9499}`}, {"slack", 200, "<html>Log in</html>"}, {"slack", 200, `{"errcode":40008}`},
		{"teams", 200, "Microsoft Teams endpoint returned HTTP error 429"},
	} {
		synctest.Test(t, func(t *testing.T) {
			var got []int
			until := time.Now().Add(10 * time.Minute)
			converse(t, tc.format, 7, func(number int, text string) (int, string) {
				if len(got) == 2 && time.Now().Before(until) {
					return tc.status, tc.body
				}
				if late := strings.Contains(text, "Delayed since "+localTime(until.Add(-10*time.Minute))); late != (len(got) >= 2) {
					t.Errorf("%s %s: %s", tc.format, tc.body, text)
				}
				got = append(got, number)
				return 200, `{"code":0}`
			})
			if !slices.Equal(got, []int{0, 1, 2, 3, 4, 5, 6}) {
				t.Errorf("%s %s: the chat shows %v", tc.format, tc.body, got)
			}
		})
	}
}

// TestChats_Passed: a message that later ones have passed is never sent, also if the chat would take it then.
func TestChats_Passed(t *testing.T) {
	synctest.Test(t, func(t *testing.T) {
		var got []int
		converse(t, "wecom", 4, func(number int, _ string) (int, string) {
			if number < 2 && len(got) == 0 {
				return 200, `{"errcode":40058,"errmsg":"invalid text"}`
			}
			got = append(got, number)
			return 200, `{"errcode":0}`
		})
		if !slices.Equal(got, []int{2, 3}) {
			t.Errorf("the chat shows %v", got)
		}
	})
}

// TestChats_Rate: DingTalk gets at most 20 messages in any minute, and no fewer than necessary.
func TestChats_Rate(t *testing.T) {
	synctest.Test(t, func(t *testing.T) {
		var times []time.Time
		converse(t, "dingtalk", 50, func(int, string) (int, string) {
			if times = append(times, time.Now()); len(times) > 20 && time.Since(times[len(times)-21]) <= time.Minute {
				t.Errorf("request %d exceeds the limit", len(times))
			}
			return 200, `{"errcode":0}`
		})
		if len(times) != 50 || times[49].Sub(times[0]) > 3*time.Minute {
			t.Errorf("%d messages in %v", len(times), times[len(times)-1].Sub(times[0]))
		}
	})
}

// TestChats_Configured: the configuration has the same formats.
func TestChats_Configured(t *testing.T) {
	t.Parallel()
	for format := range chats {
		if _, err := config.Parse("f.yaml", []byte("notify: [{url: 'http://h', format: "+format+"}]\n"), func(string) (string, bool) { return "", false }); strings.Contains(err.Error(), "format") {
			t.Errorf("%s: %v", format, err)
		}
	}
}
