package main

import (
	"bytes"
	"context"
	"fmt"
	"io"
	"math/rand/v2"
	"net/http"
	"net/http/httptest"
	"os"
	"path/filepath"
	"strings"
	"testing"
	"time"
)

// TestReady asks an agent that does not run, one that waits for another member, and one that is ready.
func TestReady(t *testing.T) {
	t.Parallel()
	host := fmt.Sprintf("127.%d.%d.%d", 1+rand.IntN(250), 1+rand.IntN(250), 1+rand.IntN(250))
	config := func(more string) string {
		file := filepath.Join(t.TempDir(), "f.yaml")
		text := strings.ReplaceAll("site: hq-a\ngroup: hq\ndataDir: "+t.TempDir()+"\nfabric: {listen: HOST:7400}\nregistry: {type: none}\n"+more, "HOST", host)
		if err := os.WriteFile(file, []byte(text), 0o600); err != nil {
			t.Fatal(err)
		}
		return file
	}
	ask := func(file string) string {
		var out bytes.Buffer
		cmd := rootCommand(io.Discard)
		cmd.SetOut(&out)
		cmd.SetArgs([]string{"--config", file, "--ready"})
		if err := cmd.ExecuteContext(t.Context()); err != nil {
			return err.Error()
		}
		return out.String()
	}
	other := httptest.NewServer(http.NotFoundHandler())
	defer other.Close()
	if got := ask(config("raft: {listen: HOST:7401}\nhttp: {listen: " + other.Listener.Addr().String() + "}\n")); !strings.Contains(got, "another program") {
		t.Errorf("another program: %s", got)
	}
	alone := config("raft: {listen: HOST:7401}\nhttp: {listen: HOST:7402}\n")
	if got := ask(alone); !strings.Contains(got, "the agent does not answer at http.listen") {
		t.Errorf("it does not run: %s", got)
	}
	for _, tt := range []struct{ file, want string }{
		{config("raft: {listen: HOST:7401, members: {hq-a: HOST:7401, hq-b: HOST:7403}}\nhttp: {listen: HOST:7402, hosts: [hq.example.com]}\n"), "hq-a is not ready: catalog: no catalog was received yet; raft: the group has no root now"},
		{alone, "hq-a: ready\n"},
	} {
		ctx, stop := context.WithTimeout(t.Context(), startTimeout)
		cmd := rootCommand(io.Discard)
		cmd.SetArgs([]string{"--config", tt.file})
		ended := make(chan error, 1)
		go func() { ended <- cmd.ExecuteContext(ctx) }()
		got := ask(tt.file)
		for ; !strings.HasPrefix(got, tt.want) && ctx.Err() == nil; got = ask(tt.file) {
			time.Sleep(20 * time.Millisecond)
		}
		if !strings.HasPrefix(got, tt.want) {
			t.Errorf("got %s, want %s", got, tt.want)
		}
		stop()
		if err := <-ended; err != nil {
			t.Error(err)
		}
	}
}
