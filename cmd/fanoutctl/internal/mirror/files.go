package mirror

import (
	"crypto/sha256"
	"errors"
	"fmt"
	"io/fs"
	"os"
	"path"
	"path/filepath"
	"regexp"
	"slices"
	"strings"

	"github.com/fanout-io/fanout/internal/files"
	"github.com/fanout-io/fanout/internal/files/atomicfile"
)

// The first line of each file says who wrote it. The second has a checksum of the rest, which shows later edits.
const (
	header = "# Written by fanoutctl mirror.\n"

	commentHead = header + "# Checksum: %s\n"
	jsonHead    = `{"comment": ["Written by fanoutctl mirror.",` + "\n" + `"Checksum: %s"],` + "\n"
)

// Write and the script share these expressions and messages.
const (
	checksumInLine = `Checksum: ([0-9a-f]{16})`
	loginInLine    = `(^|[ {"])(auth|[Aa]uthorization)"? *[:=]`

	// copiesDir has the replaced files that had no checksum.
	copiesDir = "/etc/fanout-node/replaced"

	edited     = "%s has your own changes, and needs new content; move it away, try again, and then add your changes to the new file"
	losesLogin = "%s has a login that the new file lacks; run fanoutctl mirror with --pull-account and --script, or move the file away"
	kept       = "%s stays as it is, with your own changes"
	copied     = "%s has lost some lines; if they were yours, take them from its copy below " + copiesDir
)

// File is a file for the nodes.
type File struct {
	Path    string `json:"path"`
	Content string `json:"content"`

	head, body string // the parts of Content; head is a format for the checksum
}

func (m *Mirror) add(path, body string) { m.addWithHead(path, commentHead, body) }

func (m *Mirror) addWithHead(path, head, body string) {
	m.Files = append(m.Files, File{Path: path, Content: fmt.Sprintf(head, checksum(body)) + body, head: head, body: body})
}

func checksum(body string) string {
	sum := sha256.Sum256([]byte(body))
	return fmt.Sprintf("%x", sum[:8])
}

// recordedChecksum returns the checksum in a file, or "", and whether the file has changed since.
func recordedChecksum(content string) (sum string, isEdited bool) {
	_, rest, _ := strings.Cut(content, "\n")
	second, body, _ := strings.Cut(rest, "\n")
	match := regexp.MustCompile(checksumInLine).FindStringSubmatch(second)
	if match == nil {
		return "", false
	}
	return match[1], match[1] != checksum(body)
}

// Write writes the files below a directory that stands for the root of a node. It writes none if one of them would
// replace somebody's work, or replace a file by a guess.
func (m *Mirror) Write(dir string) error {
	var writes []File
	for _, f := range m.Files {
		old, err := files.ReadFile(filepath.Join(dir, f.Path))
		if err != nil && !errors.Is(err, fs.ErrNotExist) {
			return err
		}
		more, err := m.replace(filepath.Join(dir, f.Path), string(old), f)
		if err != nil {
			return err
		}
		writes = append(writes, more...)
	}
	for _, f := range slices.Backward(writes) { // a file comes before those that it needs
		file := filepath.Join(dir, f.Path)
		mode := fs.FileMode(0o644)
		if strings.HasPrefix(f.Path, copiesDir) {
			mode = 0o600
		}
		if err := makeDirs(filepath.Dir(file)); err != nil {
			return err
		}
		if err := atomicfile.Replace(file, []byte(f.Content), mode); err != nil {
			return err
		}
	}
	m.Dir = dir
	return nil
}

// replace returns what to write in order to replace the old content of a file.
func (m *Mirror) replace(file, old string, f File) ([]File, error) {
	sum, isEdited := recordedChecksum(old)
	switch {
	case old == "", old == f.Content, old == header+f.body:
		return []File{f}, nil
	case !strings.HasPrefix(old, header):
		return nil, fmt.Errorf("%s exists and is not overwritten; move it away, or run the command without --dir and "+
			"merge the two", file)
	case isEdited && sum == checksum(f.body):
		m.warn(kept, file)
		if f.Path == RegistriesFile(m.Runtime) {
			m.warnOfFallbacks(file, old)
		}
		return nil, nil
	case isEdited:
		return nil, fmt.Errorf(edited, file)
	case regexp.MustCompile("(?m)" + loginInLine).MatchString(old):
		return nil, fmt.Errorf(losesLogin, file)
	case m.silent != "":
		return nil, fmt.Errorf("%s is not changed, because %s can't be asked for its settings; try again when it is "+
			"online and upgraded, or use an empty directory", file, m.silent)
	}
	m.warnOfDropped(file, old)
	newLines := strings.Split(f.Content, "\n")
	losesLines := slices.ContainsFunc(strings.Split(old, "\n"), func(line string) bool { return !slices.Contains(newLines, line) })
	if sum == "" && losesLines {
		m.warn(copied, file)
		return []File{f, {Path: path.Join(copiesDir, f.Path), Content: old}}, nil
	}
	return []File{f}, nil
}

// makeDirs creates the missing directories of a path with mode 0755, whatever the umask is. People copy them to a node
// with scp, which gives the node's /etc the mode of ours.
func makeDirs(dir string) error {
	if _, err := os.Stat(dir); !errors.Is(err, fs.ErrNotExist) {
		return err
	}
	if err := makeDirs(filepath.Dir(dir)); err != nil {
		return err
	}
	if err := os.Mkdir(dir, 0o755); err != nil {
		return err
	}
	return os.Chmod(dir, 0o755)
}
