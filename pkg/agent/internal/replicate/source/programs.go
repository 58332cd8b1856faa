package source

import (
	"errors"
	"io"
	"os"

	"github.com/fanout-io/fanout/internal/names/upgraderef"
)

// Below headquarters, the programs of fanout's own builds are in no registry. A site serves those that its machine has.

// ProgramSize returns the size of a blob if it is a program of fanout that this machine has. Otherwise it returns 0.
func (l *Local) ProgramSize(repo, digest string) int64 {
	_, size := l.findProgram(repo, digest)
	return size
}

func (l *Local) findProgram(repo, digest string) (path string, size int64) {
	if repo != upgraderef.Repository {
		return "", 0
	}
	return l.Programs.Find(digest)
}

// openProgram opens a part of a program that this machine has. It returns nil if there is no such file.
func (l *Local) openProgram(repo, digest string, off, length int64) io.ReadCloser {
	path, size := l.findProgram(repo, digest)
	if size == 0 {
		return nil
	}
	file, err := os.Open(path)
	if err != nil {
		return nil
	}

	if length < 0 {
		length = size - off
	}
	return struct {
		io.Reader
		io.Closer
	}{io.NewSectionReader(file, off, length), file}
}

var errNotInRegistry = errors.New("this site's registry has no builds of fanout")

// lacksBuilds reports whether repo has fanout's builds, and this site has no registry that keeps them.
func (srv *Server) lacksBuilds(repo string) bool {
	keepsBuilds := srv.Config.Headquarters() && srv.Local.Registry != nil
	return repo == upgraderef.Repository && !keepsBuilds
}
