package embedded

import (
	"context"
	"net"
	"net/http"
	"os"
	"path/filepath"
	"strings"
	"testing"
	"testing/synctest"
	"time"
)

func TestUploadsExpireAfterTheirLastWrite(t *testing.T) {
	synctest.Test(t, func(t *testing.T) {
		check := func(err error) {
			t.Helper()
			if err != nil {
				t.Fatal(err)
			}
		}
		e, err := New(Config{Dir: t.TempDir(), Listener: newMemoryListener(&net.TCPAddr{IP: net.IPv4(127, 0, 0, 1), Port: 5000})})
		check(err)
		go func() { _ = e.Run(t.Context()) }()
		client := &http.Client{Transport: &http.Transport{
			DisableKeepAlives: true,
			DialContext:       func(ctx context.Context, _, _ string) (net.Conn, error) { return e.Dial(ctx) },
		}}
		// write sends a request to an upload. It returns the URL for the next one, and the upload's directory.
		write := func(method, url, body string) (next, dir string) {
			t.Helper()
			req, err := http.NewRequestWithContext(t.Context(), method, url, strings.NewReader(body))
			check(err)
			resp, err := client.Do(req)
			check(err)
			resp.Body.Close()
			if resp.StatusCode != http.StatusAccepted {
				t.Fatalf("%s to a busy upload: %s", method, resp.Status)
			}
			dir = filepath.Join(e.collector.repositoryPath("ai/model"), "_uploads", resp.Header.Get("Docker-Upload-UUID"))
			synctest.Wait()
			check(os.Chtimes(filepath.Join(dir, dataFile), time.Time{}, time.Now())) // the kernel has set the real time
			return resp.Header.Get("Location"), dir
		}

		busy, _ := write(http.MethodPost, e.URL()+"/v2/ai/model/blobs/uploads/", "")
		_, idle := write(http.MethodPost, e.URL()+"/v2/ai/model/blobs/uploads/", "")
		for hours := 20; hours <= 120; hours += 20 {
			time.Sleep(20 * time.Hour)
			busy, _ = write(http.MethodPatch, busy, "more")
			if _, err := os.Stat(idle); (err == nil) != (hours < 48) {
				t.Errorf("the idle upload after %d hours: %v", hours, err)
			}
		}
	})
}
