package backup

import (
	"os"
	"path/filepath"

	"github.com/fanout-io/fanout/pkg/config"
)

// RootKeyFile returns the path of the private root key if the key is still where "fanoutctl init" has written
// it, beside the public key (trust.root). Otherwise it returns "". No backup contains that key, so it would be
// lost with the machine.
func RootKeyFile(c *config.Config) string {
	if c.Trust.Root == "" {
		return ""
	}
	file := filepath.Join(filepath.Dir(c.Trust.Root), "root.key")
	if _, err := os.Stat(file); err != nil {
		return ""
	}
	return file
}
