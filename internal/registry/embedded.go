package registry

import (
	"context"
	"crypto/tls"
	"io"
	"time"
)

// This file declares the types that the parts of the agent exchange with the embedded registry, which is the
// type Embedded of pkg/registry. They are declared here so that those parts need not link the server.

// SpoolRepository stands for the agent's spool as the source of a mount. An Embedded registry then takes the blob's
// file out of the spool. Only the clients that Embedded.Client returns can mount from it.
const SpoolRepository = "fanout/spool"

// EmbeddedAuth defines who may use an Embedded registry. The clients that Embedded.Client returns need no
// login.
type EmbeddedAuth struct {
	// Htpasswd is the path of a file with users and bcrypt hashes, as "htpasswd -B" writes it. These users may
	// do everything, unless MayPush is set. The file is read again when it changes. If the path is empty, there are
	// no such users.
	Htpasswd string
	// AnonymousPull allows pulls without credentials, and also with wrong credentials.
	AnonymousPull bool
	// Certificate, if set, authorizes clients that present a certificate instead of a password. It must verify
	// the certificate. It returns nil if the client may pull from the repository or, if push is true, may push
	// and delete there. repository is empty for a request that concerns no repository. The server's TLS
	// configuration must ask clients for certificates.
	Certificate func(cs tls.ConnectionState, repository string, push bool) error
	// CertificateName, if set, returns the name of the user whose certificate Certificate has accepted.
	// Notifications name that user.
	CertificateName func(cs tls.ConnectionState) string
	// MayPush, if set, returns nil if a user of Htpasswd may push and delete in a repository. Otherwise the client
	// gets the text of the error. If that error wraps ErrUnavailable, the client is told to try again.
	MayPush func(user, repository string) error
}

// EmbeddedPulls restricts who may pull from an Embedded registry, and defines accounts that may only pull.
type EmbeddedPulls struct {
	// NeedsLogin, if set, reports whether a repository is closed to clients without a login. It takes
	// precedence over EmbeddedAuth.
	NeedsLogin func(repository string) bool
	// Accounts maps the name of each account to the bcrypt hashes of its valid secrets.
	Accounts map[string][][]byte
	// MayPull reports whether an account may pull from a repository. It is required if there are accounts.
	MayPull func(account, repository string) bool
}

// Missing is a source for content that an Embedded registry does not have. The registry asks it when a client
// pulls such content. Every client that may pull from a repository gets this content. If a method returns an
// error that contains a *Miss, the client gets its reason.
type Missing interface {
	// Manifest returns the manifest of a tag or a digest.
	Manifest(ctx context.Context, repo, reference string) (Manifest, error)
	// Blob returns a reader for a blob, which may still be arriving. Reads stop when ctx ends.
	Blob(ctx context.Context, repo, digest string) (io.ReadSeekCloser, error)
}

// Miss is an error that explains to a client why it does not get a manifest or a blob.
type Miss struct {
	// Reason is the explanation, in one line.
	Reason string
	// Temporary is true if the content exists or may exist, but can't be fetched now.
	Temporary bool
}

func (m *Miss) Error() string { return m.Reason }

// Collection is the result of one garbage collection.
type Collection struct {
	// Manifests is the number of removed manifests. Links is the number of removed links from repositories to
	// blobs.
	Manifests, Links int
	// Blobs is the number of blobs that were removed because no repository had them any more. Bytes is their
	// total size.
	Blobs int
	Bytes int64
	// Took is how long the collection ran.
	Took time.Duration
}

// ReclaimOptions configures Embedded.Reclaim, which is a garbage collection for a disk that is short of space.
type ReclaimOptions struct {
	// Grace is how long content must be unused before it is removed. It applies if it is shorter than
	// EmbeddedConfig.Grace, and should be at least several seconds.
	Grace time.Duration
	// PreviousUntil shortens the time for which the previous image of a tag is kept after the tag has moved
	// (EmbeddedConfig.KeepPrevious). If the tag has moved at or before PreviousUntil, that image is not kept.
	PreviousUntil time.Time
	// Uploading, if set, reports whether the caller will continue an upload, which is then not removed.
	Uploading func(repo, id string) bool
	// IgnoreKeep makes the collection also remove content that only the callback EmbeddedConfig.Keep protects.
	// The collection then also continues if EmbeddedConfig.Forget, which is called before each removal, fails.
	IgnoreKeep bool
}

// Reclaimable contains the numbers of bytes that Embedded.Reclaim could free.
type Reclaimable struct {
	// Garbage is the size of the content that nothing needs, but that has not been unused for long enough to
	// be removed.
	Garbage int64
	// Expendable is the size of the content that is protected only by tags that the caller is willing to
	// delete.
	Expendable int64
	// Previous has the sizes of the content that is kept only for the previous images of tags. Each key is the
	// value of ReclaimOptions.PreviousUntil that frees that content.
	Previous map[time.Time]int64
}
