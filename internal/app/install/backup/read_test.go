package backup

import (
	"archive/tar"
	"bytes"
	"errors"
	"io"
	"os"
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

func TestRead_RefusesADamagedFile(t *testing.T) {
	dir := t.TempDir()
	config, key := filepath.Join(dir, "fanoutd.yaml"), filepath.Join(dir, "ca.key")
	if err := errors.Join(os.WriteFile(config, []byte("site: a"), 0o600), os.WriteFile(key, []byte("the key"), 0o600)); err != nil {
		t.Fatal(err)
	}
	saved, err := os.Create(catalogBeside(config))
	if err != nil {
		t.Fatal(err)
	}
	defer saved.Close()
	var intact bytes.Buffer
	contents := Contents{Files: []string{config, key}, Catalog: saved.Name()}
	if err := contents.Write(&intact, saved); err != nil {
		t.Fatal(err)
	}
	withoutDigests := archiveOf(t, "x", "etc/fanoutd.yaml", "etc/catalog.saved")
	for _, archive := range [][]byte{intact.Bytes(), withoutDigests} {
		if _, err := Read(bytes.NewReader(archive)); err != nil {
			t.Error(err)
		}
	}
	for _, content := range []string{"site: a", "the key"} {
		damaged := bytes.Replace(intact.Bytes(), []byte(content), make([]byte, len(content)), 1)
		if _, err := Read(bytes.NewReader(damaged)); !errors.Is(err, errDamaged) {
			t.Errorf("without %q: %v", content, err)
		}
		if _, err := CatalogIn(bytes.NewReader(damaged)); err != nil {
			t.Errorf("the catalog without %q: %v", content, err)
		}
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
