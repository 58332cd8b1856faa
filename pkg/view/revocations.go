package view

// Revocation is the document of `ca revoke` and `ca unrevoke`.
type Revocation struct {
	SchemaVersion int `json:"schemaVersion"`
	// ID identifies the site or the user. It is the SPIFFE ID without the trust domain.
	ID      string `json:"id"`
	Revoked bool   `json:"revoked"`
	// Warnings describe the access that the revocation does not end. It is a pointer, so that a Revocation can
	// be compared with ==.
	Warnings *[]string `json:"warnings,omitempty"`
}

// Text returns the result in one line.
func (r Revocation) Text(Style) string {
	if r.Revoked {
		return "revoked the certificates of " + Clean(r.ID) + "\n"
	}
	return "the certificates of " + Clean(r.ID) + " are accepted again\n"
}

// RotatedAuthority is the document of `ca rotate`, which replaces the certificate authority in two steps.
type RotatedAuthority struct {
	SchemaVersion int `json:"schemaVersion"`
	// Dir is the directory with the files of the authority.
	Dir string `json:"dir"`
	// Finished means that the second step is done, so the old authority is not trusted any more.
	Finished bool `json:"finished"`
}

// Text reports the result, and the next step if there is one.
func (r RotatedAuthority) Text(Style) string {
	if r.Finished {
		return "only the new authority in " + Clean(r.Dir) + " is trusted now\n"
	}
	return "made a new authority in " + Clean(r.Dir) + "; when all sites and users have new certificates, run the command again with --finish\n"
}
