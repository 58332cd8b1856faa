package view

import (
	"fmt"
	"strings"
	"time"
)

// SigningKeys is the document of `trust init`, `trust rotate`, `trust retire` and `trust renew`. Headquarters
// signs its records with a signing key, and the root key signs the signing keys.
type SigningKeys struct {
	SchemaVersion int `json:"schemaVersion"`
	// Root is the path of the file with the public root key, and Key is the path of the file with the signing
	// key.
	Root string `json:"root"`
	Key  string `json:"key"`
	// Version is the version of the list of signing keys.
	Version uint64 `json:"version"`
	// Valid has the IDs of the valid signing keys. The first key is used for signing.
	Valid    []string  `json:"valid"`
	NotAfter time.Time `json:"notAfter"`
}

// Text names the files, and explains to which sites they must be copied.
func (k SigningKeys) Text(Style) string {
	return fmt.Sprintf("%s has version %d of the signing keys, valid until %s: %s\n"+
		"Copy it to all agents of headquarters (trust.key), and %s to every site (trust.root).\n",
		k.Key, k.Version, k.NotAfter.In(Zone).Format(time.DateOnly), strings.Join(k.Valid, ", "), k.Root)
}
