// This file has waits and assertions that need no site.

package agent

import (
	"context"
	"errors"
	goflag "flag"
	"fmt"
	"io"
	"strings"
	"testing"
	"time"

	"google.golang.org/grpc"
	"google.golang.org/grpc/codes"
	"google.golang.org/grpc/status"

	"github.com/fanout-io/fanout/internal/testing/world"
	"github.com/fanout-io/fanout/pkg/agent/internal/testing/agenttest"
	"github.com/fanout-io/fanout/proto/fanout/admin/v1"
)

func requireCode(t testing.TB, what string, err error, want codes.Code) {
	t.Helper()
	if status.Code(err) != want {
		t.Errorf("%s: %v, want %s", what, err, want)
	}
}

func must(t testing.TB, err error) {
	t.Helper()
	if err != nil {
		t.Fatal(err)
	}
}

// checkContains returns an error unless a text contains all words.
func checkContains(text string, words ...string) error {
	for _, w := range words {
		if !strings.Contains(text, w) {
			return fmt.Errorf("%q does not say %q", text, w)
		}
	}
	return nil
}

// drainStream reads a stream of answers to its end.
func drainStream[T any](s grpc.ServerStreamingClient[T], err error) error {
	for err == nil {
		_, err = s.Recv()
	}
	if errors.Is(err, io.EOF) {
		return nil
	}
	return err
}

func requireError(t *testing.T, what string, err error, want string) {
	t.Helper()
	if err == nil || !strings.Contains(err.Error(), want) {
		t.Errorf("%s: got %v, want an error with %q", what, err, want)
	}
}

// recordingStream collects the responses of a call.
type recordingStream[T any] struct {
	grpc.ServerStream
	ctx context.Context
	all []*T
}

func (s *recordingStream[T]) Context() context.Context { return s.ctx }

func (s *recordingStream[T]) Send(m *T) error {
	s.all = append(s.all, m)
	return nil
}

const oneDay = 24 * time.Hour

// stepByStep does each step, and lets two minutes pass after it.
func stepByStep(steps ...func()) {
	for _, step := range steps {
		step()
		time.Sleep(2 * time.Minute)
	}
}

// receiveAll returns the messages of a stream.
func receiveAll[T any](stream interface{ Recv() (*T, error) }, err error) (all []*T, _ error) {
	for err == nil {
		var m *T
		if m, err = stream.Recv(); err == nil {
			all = append(all, m)
		}
	}
	if errors.Is(err, io.EOF) {
		return all, nil
	}
	return all, err
}

func checkNamed(list []*adminv1.Check, name string) *adminv1.Check {
	for _, c := range list {
		if c.GetName() == name {
			return c
		}
	}
	return nil
}

var rewrite = goflag.Bool("rewrite", false, "write what the files in testdata give now")

func golden(t *testing.T, name, got string) {
	t.Helper()
	agenttest.Golden(t, *rewrite, name, got)
}

// tick makes what follows later than what has happened so far. Work takes no virtual time, but agents order pushes,
// losses and revocations by their times.
func tick(t testing.TB) {
	if networkOf(t) != nil {
		time.Sleep(time.Millisecond)
	}
}

// eventually waits until check returns nil. It gives up before a sweep could hide a lost notification.
func eventually(t testing.TB, what string, check func() error) {
	t.Helper()
	within(t, 2*time.Minute, what, check)
}

// within is eventually with another limit.
func within(t testing.TB, limit time.Duration, what string, check func() error) {
	t.Helper()
	world.Eventually(t, limit, func() error {
		if err := check(); err != nil {
			return fmt.Errorf("%s: %w", what, err)
		}
		return nil
	})
}

// until waits until ok returns true.
func until(t testing.TB, what string, ok func() bool) {
	t.Helper()
	eventually(t, what, func() error {
		if !ok() {
			return errors.New("not yet")
		}
		return nil
	})
}
