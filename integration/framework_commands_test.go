// This file has helpers that run fanoutctl, also in a terminal, and call the APIs.

package integration

import (
	"bufio"
	"bytes"
	"context"
	"encoding/json"
	"errors"
	"fmt"
	"io"
	"net/http"
	"net/url"
	"os"
	"os/exec"
	"path/filepath"
	"strings"
	"sync"
	"testing"
	"time"

	"github.com/creack/pty"
	"google.golang.org/grpc"
	"google.golang.org/grpc/backoff"
	"google.golang.org/grpc/credentials/insecure"

	"github.com/fanout-io/fanout/proto/fanout/admin/v1"
)

// ctl runs fanoutctl against a site.
func (s *site) ctl(args ...string) ([]byte, int) {
	s.t.Helper()
	out, _, code := s.ctlWithStderr(args...)
	return out, code
}

// ctlWithStderr is like ctl, and also returns what fanoutctl wrote to stderr.
func (s *site) ctlWithStderr(args ...string) (stdout, stderr []byte, code int) {
	s.t.Helper()
	ctx, cancel := context.WithTimeout(context.Background(), waitLimit)
	defer cancel()
	cmd := exec.CommandContext(ctx, filepath.Join(binaries, "fanoutctl"), append([]string{"--server", s.fabric}, args...)...)
	var errs bytes.Buffer
	cmd.Stderr = &errs
	out, err := cmd.Output()
	if err != nil && cmd.ProcessState == nil {
		s.t.Fatalf("fanoutctl %v: %v", args, err)
	}
	if cmd.ProcessState.ExitCode() != 0 {
		s.t.Logf("fanoutctl %v: exit %d: %s", args, cmd.ProcessState.ExitCode(), errs.Bytes())
	}
	return out, errs.Bytes(), cmd.ProcessState.ExitCode()
}

// getDocument reads a document of the agent's HTTP API into doc, unless doc is nil, and returns its text. fanoutctl
// prints the same document with -o json, but needs a process, which makes polling expensive. Like fanoutctl,
// ask fails if the agent's group has no root, but still reads the document. query has names and values.
func (s *site) getDocument(doc any, path string, query ...string) ([]byte, error) {
	s.t.Helper()
	values := url.Values{}
	for i := 0; i+1 < len(query); i += 2 {
		values.Set(query[i], query[i+1])
	}
	ctx, cancel := context.WithTimeout(context.Background(), waitLimit)
	defer cancel()
	req, err := http.NewRequestWithContext(ctx, http.MethodGet, "http://"+s.http+"/api/v1/"+path+"?"+values.Encode(), nil)
	if err != nil {
		return nil, err
	}
	resp, err := http.DefaultClient.Do(req)
	if err != nil {
		return nil, err
	}
	defer resp.Body.Close()
	body, err := io.ReadAll(resp.Body)
	if err != nil {
		return nil, err
	}
	if resp.StatusCode != http.StatusOK {
		return nil, fmt.Errorf("%s of %s: %s: %s", path, s.name, resp.Status, body)
	}
	var limits struct{ NoRoot string }
	if err := json.Unmarshal(body, &limits); err != nil {
		return nil, fmt.Errorf("%s of %s: %w: %s", path, s.name, err, body)
	}
	if doc != nil {
		if err := json.Unmarshal(body, doc); err != nil {
			return nil, fmt.Errorf("%s of %s: %w: %s", path, s.name, err, body)
		}
	}
	if limits.NoRoot != "" {
		return body, fmt.Errorf("%s of %s has only what this agent knows: %s", path, s.name, limits.NoRoot)
	}
	return body, nil
}

// typist is fanoutctl in its own terminal, with what a user types and sees there.
type typist struct {
	t    *testing.T
	cmd  *exec.Cmd
	tty  *os.File
	mu   sync.Mutex
	seen bytes.Buffer
	read chan struct{}
}

func (s *site) ctlInTerminal(args ...string) *typist {
	s.t.Helper()
	return atTerminal(s.t.(*testing.T), exec.Command(filepath.Join(binaries, "fanoutctl"), append([]string{"--server", s.fabric}, args...)...))
}

// atTerminal starts a command in a terminal of its own.
func atTerminal(t *testing.T, cmd *exec.Cmd) *typist {
	t.Helper()
	k := &typist{t: t, cmd: cmd, read: make(chan struct{})}
	if cmd.Env == nil {
		cmd.Env = os.Environ()
	}
	cmd.Env = append(cmd.Env, "TERM=xterm-256color")
	tty, err := pty.StartWithSize(k.cmd, &pty.Winsize{Rows: 50, Cols: 160})
	if err != nil {
		t.Fatal(err)
	}
	k.tty = tty
	t.Cleanup(func() { _ = k.cmd.Process.Kill(); _ = tty.Close() })
	go func() {
		defer close(k.read)
		buf := make([]byte, 4096)
		for {
			n, err := tty.Read(buf)
			k.mu.Lock()
			k.seen.Write(buf[:n])
			k.mu.Unlock()
			if err != nil {
				return // EIO, when no process has the terminal open any more
			}
		}
	}()
	return k
}

func (k *typist) screen() string {
	k.mu.Lock()
	defer k.mu.Unlock()
	return k.seen.String()
}

// answer waits for a question, and types the answer.
func (k *typist) answer(question, answer string) {
	k.t.Helper()
	eventually(k.t, "it asks", func() error { return checkContains(k.screen(), question) })
	if _, err := io.WriteString(k.tty, answer); err != nil {
		k.t.Fatal(err)
	}
}

// waitNoEcho waits until the terminal does not show what is typed.
func (k *typist) waitNoEcho() {
	k.t.Helper()
	eventually(k.t, "the terminal shows nothing that is typed", func() error {
		stty := exec.Command("stty", "-a")
		stty.Stdin = k.tty
		out, err := stty.Output()
		if err != nil {
			return err
		}
		return checkContains(string(out), " -echo ")
	})
}

// answerAndWait waits for a question, types the answer, and returns everything that was shown, with the exit code.
func (k *typist) answerAndWait(question, answer string) (string, int) {
	k.t.Helper()
	k.answer(question, answer)
	eventually(k.t, "it ends", func() error {
		select {
		case <-k.read:
			return nil
		default:
			return fmt.Errorf("the screen: %s", k.screen())
		}
	})
	_ = k.cmd.Wait() // the exit code shows the result
	return k.screen(), k.cmd.ProcessState.ExitCode()
}

// confirmAll says yes to each question, and returns everything that was shown, with the exit code.
func (k *typist) confirmAll() (string, int) {
	k.t.Helper()
	answers := 0
	eventually(k.t, "it ends", func() error {
		if strings.Count(k.screen(), "[y/N] ") > answers {
			answers++
			if _, err := io.WriteString(k.tty, "y\n"); err != nil {
				return err
			}
		}
		select {
		case <-k.read:
			return nil
		default:
			return fmt.Errorf("the screen: %s", k.screen())
		}
	})
	err := k.cmd.Wait()
	if exit := (*exec.ExitError)(nil); err != nil && !errors.As(err, &exit) {
		k.t.Fatal(err)
	}
	return k.screen(), k.cmd.ProcessState.ExitCode()
}

// shellInTerminal starts a line of a shell in a terminal on the machine of an agent.
func (s *site) shellInTerminal(dir, line string) *typist {
	s.t.Helper()
	if _, err := exec.LookPath("jq"); err != nil {
		line, _, _ = strings.Cut(line, " | jq ")
	}
	cmd := exec.Command("sh", "-c", line)
	cmd.Dir = dir
	cmd.Env = append(os.Environ(), "PATH="+binaries+":"+os.Getenv("PATH"), "FANOUT_SERVER="+s.fabric)
	return atTerminal(s.t.(*testing.T), cmd)
}

// startUI runs "fanoutctl ui" until the test ends, and returns the address that it prints.
func (s *site) startUI(flags []string) string {
	s.t.Helper()
	cmd := exec.Command(filepath.Join(binaries, "fanoutctl"), append(flags, "--server", s.fabric, "ui", "--no-browser")...)
	var errs strings.Builder
	cmd.Stderr = &errs
	out, err := cmd.StdoutPipe()
	if err == nil {
		err = cmd.Start()
	}
	if err != nil {
		s.t.Fatal(err)
	}
	s.t.Cleanup(func() {
		_ = cmd.Process.Signal(os.Interrupt)
		if err := cmd.Wait(); err != nil {
			s.t.Errorf("fanoutctl ui: %v: %s", err, &errs)
		}
	})
	address, err := bufio.NewReader(out).ReadString('\n')
	if err != nil {
		s.t.Fatal(err)
	}
	return strings.TrimSpace(address)
}

// requireCtlFails runs a command that must fail with these words.
func (s *site) requireCtlFails(words string, args ...string) {
	s.t.Helper()
	cmd := exec.Command(filepath.Join(binaries, "fanoutctl"), append([]string{"--server", s.fabric}, args...)...)
	var stderr bytes.Buffer
	cmd.Stderr = &stderr
	err := cmd.Run()
	var exit *exec.ExitError
	if !errors.As(err, &exit) || exit.ExitCode() != 1 || !strings.Contains(stderr.String(), words) {
		s.t.Errorf("fanoutctl %v: %v: %s; want exit code 1 and %q", args, err, stderr.Bytes(), words)
	}
}

// ctlJSON runs fanoutctl with -o json, which must succeed, and decodes its output.
func (s *site) ctlJSON(into any, args ...string) {
	s.t.Helper()
	out, code := s.ctl(append(args, "-o", "json")...)
	if code != 0 {
		s.t.Fatalf("fanoutctl %v: exit %d", args, code)
	}
	if err := json.Unmarshal(out, into); err != nil {
		s.t.Fatalf("fanoutctl %v: %v: %s", args, err, out)
	}
}

// mustCtl runs fanoutctl, which must succeed.
func (s *site) mustCtl(args ...string) string {
	s.t.Helper()
	out, code := s.ctl(args...)
	if code != 0 {
		s.t.Fatalf("fanoutctl %s: exit %d", strings.Join(args, " "), code)
	}
	return string(out)
}

// admin returns a client for the AdminService on the agent's socket.
func (s *site) admin() adminv1.AdminServiceClient {
	s.t.Helper()
	conn, err := grpc.NewClient("unix:"+filepath.Join(filepath.Dir(s.dir), "s"), grpc.WithTransportCredentials(insecure.NewCredentials()),
		grpc.WithConnectParams(grpc.ConnectParams{MinConnectTimeout: waitLimit, Backoff: backoff.Config{ // for agents that restart
			BaseDelay: 50 * time.Millisecond, Multiplier: 1.6, MaxDelay: time.Second}}))
	if err != nil {
		s.t.Fatal(err)
	}
	s.t.Cleanup(func() { _ = conn.Close() })
	return adminv1.NewAdminServiceClient(conn)
}

// publishAndWaitAs publishes a ref with the flags of a user, and waits for its delivery.
func (s *site) publishAndWaitAs(flags []string, ref string) {
	s.t.Helper()
	if out, code := s.ctl(append(flags, "publish", ref, "--wait")...); code != 0 {
		s.t.Fatalf("publish --wait: exit %d: %s", code, out)
	}
}

// foreignWords are texts of libraries, which no operator should read.
var foreignWords = []string{"rpc error", "desc = ", "context deadline", "context canceled", "transport:", "x509", "EOF", "dial tcp", "i/o timeout", "unknown error"}

// plain fails the test if a text for users contains words of libraries.
func plain(t testing.TB, what string, said []byte) {
	t.Helper()
	for _, w := range foreignWords {
		if strings.Contains(string(said), w) {
			t.Errorf("%s says %q:\n%s", what, w, said)
		}
	}
}

// ctlTextAndJSON runs a command of fanoutctl with text output and with -o json, checks both with plain, and returns the
// document.
func ctlTextAndJSON[T any](s *site, args ...string) (doc T, err error) {
	s.t.Helper()
	text, code := s.ctl(args...)
	if code != 0 {
		return doc, fmt.Errorf("fanoutctl %v: exit %d", args, code)
	}
	plain(s.t, fmt.Sprint(args), text)
	out, code := s.ctl(append(args, "-o", "json")...)
	if code != 0 {
		return doc, fmt.Errorf("fanoutctl %v: exit %d", args, code)
	}
	plain(s.t, fmt.Sprint(args), out)
	return doc, json.Unmarshal(out, &doc)
}
