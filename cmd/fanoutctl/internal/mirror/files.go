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

// The files for the nodes are installed either by Mirror.Write, or by a shell script that runs on the node
// (Mirror.Script). Neither may destroy changes that the user has made to an earlier copy.
//
// So each file begins with a head of two lines. The first line marks the file as written by "fanoutctl
// mirror". The second has a checksum of the rest, the body, which reveals later edits. Files from older
// versions have only the first line.
const (
	header = "# Written by fanoutctl mirror.\n"

	// These formats produce the head from the checksum: as comments, or as a key for JSON, which has no
	// comments.
	commentHeadFormat = header + "# Checksum: %s\n"
	jsonHeadFormat    = `{"comment": ["Written by fanoutctl mirror.",` + "\n" + `"Checksum: %s"],` + "\n"
)

// These regular expressions and messages are shared by Mirror.Write and the script for the nodes.
const (
	// checksumPattern finds the checksum in the second line of a file.
	checksumPattern = `Checksum: ([0-9a-f]{16})`
	// loginPattern matches a line that contains a login, in the format of any runtime.
	loginPattern = `(^|[ {"])(auth|[Aa]uthorization)"? *[:=]`

	// copiesDir is where a file without a checksum is copied before it is replaced, since it may have been
	// edited.
	copiesDir = "/etc/fanout-node/replaced"

	// The argument of each message is the path of the file.
	editedMessage     = "%s has your own changes, and needs new content; move it away, try again, and then add your changes to the new file"
	losesLoginMessage = "%s has a login that the new file lacks; run fanoutctl mirror with --pull-account and --script, or move the file away"
	keptMessage       = "%s stays as it is, with your own changes"
	copiedMessage     = "%s has lost some lines; if they were yours, take them from its copy below " + copiesDir
)

// File is a file for the nodes.
type File struct {
	Path    string `json:"path"`
	Content string `json:"content"`

	// headFormat and body are the parts from which Content was made. The script needs them to build the content
	// on the node.
	headFormat, body string
}

// addFile adds a file whose head consists of comments.
func (m *Mirror) addFile(path, body string) { m.addFileWithHead(path, commentHeadFormat, body) }

// addFileWithHead adds a file. headFormat is the format that turns the checksum of body into the file's head.
func (m *Mirror) addFileWithHead(path, headFormat, body string) {
	m.Files = append(m.Files, File{
		Path:       path,
		Content:    fmt.Sprintf(headFormat, checksum(body)) + body,
		headFormat: headFormat,
		body:       body,
	})
}

// checksum returns the first 16 hexadecimal digits of the SHA-256 hash of body.
func checksum(body string) string {
	sum := sha256.Sum256([]byte(body))
	return fmt.Sprintf("%x", sum[:8])
}

// recordedChecksum returns the checksum in the head of a file's content, and whether the body has been edited
// since. If the content has no checksum, it returns "" and false.
func recordedChecksum(content string) (sum string, isEdited bool) {
	_, afterFirstLine, _ := strings.Cut(content, "\n")
	secondLine, body, _ := strings.Cut(afterFirstLine, "\n")
	match := regexp.MustCompile(checksumPattern).FindStringSubmatch(secondLine)
	if match == nil {
		return "", false
	}
	sum = match[1]
	return sum, sum != checksum(body)
}

// Write writes the files below dir, which stands for the root directory of a node. It first checks all
// existing files, and writes nothing if one of them must not be replaced: see planWrites.
func (m *Mirror) Write(dir string) error {
	var writes []File
	for _, f := range m.Files {
		location := filepath.Join(dir, f.Path)
		old, err := files.ReadFile(location)
		if err != nil && !errors.Is(err, fs.ErrNotExist) {
			return err
		}

		more, err := m.planWrites(location, string(old), f)
		if err != nil {
			return err
		}
		writes = append(writes, more...)
	}

	// A file in m.Files may refer to later files, as hosts.toml refers to its CA file. Write in reverse order,
	// so that those files exist first.
	for _, f := range slices.Backward(writes) {
		if err := f.writeBelow(dir); err != nil {
			return err
		}
	}

	m.Dir = dir
	return nil
}

// writeBelow writes the file at its path below dir, and creates the missing directories.
func (f File) writeBelow(dir string) error {
	location := filepath.Join(dir, f.Path)
	mode := fs.FileMode(0o644)
	if strings.HasPrefix(f.Path, copiesDir) {
		mode = 0o600 // the user's lines in a copy may have secrets
	}

	if err := makeDirs(filepath.Dir(location)); err != nil {
		return err
	}
	return atomicfile.Replace(location, []byte(f.Content), mode)
}

// planWrites returns the files to write so that newFile replaces the file at location, whose content is old.
// old is empty if there is no such file. The result is empty if the existing file is kept. It includes a copy of
// the existing file if lines of the user might be lost.
//
// planWrites returns an error if the replacement would destroy the user's work or a login, or if the new
// content is only a guess because a site has not answered.
func (m *Mirror) planWrites(location, old string, newFile File) ([]File, error) {
	hasSameBody := old == newFile.Content || old == header+newFile.body // with or without a checksum
	if old == "" || hasSameBody {
		return []File{newFile}, nil
	}
	if !strings.HasPrefix(old, header) {
		// "fanoutctl mirror" has not written this file.
		return nil, fmt.Errorf("%s exists and is not overwritten; move it away, or run the command without --dir and "+
			"merge the two", location)
	}

	// An edited file is never replaced. That is an error only if the generated content has changed since.
	recordedSum, isEdited := recordedChecksum(old)
	if isEdited {
		if recordedSum != checksum(newFile.body) {
			return nil, fmt.Errorf(editedMessage, location)
		}
		m.warnOfKeptFile(location, old, newFile)
		return nil, nil
	}

	if hasLogin(old) {
		// The new file has no login, because only the script can insert one.
		return nil, fmt.Errorf(losesLoginMessage, location)
	}
	if m.unansweredSite != "" {
		return nil, fmt.Errorf("%s is not changed, because %s can't be asked for its settings; try again when it is "+
			"online and upgraded, or use an empty directory", location, m.unansweredSite)
	}

	m.warnOfDroppedNames(location, old)

	// A file without a checksum may have been edited, so a copy is kept if any of its lines is lost.
	if recordedSum == "" && losesLines(old, newFile.Content) {
		m.warn(copiedMessage, location)
		oldCopy := File{Path: path.Join(copiesDir, newFile.Path), Content: old}
		return []File{newFile, oldCopy}, nil
	}
	return []File{newFile}, nil
}

// warnOfKeptFile warns that the user's version, old, stays in place of newFile. In a registries.yaml, the user's
// changes may also let the node bypass its site, which gets a warning of its own.
func (m *Mirror) warnOfKeptFile(location, old string, newFile File) {
	m.warn(keptMessage, location)
	if newFile.Path == RegistriesFile(m.Runtime) {
		m.warnOfFallbacks(location, old)
	}
}

// hasLogin reports whether any line of a file's content contains a login.
func hasLogin(content string) bool {
	return regexp.MustCompile("(?m)" + loginPattern).MatchString(content)
}

// losesLines reports whether oldContent has a line that newContent lacks.
func losesLines(oldContent, newContent string) bool {
	newLines := strings.Split(newContent, "\n")
	for line := range strings.SplitSeq(oldContent, "\n") {
		if !slices.Contains(newLines, line) {
			return true
		}
	}
	return false
}

// makeDirs creates the missing directories of a path with mode 0755, whatever the umask is. The mode matters
// because people copy the result to a node with scp, and the node's /etc then gets the mode of the local
// directory "etc".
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
