package backup

import (
	"archive/tar"
	"bytes"
	"errors"
	"io"
	"path/filepath"
	"testing"
)

// archiveOf returns an archive with files of these names, which all have the same content.
func archiveOf(t testing.TB, content string, names ...string) []byte {
	var b bytes.Buffer
	w := tar.NewWriter(&b)
	for _, name := range names {
		err := w.WriteHeader(&tar.Header{Name: name, Size: int64(len(content)), Format: tar.FormatPAX})
		if _, writeErr := io.WriteString(w, content); err != nil || writeErr != nil {
			t.Fatal(err, writeErr)
		}
	}
	if err := w.Close(); err != nil {
		t.Fatal(err)
	}
	return b.Bytes()
}

func TestRead_RefusesPathsThatClimb(t *testing.T) {
	archive := archiveOf(t, "x", "etc/fanout/fanoutd.yaml", "../x", "etc/fanout/catalog.saved")
	if _, err := Read(bytes.NewReader(archive)); !errors.Is(err, errNoBackup) {
		t.Error(err)
	}
}

func TestStartAlone_KeepsAFileThatNeedsNoChange(t *testing.T) {
	const text = "site:    a\n\nraft: {members: {a: 'a:7401'}}\npublish: {existing: ignore}\n"
	a := &Archive{Config: File{Data: []byte(text)}}
	if changes, err := a.StartAlone(); len(changes) > 0 || err != nil || string(a.Config.Data) != text {
		t.Errorf("%v, %v:\n%s", changes, err, a.Config.Data)
	}
}

func FuzzRead(f *testing.F) {
	f.Add(archiveOf(f, "raft: {members: {a: x, b: '${B}'}}\npublish: {existing: publish}", "etc/fanoutd.yaml", "etc/ca/ca.key", "etc/catalog.saved"))
	f.Fuzz(func(t *testing.T, data []byte) {
		a, err := Read(bytes.NewReader(data))
		if err != nil {
			return
		}
		for _, file := range append(a.Files, a.Config) {
			if !filepath.IsAbs(file.Path) || filepath.Clean(file.Path) != file.Path {
				t.Errorf("the path %q", file.Path)
			}
		}
		_, _ = a.StartAlone() // must not panic
	})
}
