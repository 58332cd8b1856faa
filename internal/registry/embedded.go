package registry

import (
	"context"
	"crypto/tls"
	"io"
	"time"
)

// This file has the values that the parts of the agent exchange with Embedded of pkg/registry. They are declared here,
// so that those parts need not link the server.

// EmbeddedAuth decides who may use an Embedded registry. Clients of Embedded.Client need no login.
type EmbeddedAuth struct {
	// Htpasswd is a file with users and bcrypt hashes, as "htpasswd -B" writes it. They may do everything. The
	// file is read again when it changes. Empty: there are no such users.
	Htpasswd string
	// AnonymousPull allows pulls without a login, and with a wrong one.
	AnonymousPull bool
	// Certificate, if set, decides about clients that show a certificate instead of a password. It must verify
	// the certificate, and returns nil if the client may pull from a repository, or push and delete there. The
	// repository is empty for requests about none. TLS must ask clients for certificates.
	Certificate func(cs tls.ConnectionState, repository string, push bool) error
}

// EmbeddedPulls restricts who may pull from an Embedded registry, and has accounts that may only pull.
type EmbeddedPulls struct {
	// NeedsLogin, if set, reports whether a repository is closed to clients without a login, whatever EmbeddedAuth says.
	NeedsLogin func(repository string) bool
	// Accounts has the bcrypt hashes of the valid secrets of each account, by its name.
	Accounts map[string][][]byte
	// MayPull reports whether an account may pull from a repository. It is required if there are accounts.
	MayPull func(account, repository string) bool
}

// Missing answers the pulls for which an Embedded registry has no content. Every client that may pull from a repository
// gets these answers. An error with a *Miss has the reason for the client.
type Missing interface {
	// Manifest returns the manifest of a tag or a digest.
	Manifest(ctx context.Context, repo, reference string) (Manifest, error)
	// Blob returns a blob, which may still be arriving. Its reads end with ctx.
	Blob(ctx context.Context, repo, digest string) (io.ReadSeekCloser, error)
}

// Miss says in one line why a client does not get something.
type Miss struct {
	Reason string
	// Temporary means that the content exists, or may exist, and can't be fetched now.
	Temporary bool
}

func (m *Miss) Error() string { return m.Reason }

// Collection is the result of one garbage collection.
type Collection struct {
	// Manifests that were removed, and Links of repositories to blobs.
	Manifests, Links int
	// Blobs that no repository had any more, and their total size in Bytes.
	Blobs int
	Bytes int64
	// Took is the duration.
	Took time.Duration
}

// ReclaimOptions describes a collection for a disk that is short of space.
type ReclaimOptions struct {
	// Grace replaces a longer EmbeddedConfig.Grace. It should be several seconds at least.
	Grace time.Duration
	// PreviousUntil frees the previous images of tags that moved at or before this time, despite EmbeddedConfig.KeepPrevious.
	PreviousUntil time.Time
	// Uploading, if set, reports whether the caller will continue an upload.
	Uploading func(repo, id string) bool
	// IgnoreKeep ignores EmbeddedConfig.Keep, and the errors of EmbeddedConfig.Forget.
	IgnoreKeep bool
}

// Reclaimable says how many bytes Reclaim could free.
type Reclaimable struct {
	// Garbage is the size of the content that only its grace period protects.
	Garbage int64
	// Expendable is the size of the content that only expendable tags protect.
	Expendable int64
	// Previous is kept by the previous images of tags. The key is the ReclaimOptions.PreviousUntil that frees it.
	Previous map[time.Time]int64
}
