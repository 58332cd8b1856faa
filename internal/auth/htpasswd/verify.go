package htpasswd

import (
	"context"
	"crypto/hmac"
	"crypto/rand"
	"crypto/sha256"
	"errors"
	"runtime"
	"sync"
	"time"

	"golang.org/x/crypto/bcrypt"

	"github.com/fanout-io/fanout/internal/lru"
)

const (
	// queueTimeout is how long Verify waits for a free slot before it returns ErrBusy.
	queueTimeout = 5 * time.Second
	// maxRefused is the number of refused attempts that are cached.
	maxRefused = 1024
)

// ErrBusy means that too many passwords are being verified.
var ErrBusy = errors.New("too many logins at once; try again later")

// verifier caches the results of password checks, since bcrypt is slow on purpose and clients send the
// password with each request. It stores only fingerprints, never the passwords. Users embeds a verifier, and adds
// the hashes of each user's passwords.
type verifier struct {
	// key is the random HMAC key of the fingerprints.
	key []byte
	// compare is bcrypt.CompareHashAndPassword, unless a test replaces it.
	compare func(hash, password []byte) error
	// slots is a semaphore that limits how many passwords are verified at the same time. So a flood of wrong
	// passwords leaves most of the processors free for other work.
	slots chan struct{}
	// refused contains the most recent attempts with a wrong password or an unknown user.
	refused lru.Cache[fingerprint, struct{}]

	// mu guards accepted.
	mu sync.Mutex
	// accepted maps "USER:HASH" to the fingerprint of the password that matched this hash.
	accepted map[string]fingerprint
}

// fingerprint identifies an attempt to log in. It is an HMAC of the user's name and the password.
type fingerprint [sha256.Size]byte

func newVerifier() verifier {
	key := make([]byte, sha256.Size)
	_, _ = rand.Read(key) // never fails

	refused := lru.New[fingerprint, struct{}](maxRefused)
	// Password checks may use a quarter of the processors.
	slots := make(chan struct{}, max(1, runtime.NumCPU()/4))
	return verifier{
		key:      key,
		compare:  bcrypt.CompareHashAndPassword,
		slots:    slots,
		refused:  refused,
		accepted: map[string]fingerprint{},
	}
}

// Verify checks a user's password, and returns the hash that the password matches. If the password is wrong or
// the user is unknown, it returns nil and no error. An error means that the password was not checked: ErrBusy
// if no slot became free within queueTimeout, or the cause of ctx if ctx ended before that.
func (u *Users) Verify(ctx context.Context, user, password string) (hash []byte, _ error) {
	attempt := u.fingerprintOf(user, password)
	if hash, known := u.cachedResult(user, attempt); known {
		return hash, nil
	}

	ctx, cancel := context.WithTimeoutCause(ctx, queueTimeout, ErrBusy)
	defer cancel()
	select {
	case u.slots <- struct{}{}:
		defer func() { <-u.slots }()
	case <-ctx.Done():
		return nil, context.Cause(ctx)
	}

	if hash, known := u.cachedResult(user, attempt); known {
		return hash, nil // another request has verified it in the meantime
	}

	hash, matches := u.findMatchingHash(user, password)
	if !matches {
		u.refused.Add(attempt, struct{}{})
		return nil, nil // a refusal is not an error
	}
	u.cacheAccepted(user, hash, attempt)
	return hash, nil
}

// findMatchingHash runs bcrypt to find the hash of a user that a password matches.
func (u *Users) findMatchingHash(user, password string) (hash []byte, matches bool) {
	// Spend as much time on an unknown user as on a wrong password, so that the response time does not reveal
	// which users exist.
	if !u.Has(user) {
		_ = u.compare(u.decoy, []byte(password)) // decoy is another user's hash, so the result must not count
		return nil, false
	}

	for _, hash := range u.hashes[user] {
		if u.compare(hash, []byte(password)) == nil {
			return hash, true
		}
	}
	return nil, false
}

// Hashes returns the hashes of a user's passwords.
func (u *Users) Hashes(user string) [][]byte { return u.hashes[user] }

// Has reports whether a user exists.
func (u *Users) Has(user string) bool { return len(u.hashes[user]) > 0 }

// fingerprintOf returns the fingerprint of an attempt to log in with this user and password.
func (u *Users) fingerprintOf(user, password string) (result fingerprint) {
	mac := hmac.New(sha256.New, u.key)
	mac.Write([]byte(user + "\x00" + password))
	mac.Sum(result[:0])
	return result
}

// cacheAccepted records that the password of an attempt matches one of the user's hashes.
func (u *Users) cacheAccepted(user string, hash []byte, attempt fingerprint) {
	u.mu.Lock()
	defer u.mu.Unlock()
	u.accepted[user+":"+string(hash)] = attempt
}

// cachedResult returns the earlier result of Verify for an attempt. known is false if the cache has no result.
// If the attempt was refused, known is true and hash is nil.
func (u *Users) cachedResult(user string, attempt fingerprint) (hash []byte, known bool) {
	u.mu.Lock()
	defer u.mu.Unlock()

	for _, hash := range u.hashes[user] {
		accepted, verified := u.accepted[user+":"+string(hash)]
		if verified && hmac.Equal(accepted[:], attempt[:]) {
			return hash, true
		}
	}
	return nil, u.refused.Contains(attempt)
}
