// Package commonkeys handles the keys of the configuration that must be equal at all members of headquarters,
// and that are not stored in the catalog. They must be equal because the current leader uses its own values,
// and so does a standby after a takeover.
//
// When a member admits a new member, it sends its values once, together with the files that they refer to.
// From then on each machine owns its configuration, and no agent rewrites it. The members report checksums of
// the values, so that the commands status and doctor can point out a difference.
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

// Keys holds the values that a new member receives. They are sent as JSON, so the fields must not be renamed.
type Keys struct {
	Notify []config.Notify
	OIDC   config.OIDC
	Logins []config.CheckLogin
	// PageURL is the address of the web page, to which notifications link.
	PageURL string

	// RegistryType is the type of the sender's registry. Mode, Projects and Repositories apply only to a
	// member whose registry has the same type.
	RegistryType string
	Mode         string
	Projects     config.Projects
	Repositories []string

	// Files holds the contents of the files that the values refer to, by their paths at the sender.
	Files map[string][]byte
}

// maxEncodedBytes keeps the response to a join request below the size limit of a gRPC message.
const maxEncodedBytes = 2 << 20

// Encode returns the common keys of a member's configuration as JSON, with the contents of their files.
func Encode(c *config.Config) ([]byte, error) {
	keys := &Keys{
		Notify:       c.Notify,
		OIDC:         c.OIDC,
		Logins:       commonLogins(c),
		PageURL:      c.HTTP.PageURL,
		RegistryType: c.Registry.Type,
		Mode:         c.Mode,
		Projects:     c.Registry.Projects,
		Repositories: c.Registry.Repositories.List(),
		Files:        map[string][]byte{},
	}

	keys.OIDC.RedirectURL = "" // this address belongs to the sender's machine

	for _, path := range keys.filePaths() {
		content, err := files.ReadFile(*path)
		if err != nil {
			return nil, err
		}
		keys.Files[*path] = content
	}

	data, err := json.Marshal(keys)
	if err != nil {
		return nil, err
	}
	if len(data) > maxEncodedBytes {
		return nil, fmt.Errorf("their files take more than %d bytes; keep only the needed certificates in each caFile", maxEncodedBytes)
	}
	return data, nil
}

// commonLogins returns the logins with which rollouts run their checks. It leaves out those that use the
// account of the member's own registry, since that account belongs to this machine.
func commonLogins(c *config.Config) []config.CheckLogin {
	return slices.DeleteFunc(slices.Clone(c.Rollouts.Logins), func(l config.CheckLogin) bool {
		return isSameFile(l.PasswordFile, c.Registry.PasswordFile)
	})
}

// isSameFile reports whether two paths lead to the same existing file.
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

// filePaths returns the fields of k that name a file, except the empty ones. It returns pointers, so that
// WriteFiles can change the fields.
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

// WriteFiles writes the received files into dir, and changes the paths in k to the new files. A file keeps its
// name unless that name is taken. No existing file is overwritten, and a repeated join writes no second copy.
func (k *Keys) WriteFiles(dir string) error {
	written := map[string]string{} // from the path at the sender to the path in dir
	nameCount := map[string]int{}  // how many files have had each base name

	for _, field := range k.filePaths() {
		senderPath := *field
		if localPath, ok := written[senderPath]; ok {
			*field = localPath
			continue
		}

		// Number the files that have the same base name. CreateBeside would merge them if their contents
		// are equal, but two notify targets must not refer to the same file.
		name := filepath.Base(senderPath)
		nameCount[name]++
		if n := nameCount[name]; n > 1 {
			name = fmt.Sprintf("%d-%s", n, name)
		}

		localPath, err := atomicfile.CreateBeside(filepath.Join(dir, name), k.Files[senderPath], 0o600)
		if err != nil {
			return err
		}
		written[senderPath] = localPath
		*field = localPath
	}
	return nil
}
