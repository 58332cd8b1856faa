package upgrade

import (
	"io"
	"os"
	"sync"

	"github.com/fanout-io/fanout/internal/names/digests"
)

// Programs finds the programs of fanout that a machine has: that of its package, and those in its Dir. They serve
// other sites, and are the bases of deltas. The methods of a nil *Programs find nothing.
type Programs struct {
	Machine *Machine
	Dir     *Dir

	mu sync.Mutex
	// packaged is the package's program, as it was when its file had packagedInfo.
	packaged     Program
	packagedInfo os.FileInfo
}

// Find returns the file and the size of the program with a digest. The size is 0 if the machine does not have it.
func (p *Programs) Find(digest string) (path string, size int64) {
	if p == nil {
		return "", 0
	}

	state := p.Dir.State()
	switch {
	case state.Candidate != nil && state.Candidate.Program.Digest == digest:
		return p.Dir.Path(state.Candidate.Program), state.Candidate.Program.Size
	case state.Final != nil && state.Final.Program.Digest == digest:
		return p.Dir.Path(state.Final.Program), state.Final.Program.Size
	}

	if packaged := p.packagedProgram(); packaged.Digest == digest {
		return p.Machine.PackagePath, packaged.Size
	}
	return "", 0
}

// Floor returns the program of the version to which the machine would go back. Its size is 0 if that is not known.
func (p *Programs) Floor() Program {
	if p == nil {
		return Program{}
	}
	if state := p.Dir.State(); state.Floor(p.Machine.PackageVersion) != p.Machine.PackageVersion {
		return state.Final.Program
	}
	return p.packagedProgram()
}

// packagedProgram returns the package's program, or the zero value if its file can't be read.
func (p *Programs) packagedProgram() Program {
	p.mu.Lock()
	defer p.mu.Unlock()

	file, err := os.Open(p.Machine.PackagePath)
	if err != nil {
		return Program{}
	}
	defer file.Close()
	info, err := file.Stat()
	if err != nil {
		return Program{}
	}

	// A package manager replaces the file, and does not write into it.
	if p.packagedInfo != nil && os.SameFile(info, p.packagedInfo) {
		return p.packaged
	}

	hash := digests.New("" /* SHA-256 */)
	size, err := io.Copy(hash, file)
	if err != nil {
		return Program{}
	}
	p.packaged = Program{Digest: digests.Sum(hash), Size: size}
	p.packagedInfo = info
	return p.packaged
}
