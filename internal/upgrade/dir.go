package upgrade

import (
	"encoding/json"
	"errors"
	"fmt"
	"io"
	"io/fs"
	"os"
	"path/filepath"
	"sync"

	"github.com/fanout-io/fanout/internal/files"
	"github.com/fanout-io/fanout/internal/files/atomicfile"
	"github.com/fanout-io/fanout/internal/names/digests"
)

const (
	stateFile   = "state.json"
	programFile = "fanoutd"
)

// ErrChangedFile means that the file of a program is not the one that was signed.
var ErrChangedFile = errors.New("its program is not the file that was signed")

// Dir is the directory "versions" in dataDir. It has the State, and a directory for each of at most two programs.
//
// The agent writes it while it runs, and the launcher at all other times. Dir is safe for concurrent use.
type Dir struct {
	path string

	mu    sync.Mutex
	state State
}

// DirIn returns the path of the Dir in a data directory.
func DirIn(dataDir string) string { return filepath.Join(dataDir, "versions") }

// OpenDir reads the state in a data directory. It creates nothing.
func OpenDir(dataDir string) (*Dir, error) {
	d := &Dir{path: DirIn(dataDir)}
	path := filepath.Join(d.path, stateFile)
	data, err := files.ReadFile(path)
	if errors.Is(err, fs.ErrNotExist) {
		return d, nil
	}
	if err != nil {
		return nil, err
	}

	if err := json.Unmarshal(data, &d.state); err != nil {
		return nil, &BlockedError{Reason: fmt.Errorf("%s is damaged: %w", path, err)}
	}
	return d, nil
}

// State returns a copy of the state.
func (d *Dir) State() State {
	d.mu.Lock()
	defer d.mu.Unlock()
	return d.state.clone()
}

// Update changes the state, and stores it. After an error, the state is unchanged.
func (d *Dir) Update(change func(*State)) error {
	d.mu.Lock()
	defer d.mu.Unlock()

	next := d.state.clone()
	change(&next)
	data, err := json.MarshalIndent(next, "", "  ")
	if err != nil {
		return err
	}
	if err := atomicfile.Replace(filepath.Join(d.path, stateFile), data, 0o600); err != nil {
		return err
	}
	d.state = next
	return nil
}

// Leave is Update for a change that stops the candidate. If the state can't be stored, Leave removes the candidate's
// program. That is possible on a full disk, makes room for the state, and by itself keeps the candidate from starting.
func (d *Dir) Leave(change func(*State)) error {
	err := d.Update(change)
	if err == nil {
		return nil
	}

	if removeErr := os.Remove(d.Path(d.State().Candidate.Program)); removeErr != nil {
		return errors.Join(err, removeErr)
	}
	_ = d.Update(change) // Without the state, only the reason is lost.
	return nil
}

// Path returns the path of a program's file.
func (d *Dir) Path(program Program) string {
	// The digest comes from the state, and must not lead out of the directory.
	name := filepath.Base(digests.Hex(program.Digest))
	return filepath.Join(d.path, name, programFile)
}

// Store writes the file of a program, and makes it durable. A crash leaves only what Prune removes.
func (d *Dir) Store(program Program, content io.Reader) (err error) {
	path := d.Path(program)
	if err := os.MkdirAll(filepath.Dir(path), 0o750); err != nil {
		return err
	}

	temporary := path + ".part"
	file, err := os.OpenFile(temporary, os.O_WRONLY|os.O_CREATE|os.O_TRUNC, 0o750)
	if err != nil {
		return err
	}
	defer os.Remove(temporary)

	copyErr := program.Verify(io.TeeReader(content, file))
	if err := errors.Join(copyErr, file.Sync(), file.Close()); err != nil {
		return err
	}
	if err := os.Rename(temporary, path); err != nil {
		return err
	}

	for _, dir := range []string{filepath.Dir(path), d.path, filepath.Dir(d.path)} {
		if err := atomicfile.SyncDir(dir); err != nil {
			return err
		}
	}
	return nil
}

// Verify returns an error unless the keys verify an installed build, and its file is the signed program.
func (d *Dir) Verify(installed *Installed, platform string, keys Keys) error {
	if err := installed.VerifySignature(platform, keys); err != nil {
		return err
	}

	file, err := os.Open(d.Path(installed.Program))
	if err != nil {
		return err
	}
	defer file.Close()
	return installed.Program.Verify(file)
}

// VerifySignature returns an error unless the keys verify the version and the program of an installed build.
func (i *Installed) VerifySignature(platform string, keys Keys) error {
	build, err := open(i.Signed)
	if err != nil {
		return err
	}
	program, err := build.ProgramFor(platform, keys)
	if err != nil {
		return err
	}

	if program != i.Program || build.Version != i.Version {
		return ErrChangedFile
	}
	return nil
}

// Verify returns ErrChangedFile unless content is the program.
func (program Program) Verify(content io.Reader) error {
	hash := digests.New(program.Digest)
	size, err := io.Copy(hash, io.LimitReader(content, program.Size+1))
	if err != nil {
		return err
	}
	if size != program.Size || digests.Sum(hash) != program.Digest {
		return ErrChangedFile
	}
	return nil
}

// Prune removes the programs that the state does not name, and the remains of interrupted writes.
func (d *Dir) Prune() error {
	state := d.State()
	keep := map[string]bool{filepath.Join(d.path, stateFile): true}
	if state.Final != nil {
		keep[filepath.Dir(d.Path(state.Final.Program))] = true
	}
	if state.Candidate != nil {
		keep[filepath.Dir(d.Path(state.Candidate.Program))] = true
	}

	entries, err := os.ReadDir(d.path)
	if errors.Is(err, fs.ErrNotExist) {
		return nil
	}
	for _, entry := range entries {
		if path := filepath.Join(d.path, entry.Name()); !keep[path] {
			err = errors.Join(err, os.RemoveAll(path))
		}
	}
	return err
}

// BlockedError means that the version that must run can't be started, and that the package is older than it.
type BlockedError struct {
	// Version is the final version. It is empty if that is not known.
	Version string
	Reason  error
}

func (e *BlockedError) Error() string {
	if e.Version == "" {
		return e.Reason.Error()
	}
	return fmt.Sprintf("version %s is final, and can't be started: %v", e.Version, e.Reason)
}

func (e *BlockedError) Unwrap() error { return e.Reason }
