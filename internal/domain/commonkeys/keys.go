// Package commonkeys has the keys of the configuration that all members of headquarters must have in common, and that are not in
// the catalog. Whichever member leads uses its own values, and so does a standby after a takeover.
//
// The member that admits a new one sends its values once, with the files that they name. From then on each machine owns its
// configuration, and no agent rewrites it. The members report checksums, so that status and doctor can name a difference.
package commonkeys

import (
	"encoding/json"
	"fmt"
	"os"
	"path/filepath"
	"slices"

	"github.com/fanout-io/fanout/internal/files"
	"github.com/fanout-io/fanout/internal/files/atomicfile"
	"github.com/fanout-io/fanout/pkg/config"
)

// Keys are the values that a new member gets. They travel as JSON, so the names of the fields must stay.
type Keys struct {
	Notify []config.Notify
	OIDC   config.OIDC
	Logins []config.CheckLogin

	// These apply only beside a registry of the same type.
	RegistryType string
	Mode         string
	Projects     config.Projects
	Repositories []string

	// Files has the content of the files that the values name, by their paths at the sender.
	Files map[string][]byte
}

// maxEncodedBytes keeps the answer to a join below the limit of a gRPC message.
const maxEncodedBytes = 2 << 20

// Encode returns the keys of a member, with their files.
func Encode(c *config.Config) ([]byte, error) {
	keys := &Keys{
		Notify:       c.Notify,
		OIDC:         c.OIDC,
		RegistryType: c.Registry.Type,
		Mode:         c.Mode,
		Projects:     c.Registry.Projects,
		Repositories: c.Registry.Repositories.List(),
		Files:        map[string][]byte{},
	}
	keys.OIDC.RedirectURL = "" // it leads to this machine
	usesRegistryAccount := func(l config.CheckLogin) bool { return isSameFile(l.PasswordFile, c.Registry.PasswordFile) }
	keys.Logins = slices.DeleteFunc(slices.Clone(c.Rollouts.Logins), usesRegistryAccount)
	for _, path := range keys.filePaths() {
		content, err := files.ReadFile(*path)
		if err != nil {
			return nil, err
		}
		keys.Files[*path] = content
	}
	data, err := json.Marshal(keys)
	if len(data) > maxEncodedBytes {
		return nil, fmt.Errorf("their files take more than %d bytes; keep only the needed certificates in each caFile", maxEncodedBytes)
	}
	return data, err
}

func isSameFile(a, b string) bool {
	infoA, errA := os.Stat(a)
	infoB, errB := os.Stat(b)
	return errA == nil && errB == nil && os.SameFile(infoA, infoB)
}

// Decode is the reverse of Encode.
func Decode(data []byte) (*Keys, error) {
	k := &Keys{}
	return k, json.Unmarshal(data, k)
}

// filePaths returns the values that name a file.
func (k *Keys) filePaths() []*string {
	paths := []*string{&k.OIDC.ClientSecretFile, &k.OIDC.CAFile}
	for i := range k.Notify {
		paths = append(paths, &k.Notify[i].URLFile, &k.Notify[i].SecretFile)
	}
	for i := range k.Logins {
		paths = append(paths, &k.Logins[i].TokenFile, &k.Logins[i].PasswordFile, &k.Logins[i].CAFile)
	}
	return slices.DeleteFunc(paths, func(path *string) bool { return *path == "" })
}

// WriteFiles writes the files into a directory, and lets the values name them there. A file keeps its name, unless that is
// taken. Nothing is overwritten, and a join that is repeated writes no second copy.
func (k *Keys) WriteFiles(dir string) error {
	localPaths := map[string]string{} // by the path at the sender
	nameCount := map[string]int{}     // by name
	for _, path := range k.filePaths() {
		if localPaths[*path] == "" {
			name := filepath.Base(*path)
			nameCount[name]++
			if n := nameCount[name]; n > 1 { // two targets of notify may not name one file, even if their contents are equal
				name = fmt.Sprintf("%d-%s", n, name)
			}
			file, err := atomicfile.CreateBeside(filepath.Join(dir, name), k.Files[*path], 0o600)
			if err != nil {
				return err
			}
			localPaths[*path] = file
		}
		*path = localPaths[*path]
	}
	return nil
}
