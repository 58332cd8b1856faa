package notify

import (
	"context"
	"encoding/json"
	"io"
	"log/slog"
	"net/http"
	"testing"
	"testing/synctest"
	"time"

	"github.com/prometheus/client_golang/prometheus"

	"github.com/fanout-io/fanout/pkg/config"
)

// values stores values as JSON in memory.
type values map[string][]byte

func (m values) ReadValue(key string, v any) error {
	if m[key] == nil {
		return nil
	}
	return json.Unmarshal(m[key], v)
}

func (m values) WriteValue(key string, v any) (err error) {
	m[key], err = json.Marshal(v)
	return err
}

// TestNotifier_KeepsForAChat: a message that a chat has not taken is still sent after the agent has restarted, and once.
func TestNotifier_KeepsForAChat(t *testing.T) {
	stored := values{}
	synctest.Test(t, func(t *testing.T) {
		for _, tc := range []struct {
			name string
			away bool
			told bool // the root reports the step
			want int  // messages that the chat gets
		}{
			{"the chat is away", true, true, 0}, {"after a restart", false, false, 1}, {"after another one", false, false, 0},
			{"the chat is away again", true, true, 0}, {"after a restart within two minutes", false, true, 1},
		} {
			sent := 0
			n := &notifier{
				target: config.Notify{URL: "http://chat", Format: "slack"}, readSecret: func() (string, error) { return "", nil },
				Logger: slog.New(slog.DiscardHandler), wake: make(chan struct{}, 1),
				Outcomes: prometheus.NewCounterVec(prometheus.CounterOpts{Name: "n"}, []string{"outcome"}),
				Client: &http.Client{Transport: roundTrip(func(*http.Request) (*http.Response, error) {
					if tc.away {
						return nil, io.ErrUnexpectedEOF
					}
					sent++
					return &http.Response{StatusCode: 200, Body: http.NoBody}, nil
				})},
			}
			if err := n.loadQueue(stored); err != nil {
				t.Fatal(err)
			}
			if tc.told {
				n.add(notice{event: Event{ID: "r1/1.1"}, message: "it has failed"})
			}
			ctx, cancel := context.WithCancel(t.Context())
			done := make(chan struct{})
			go func() { defer close(done); n.Run(ctx) }()
			time.Sleep(5 * time.Minute)
			cancel()
			<-done
			if sent != tc.want {
				t.Errorf("%s: %d messages, want %d", tc.name, sent, tc.want)
			}
		}
	})
}
