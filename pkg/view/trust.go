package view

import (
	"fmt"
	"strings"
	"time"
)

// SigningKeys is the document of `trust init`, `trust rotate`, `trust retire` and `trust renew`.
type SigningKeys struct {
	SchemaVersion int `json:"schemaVersion"`
	// Root is the file of the public root key, and Key that of the signing key.
	Root string `json:"root"`
	Key  string `json:"key"`
	// Version of the list of signing keys.
	Version uint64 `json:"version"`
	// Valid are the IDs of the valid signing keys. The first one signs.
	Valid    []string  `json:"valid"`
	NotAfter time.Time `json:"notAfter"`
}

// Text returns the files, and where they belong.
func (k SigningKeys) Text(Style) string {
	return fmt.Sprintf("%s has version %d of the signing keys, valid until %s: %s\n"+
		"Copy it to all agents of headquarters (trust.key), and %s to every site (trust.root).\n",
		k.Key, k.Version, k.NotAfter.In(Zone).Format(time.DateOnly), strings.Join(k.Valid, ", "), k.Root)
}
