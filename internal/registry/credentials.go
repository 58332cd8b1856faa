package registry

import (
	"fmt"
	"net/http"
	"slices"
	"strings"
	"sync"
	"time"

	"github.com/google/go-containerregistry/pkg/authn"
	"github.com/google/go-containerregistry/pkg/name"
)

// loginWaits are the times for which a password is not sent after the first, second and later refusals in a row.
type loginWaits struct {
	// early comes first if the password has worked before, since whatever checks it may only be restarting.
	early []time.Duration
	// usual follows. Its last time repeats.
	usual []time.Duration
}

var (
	// userWaits allow four logins in half an hour. Directories typically lock an account after five.
	userWaits = loginWaits{
		early: []time.Duration{20 * time.Second},
		usual: []time.Duration{5 * time.Minute, 10 * time.Minute, 15 * time.Minute},
	}
	// robotWaits are for a robot account of Harbor, which is never locked.
	robotWaits = loginWaits{
		early: []time.Duration{5 * time.Second, 20 * time.Second},
		usual: []time.Duration{time.Minute},
	}
)

const (
	// deniedCheckInterval is the minimum time between two logins that check whether a 403 is about the password: most
	// are about missing rights.
	deniedCheckInterval = 5 * time.Minute
	// While credentials are refused, they are read again for each request. If reading takes longer than
	// slowLoadThreshold, as with a helper of Docker, it is not repeated for slowLoadPauseFactor times as long.
	slowLoadThreshold   = 10 * time.Millisecond
	slowLoadPauseFactor = 20
)

// credentials are what is sent to the registry and its token service, and whether they are accepted. While
// they are refused, nothing is sent. It is safe for concurrent use.
type credentials struct {
	load func() (authn.AuthConfig, error)
	// passwordWritten is Config.PasswordWritten, or nil.
	passwordWritten func() time.Time
	// isRobot: they are those of a robot account of Harbor.
	isRobot bool
	// secrets in the loaded credentials, and the tokens issued for them.
	secrets secrets

	mu     sync.Mutex
	loaded bool
	config authn.AuthConfig
	// generation counts the changes of config.
	generation int
	// loginsStarted counts the logins that were started; accepted is the number of the last successful one with
	// config.
	loginsStarted, lastAcceptedLogin int
	// refusal of config; refusals counts them. The next login is at until, or when config changes, which is
	// checked at nextLoad.
	refusal             *Error
	refusalCount        int
	nextLogin, nextLoad time.Time
	// everAccepted reports whether config was ever accepted.
	everAccepted bool
	// nextProbe and retriedEarly are for a refusal during an outage of Harbor; see checkOutage.
	nextProbe    time.Time
	retriedEarly bool
	// writtenAtLastLogin is what written returned before the last login.
	writtenAtLastLogin time.Time
	// lastDeniedCheck is when a 403 last led to a login with config.
	lastDeniedCheck time.Time
}

func newCredentials(cfg Config, reg name.Registry) *credentials {
	if cfg.Username == "" {
		return &credentials{load: func() (authn.AuthConfig, error) {
			auth, err := authn.DefaultKeychain.Resolve(reg)
			if err != nil {
				return authn.AuthConfig{}, fmt.Errorf("reading the docker configuration: %w: %w", err,
					ErrUnauthorized)
			}
			config, err := auth.Authorization()
			if err != nil {
				return authn.AuthConfig{}, fmt.Errorf("reading the docker configuration: %w: %w", err,
					ErrUnauthorized)
			}
			return *config, nil
		}}
	}
	isRobot := cfg.Type == TypeHarbor && strings.HasPrefix(cfg.Username, "robot$")
	return &credentials{
		passwordWritten: cfg.PasswordWritten,
		isRobot:         isRobot,
		load: func() (authn.AuthConfig, error) {
			config := authn.AuthConfig{Username: cfg.Username}
			if cfg.Password != nil {
				password, err := cfg.Password()
				if err != nil {
					return config, fmt.Errorf("reading the registry's password: %w: %w", err, ErrUnauthorized)
				}
				config.Password = password
			}
			return config, nil
		},
	}
}

// Authorization implements authn.Authenticator. Everything that sends the password calls it, so none is sent
// while the password is refused.
func (c *credentials) Authorization() (*authn.AuthConfig, error) {
	c.mu.Lock()
	defer c.mu.Unlock()
	if err := c.ensureLoaded(); err != nil {
		return nil, err
	}
	if c.refusal != nil {
		return nil, c.copyRefusal()
	}
	config := c.config
	return &config, nil
}

// ensureLoaded loads the credentials if that hasn't been done. c.mu is held.
func (c *credentials) ensureLoaded() error {
	if c.loaded {
		return nil
	}
	config, err := c.load()
	if err == nil {
		c.set(config)
	}
	return err
}

// set sets the credentials, and reports whether they changed. c.mu is held.
func (c *credentials) set(config authn.AuthConfig) (changed bool) {
	// A password file that is being written may be empty for a moment.
	unfinished := c.loaded && config.Password == "" && config.Username != "" &&
		config.Username == c.config.Username
	if c.loaded && config == c.config || unfinished {
		return false
	}
	changed = c.loaded
	c.loaded = true
	c.config = config
	c.generation++
	c.lastAcceptedLogin = 0
	c.refusal = nil
	c.refusalCount = 0
	c.lastDeniedCheck = time.Time{}
	c.everAccepted = false
	c.retriedEarly = false
	c.secrets.add(config)
	return changed
}

// reload reads the credentials again, and reports whether they differ from those of a generation.
func (c *credentials) reload(generation int) (changed bool, err error) {
	c.mu.Lock()
	defer c.mu.Unlock()
	config, err := c.load()
	if err != nil {
		return false, err
	}
	c.set(config)
	return c.generation != generation, nil
}

// loginState is the state of the credentials when a request begins.
type loginState struct {
	generation, loginsStarted int
	// accepted: a login with them succeeded after the required one.
	accepted bool
}

// state reports whether a login that was started after a given one has succeeded. While the credentials are
// refused, it returns the refusal; it also reads them again then, and uses changed ones immediately.
func (c *credentials) state(afterLogin int) (loginState, error) {
	c.mu.Lock()
	defer c.mu.Unlock()
	if err := c.ensureLoaded(); err != nil {
		return loginState{}, err
	}
	now := time.Now()
	if c.refusal != nil && now.After(c.nextLoad) {
		config, err := c.load()
		if err == nil {
			c.set(config)
		}
		if c.passwordWritten != nil && !c.passwordWritten().Equal(c.writtenAtLastLogin) {
			c.nextLogin = now
		}
		if took := time.Since(now); took > slowLoadThreshold {
			c.nextLoad = time.Now().Add(slowLoadPauseFactor * took)
		}
	}
	if c.refusal != nil && now.Before(c.nextLogin) {
		return loginState{}, c.copyRefusal()
	}
	anonymous := c.config == authn.AuthConfig{}
	return loginState{c.generation, c.loginsStarted, anonymous || c.lastAcceptedLogin > afterLogin}, nil
}

// copyRefusal returns a copy of the refusal. c.mu is held.
func (c *credentials) copyRefusal() *Error {
	e := *c.refusal
	return &e
}

// loginCount returns the number of logins that were started.
func (c *credentials) loginCount() int {
	c.mu.Lock()
	defer c.mu.Unlock()
	return c.loginsStarted
}

// startLogin starts a login, which sends credentials that were refused before.
func (c *credentials) startLogin() loginState {
	c.mu.Lock()
	defer c.mu.Unlock()
	c.loginsStarted++
	c.refusal = nil
	if c.passwordWritten != nil {
		c.writtenAtLastLogin = c.passwordWritten()
	}
	return loginState{generation: c.generation, loginsStarted: c.loginsStarted}
}

// recordAccepted records a successful login.
func (c *credentials) recordAccepted(state loginState) {
	c.mu.Lock()
	defer c.mu.Unlock()
	if c.generation == state.generation {
		c.lastAcceptedLogin = max(c.lastAcceptedLogin, state.loginsStarted)
		c.refusalCount = 0
		c.everAccepted = true
		c.retriedEarly = false
	}
}

// recordRefused records a refused login, and returns the error for all requests until the next one. kind is
// ErrUnauthorized, or ErrUnavailable if the registry could not check the credentials.
func (c *credentials) recordRefused(state loginState, e *Error, kind error) *Error {
	c.mu.Lock()
	defer c.mu.Unlock()
	refusal := *e
	refusal.kind = kind
	if c.generation != state.generation {
		return &refusal
	}
	c.nextLogin = time.Now().Add(c.nextWait())
	c.nextProbe = time.Now().Add(probeInterval)
	if kind == ErrUnauthorized {
		refusal.NextLogin = c.nextLogin
	}
	c.refusalCount++
	c.lastAcceptedLogin = 0
	c.refusal = &refusal
	return &refusal
}

// nextWait returns how long the credentials are not sent after another refusal. c.mu is held.
func (c *credentials) nextWait() time.Duration {
	schedule := userWaits
	if c.isRobot {
		schedule = robotWaits
	}
	waits := schedule.usual
	if c.everAccepted {
		waits = slices.Concat(schedule.early, schedule.usual)
	}
	return waits[min(c.refusalCount, len(waits)-1)]
}

// needsLoginCheck reports whether a request may have been refused because of the credentials, so that a login
// must check them. For refusals because of missing rights it returns true only once in some minutes.
func (c *credentials) needsLoginCheck(state loginState, e *Error) bool {
	c.mu.Lock()
	defer c.mu.Unlock()
	switch {
	case e.Status == http.StatusUnauthorized:
		return !e.isUnknownHarborPath()
	case e.Status != http.StatusForbidden || !e.sentPassword || e.Is(ErrQuota) || e.Is(ErrReadOnly) ||
		e.Is(ErrProxyCache) || e.Is(ErrImmutable):
		return false
	case c.generation != state.generation || e.messageHas("expired"):
		return true
	case time.Since(c.lastDeniedCheck) < deniedCheckInterval:
		return false
	}
	c.lastDeniedCheck = time.Now()
	return true
}
