package htpasswd

import (
	"bytes"
	"context"
	"errors"
	"strings"
	"sync"
	"sync/atomic"
	"testing"
	"testing/synctest"

	"golang.org/x/crypto/bcrypt"
)

// alice is a line as "htpasswd -nbB alice secret" writes it.
const alice = "alice:$2y$05$RblEHmdWlLS01Yi.QCXnnOggouLOMJnjTT0lsY/VtY.9flIMhciym"

func parse(t *testing.T, text string) *Users {
	t.Helper()
	u, err := Parse("users", []byte(text))
	if err != nil {
		t.Fatal(err)
	}
	return u
}

func line(t *testing.T, user, password string) string {
	t.Helper()
	hash, err := bcrypt.GenerateFromPassword([]byte(password), bcrypt.MinCost)
	if err != nil {
		t.Fatal(err)
	}
	return user + ":" + string(hash) + "\n"
}

func TestVerify(t *testing.T) {
	t.Parallel()
	u := parse(t, "# users\n\r\n"+alice+"\r\n"+line(t, "bob", "päss:word"))
	for _, tt := range []struct {
		user, password string
		want           bool
	}{
		{"alice", "secret", true}, {"alice", "Secret", false}, {"alice", "", false}, {"alice", "secret", true},
		{"bob", "päss:word", true}, {"bob", "secret", false}, {"carol", "secret", false}, {"", "", false},
		{"alice\x00secret", "", false}, {"alice", "Secret", false},
	} {
		if got, err := u.Verify(t.Context(), tt.user, tt.password); (got != nil) != tt.want || err != nil {
			t.Errorf("%q with %q: %v, %v", tt.user, tt.password, got, err)
		}
	}
}

// TestVerify_Flood: while wrong passwords keep all turns, known users and known mistakes are answered, and
// others are told to come back.
func TestVerify_Flood(t *testing.T) {
	t.Parallel()
	synctest.Test(t, func(t *testing.T) {
		u := parse(t, line(t, "bob", "secret")+line(t, "carol", "secret"))
		u.slots = make(chan struct{}, 1)
		check := func(user, password string, want bool, wantErr error) {
			t.Helper()
			if got, err := u.Verify(t.Context(), user, password); (got != nil) != want || !errors.Is(err, wantErr) {
				t.Errorf("%s with %s: %v, %v", user, password, got, err)
			}
		}
		check("bob", "secret", true, nil)
		check("bob", "wrong", false, nil)
		u.slots <- struct{}{}
		check("bob", "secret", true, nil)
		check("bob", "wrong", false, nil)
		check("carol", "secret", false, ErrBusy)
		ctx, cancel := context.WithCancel(t.Context())
		cancel()
		if _, err := u.Verify(ctx, "carol", "secret"); !errors.Is(err, context.Canceled) {
			t.Errorf("a client that has left: %v", err)
		}
		<-u.slots
		check("carol", "secret", true, nil)
	})
}

// TestVerify_Bounded: the memory for refused passwords is limited.
func TestVerify_Bounded(t *testing.T) {
	t.Parallel()
	u := parse(t, line(t, "bob", "secret"))
	for i := range 2 * maxRefused {
		u.refused.Add(fingerprint{byte(i), byte(i >> 8)}, struct{}{})
	}
	if n := u.refused.Len(); n != maxRefused {
		t.Errorf("%d refused passwords are remembered", n)
	}
}

func TestParse_NoUsers(t *testing.T) {
	u, err := Parse("users", nil)
	if err != nil {
		t.Fatal(err)
	}
	if hash, err := u.Verify(t.Context(), "", ""); hash != nil || err != nil {
		t.Errorf("got %q, %v; want a refusal", hash, err)
	}
}

func TestParse_Errors(t *testing.T) {
	t.Parallel()
	for _, tt := range []struct{ name, text, want string }{
		{"no colon", alice + "\nbob\n", "users:2: is not NAME:HASH"},
		{"no name", ":x", "users:1: is not NAME:HASH"},
		{"MD5", "bob:$apr1$x$y", "users:1: the password of bob is an MD5 hash, which is not safe enough; write it again with: htpasswd -B users bob"},
		{"SHA-1", "bob:{SHA}W6ph5Mm5Pz8GgiULbPgzG37mj9g=", "is a SHA-1 hash"},
		{"SHA-512", "bob:$6$x$y", "is a SHA-512 hash"},
		{"plain text", "bob:secret", "is not a bcrypt hash"},
		{"cut off", alice[:40], "users:1: the bcrypt hash of alice is not complete"},
		{"too slow", strings.Replace(alice, "$05$", "$17$", 1), "users:1: the hash of alice has cost 17"},
		{"twice", alice + "\n\n" + alice, "users:3: alice is also in line 1; remove one of the two"},
		{"all lines", "bob\ncarol\n", "users:2: "},
	} {
		if _, err := Parse("users", []byte(tt.text)); err == nil || !strings.Contains(err.Error(), tt.want) {
			t.Errorf("%s: %v, want %q", tt.name, err, tt.want)
		}
	}
}

func FuzzParse(f *testing.F) {
	for _, text := range []string{alice, "", "a:b", "\xff\xfea\x00:\x00", "a:$2y$99$"} {
		f.Add([]byte(text))
	}
	f.Fuzz(func(t *testing.T, text []byte) {
		if u, err := Parse("users", text); err == nil && len(u.hashes) > 0 && u.decoy == nil {
			t.Error("accepted without a decoy")
		}
	})
}

// TestVerify_ManyAtOnce: nodes that start together, with either of two secrets or with an old one, cost a few hashes in all,
// and not one for each request.
func TestVerify_ManyAtOnce(t *testing.T) {
	var hashes [][]byte
	for _, secret := range []string{"first", "second"} {
		hash, err := bcrypt.GenerateFromPassword([]byte(secret), bcrypt.MinCost)
		if err != nil {
			t.Fatal(err)
		}
		hashes = append(hashes, hash)
	}
	u := New(map[string][][]byte{"nodes": append(hashes, []byte("not a hash"))})
	u.slots = make(chan struct{}, 1) // whatever the machine has
	var compared atomic.Int32
	u.compare = func(hash, password []byte) error {
		compared.Add(1)
		return bcrypt.CompareHashAndPassword(hash, password)
	}
	var nodes sync.WaitGroup
	for range 100 {
		for secret, want := range map[string][]byte{"first": hashes[0], "second": hashes[1], "old": nil} {
			nodes.Go(func() {
				if got, err := u.Verify(t.Context(), "nodes", secret); !bytes.Equal(got, want) || err != nil {
					t.Errorf("%s: got %q, %v", secret, got, err)
				}
			})
		}
	}
	nodes.Wait()
	if got := compared.Load(); got != 1+2+2 {
		t.Errorf("%d hashes were computed", got)
	}
}
