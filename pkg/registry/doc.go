// Package registry is a client for one container registry. It lists, reads and resolves content, pushes blobs
// while they are still arriving, puts manifests with their original bytes, and handles the peculiarities of
// Harbor. It also parses the webhooks of Harbor and of the distribution registry, and walks the closure of a
// manifest, which is all content below it. The package also contains the embedded registry, a server that runs
// inside the agent: see [Embedded].
//
// The package is neither a cache nor a scheduler: it does not decide which content belongs in a registry, and it
// does not back off. A failed request returns an [*Error] with the registry's status, code, message and
// Retry-After, and the caller decides when to try again. The client itself only retries a broken connection for a
// short time, and restarts a lost upload session a bounded number of times.
//
// A [Client] is safe for concurrent use. Its methods, and the other aliased types, are described in
// [github.com/fanout-io/fanout/internal/registry].
//
// Invariants:
//
//   - PutManifest never changes bytes: it sends Manifest.Content, whose SHA-256 is Manifest.Digest.
//   - PushBlob succeeds only if the registry has accepted the digest.
//   - No method except PutManifest with a tag moves a tag. The only tag that is put implicitly is the
//     fallback referrers tag (see [IsFallbackTag]). Its list only grows, except that entries which the
//     registry reports as missing are removed.
//   - Credentials are sent to the configured host and to its token service, never to the target of a
//     redirect.
package registry
