package notify

import (
	"context"
	"errors"
	"fmt"
	"sync"
	"time"

	"github.com/fanout-io/fanout/internal/text/sentence"
)

// busyGrace is how long a target (a chat or a web service that gets notifications) may answer with errBusy
// before that is a problem. DingTalk blocks a bot for ten minutes.
const busyGrace = 15 * time.Minute

// failure describes an unbroken series of failed attempts to send.
type failure struct {
	// err is the error of the last attempt.
	err error
	// since is the time of the first attempt.
	since time.Time
}

// recordResult records the result of an attempt to send. A success ends the series of failures.
func (n *notifier) recordResult(err error) {
	if err == nil {
		n.lastFailure.Store(nil)
		return
	}

	f := &failure{err: err, since: time.Now()}
	if earlier := n.lastFailure.Load(); earlier != nil {
		f.since = earlier.since
	}
	n.lastFailure.Store(f)
}

// currentFailure returns why the target gets no messages. It returns nil if the last attempt has succeeded, or
// if the target has been busy for less than busyGrace. The error contains no secret.
func (n *notifier) currentFailure() error {
	f := n.lastFailure.Load()
	if f == nil {
		return nil
	}
	if errors.Is(f.err, errBusy) && time.Since(f.since) < busyGrace {
		return nil
	}
	return f.err
}

// maxFailures is the maximum number of targets that Failures names.
const maxFailures = 3

// Failures describes the targets that get no messages. It returns nil if there are none. A failure lasts until
// its target accepts a message.
func (t *Targets) Failures() *sentence.Sentence {
	var all []*sentence.Sentence
	for _, n := range t.notifiers {
		if err := n.currentFailure(); err != nil && len(all) < maxFailures {
			all = append(all, sentence.New("notification-fails", "the last notification to %s failed: %s",
				loggableAddress(n.target), sentence.Quote(err.Error())))
		}
	}
	return sentence.Join(all...)
}

// FailureFix is the advice for an operator whose notifications fail.
var FailureFix = sentence.New("fix-notification-fails", "check the address, the format and the secret in notify, the network "+
	"to that address, and that this machine trusts its certificate; then run fanoutctl doctor --test-notify")

// TestResult is the answer of one target to a test message.
type TestResult struct {
	// Target is the host of the target, or the name of the file that contains its address.
	Target string
	Err    error
}

// SendTest sends a test message from this site to each target, ahead of the queued notifications. actor is the
// user who has asked for the test.
func (t *Targets) SendTest(ctx context.Context, site, actor string) []TestResult {
	message := Message{sentence.New("chat-test", "fanout: test: %s has sent this message from %s", actor, site)}
	results := make([]TestResult, len(t.notifiers))

	var sending sync.WaitGroup
	for i, n := range t.notifiers {
		sending.Go(func() {
			now := n.env.Now()
			event := Event{
				ID:      fmt.Sprintf("test/%s/%d", site, now.UnixNano()),
				Type:    "io.fanout.test",
				Subject: site,
				Time:    now,
				Data:    object{"actor": actor},
			}
			test := notice{event: t.withCommonFields(event, frontPage), message: message.render(n.translations), queuedAt: time.Now()}
			err := n.send(ctx, test)

			// Do not record errBusy. A test is not retried, so the target would count as busy until the next
			// notification.
			if ctx.Err() == nil && !errors.Is(err, errBusy) {
				n.recordResult(err)
			}
			results[i] = TestResult{Target: loggableAddress(n.target), Err: err}
		})
	}
	sending.Wait()
	return results
}
