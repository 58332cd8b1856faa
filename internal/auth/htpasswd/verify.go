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
	// queueTimeout is how long a check waits for its turn.
	queueTimeout = 5 * time.Second
	// maxRefused is how many refused passwords are remembered.
	maxRefused = 1024
)

// ErrBusy means that too many passwords are being verified.
var ErrBusy = errors.New("too many logins at once; try again later")

// verifier remembers results, since bcrypt is slow on purpose and clients send the password with each request.
// It stores only keyed hashes of passwords.
type verifier struct {
	key     []byte
	compare func(hash, password []byte) error
	// slots limits how many passwords are verified at the same time. A flood of wrong ones leaves most of the
	// processors to everything else.
	slots    chan struct{}
	refused  lru.Cache[fingerprint, struct{}]
	mu       sync.Mutex
	accepted map[string]fingerprint // by user and hash
}

type fingerprint [sha256.Size]byte

func newVerifier() verifier {
	key := make([]byte, sha256.Size)
	_, _ = rand.Read(key) // never fails
	refused := lru.New[fingerprint, struct{}](maxRefused)
	slots := make(chan struct{}, max(1, runtime.NumCPU()/4))
	return verifier{
		key:      key,
		compare:  bcrypt.CompareHashAndPassword,
		slots:    slots,
		refused:  refused,
		accepted: map[string]fingerprint{},
	}
}

// Verify returns the hash of a user's password, or nil if the user does not have that password. Only ErrBusy and the end
// of ctx are errors.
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
	if !u.Has(user) {
		_ = u.compare(u.decoy, []byte(password))
	}
	for _, hash := range u.hashes[user] {
		if u.compare(hash, []byte(password)) == nil {
			u.mu.Lock()
			defer u.mu.Unlock()
			u.accepted[user+":"+string(hash)] = attempt
			return hash, nil
		}
	}
	u.refused.Add(attempt, struct{}{})
	return nil, nil
}

// Hashes returns the hashes of a user's passwords.
func (u *Users) Hashes(user string) [][]byte { return u.hashes[user] }

// Has reports whether a user exists.
func (u *Users) Has(user string) bool { return len(u.hashes[user]) > 0 }

// fingerprintOf identifies a user with a password.
func (u *Users) fingerprintOf(user, password string) (s fingerprint) {
	mac := hmac.New(sha256.New, u.key)
	mac.Write([]byte(user + "\x00" + password))
	mac.Sum(s[:0])
	return s
}

// cachedResult returns the earlier result of Verify for an attempt, if there is one.
func (u *Users) cachedResult(user string, attempt fingerprint) (hash []byte, known bool) {
	u.mu.Lock()
	defer u.mu.Unlock()
	for _, hash := range u.hashes[user] {
		if accepted, verified := u.accepted[user+":"+string(hash)]; verified && hmac.Equal(accepted[:], attempt[:]) {
			return hash, true
		}
	}
	return nil, u.refused.Contains(attempt)
}
