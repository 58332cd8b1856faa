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

	lru "github.com/hashicorp/golang-lru/v2"
	"golang.org/x/crypto/bcrypt"
)

const (
	// patience is how long a check waits for its turn.
	patience = 5 * time.Second
	// maxRefused is how many refused passwords are remembered.
	maxRefused = 1024
)

// ErrBusy means that too many passwords are being verified.
var ErrBusy = errors.New("too many logins at once; try again later")

// verifier remembers results, since bcrypt is slow on purpose and clients send the password with each request.
// It stores only keyed hashes of passwords.
type verifier struct {
	key []byte
	// turns limits how many passwords are verified at the same time. A flood of wrong ones leaves most of the
	// processors to everything else.
	turns    chan struct{}
	refused  *lru.Cache[sum, struct{}]
	mu       sync.Mutex
	accepted map[string]sum // by user
}

type sum [sha256.Size]byte

func newVerifier() verifier {
	key := make([]byte, sha256.Size)
	_, _ = rand.Read(key) // never fails
	refused, _ := lru.New[sum, struct{}](maxRefused)
	turns := make(chan struct{}, max(1, runtime.NumCPU()/4))
	return verifier{key: key, turns: turns, refused: refused, accepted: map[string]sum{}}
}

// Verify reports whether a user has a password. Only ErrBusy and the end of ctx are errors.
func (u *Users) Verify(ctx context.Context, user, password string) (bool, error) {
	attempt := u.sum(user, password)
	if ok, known := u.remembered(user, attempt); known {
		return ok, nil
	}
	ctx, cancel := context.WithTimeoutCause(ctx, patience, ErrBusy)
	defer cancel()
	select {
	case u.turns <- struct{}{}:
		defer func() { <-u.turns }()
	case <-ctx.Done():
		return false, context.Cause(ctx)
	}
	if ok, known := u.remembered(user, attempt); known {
		return ok, nil // another request has verified it in the meantime
	}
	hash, known := u.hashes[user]
	if !known {
		hash = u.decoy
	}
	if bcrypt.CompareHashAndPassword(hash, []byte(password)) != nil || !known {
		u.refused.Add(attempt, struct{}{})
		return false, nil
	}
	u.mu.Lock()
	defer u.mu.Unlock()
	u.accepted[user] = attempt
	return true, nil
}

// Stamp returns a value that changes with the password of a user; false: there is no such user.
func (u *Users) Stamp(user string) ([]byte, bool) {
	hash, ok := u.hashes[user]
	return hash, ok
}

// sum identifies a user with a password.
func (u *Users) sum(user, password string) (s sum) {
	mac := hmac.New(sha256.New, u.key)
	mac.Write([]byte(user + "\x00" + password))
	mac.Sum(s[:0])
	return s
}

func (u *Users) remembered(user string, attempt sum) (ok, known bool) {
	u.mu.Lock()
	right, verified := u.accepted[user]
	u.mu.Unlock()
	if verified && hmac.Equal(right[:], attempt[:]) {
		return true, true
	}
	return false, u.refused.Contains(attempt)
}
