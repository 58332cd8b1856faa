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

// loginWaits is a schedule of the times for which a refused password is not sent again. The first time applies
// after the first refusal, the second time after the second refusal in a row, and so on.
type loginWaits struct {
	// early starts the schedule if the password has worked before, because the service that checks passwords
	// may only be restarting.
	early []time.Duration
	// usual is the rest of the schedule. Its last time repeats.
	usual []time.Duration
}

var (
	// userWaits is the schedule for an ordinary account. It allows four logins in half an hour, because user
	// directories typically lock an account after five failed logins.
	userWaits = loginWaits{
		early: []time.Duration{20 * time.Second},
		usual: []time.Duration{5 * time.Minute, 10 * time.Minute, 15 * time.Minute},
	}

	// robotWaits is the schedule for a robot account of Harbor, which is never locked.
	robotWaits = loginWaits{
		early: []time.Duration{5 * time.Second, 20 * time.Second},
		usual: []time.Duration{time.Minute},
	}
)

const (
	// deniedCheckInterval is the minimum time between two logins that check whether a 403 was caused by the
	// password. Most responses with that status are caused by missing rights.
	deniedCheckInterval = 5 * time.Minute

	// While the credentials are refused, they are loaded again for each request. If loading takes longer than
	// slowLoadThreshold, as it does with a credential helper of Docker, the next load waits for
	// slowLoadPauseFactor times that duration.
	slowLoadThreshold   = 10 * time.Millisecond
	slowLoadPauseFactor = 20
)

// credentials holds the credentials for the registry and its token service, and tracks whether the registry
// accepts them. It is safe for concurrent use.
//
// A login is a request that only checks the credentials. Other requests wait for a successful login, so that a
// wrong password is not sent many times and does not lock the account. The credentials are in one of three
// states:
//
//   - Unchecked: refusal is nil and lastAcceptedLogin is 0. The next request starts a login.
//   - Accepted: lastAcceptedLogin is positive. Requests are sent.
//   - Refused: refusal is set. Requests fail with it until nextLogin, and then one of them starts a login.
//
// When the user name or the password changes, the credentials are unchecked again.
type credentials struct {
	// load reads the current credentials from their source.
	load func() (authn.AuthConfig, error)
	// passwordWritten is Config.PasswordWritten. It may be nil.
	passwordWritten func() time.Time
	// isRobot is true for a robot account of Harbor.
	isRobot bool
	// secrets collects the loaded passwords and the tokens issued for them, to redact them in error messages.
	secrets secrets

	// mu guards all fields below.
	mu     sync.Mutex
	loaded bool
	// config is the current credentials. It is valid once loaded is true.
	config authn.AuthConfig
	// generation counts the changes of config. It shows whether the result of a login or a request still
	// concerns the current credentials.
	generation int

	// loginsStarted counts the logins that were started, and so gives each login a number.
	loginsStarted int
	// lastAcceptedLogin is the number of the last successful login with config. It is 0 if there was none, or if
	// config was refused afterwards.
	lastAcceptedLogin int
	// everAccepted is true if config was ever accepted.
	everAccepted bool
	// writtenAtLastLogin is when the password had last been stored, as seen at the start of the last login.
	writtenAtLastLogin time.Time
	// lastDeniedCheck is when a 403 last led to a login with config.
	lastDeniedCheck time.Time

	// refusal is the error of the last login if that was refused, and nil otherwise.
	refusal *Error
	// refusalCount is the number of refusals of config in a row.
	refusalCount int
	// nextLogin is when the refused config may be sent again. Changed credentials are sent at once.
	nextLogin time.Time
	// nextLoad is the earliest time at which refused credentials are loaded again, to find a change.
	nextLoad time.Time

	// The last two fields apply if a login was refused only because Harbor could not check passwords, for
	// example while its database was down. nextOutageProbe is the earliest time to check whether that outage
	// is over. retriedEarly is true once the end of an outage has shortened the wait for the next login.
	nextOutageProbe time.Time
	retriedEarly    bool
}

// newCredentials returns the credentials of cfg. If cfg has no user name, they come from Docker's
// configuration for reg. They are loaded when they are first needed.
func newCredentials(cfg Config, reg name.Registry) *credentials {
	if cfg.Username == "" {
		return &credentials{load: func() (authn.AuthConfig, error) { return loadDockerCredentials(reg) }}
	}

	isRobot := cfg.Type == TypeHarbor && strings.HasPrefix(cfg.Username, "robot$")
	return &credentials{
		passwordWritten: cfg.PasswordWritten,
		isRobot:         isRobot,
		load:            func() (authn.AuthConfig, error) { return loadConfiguredCredentials(cfg) },
	}
}

// loadDockerCredentials reads the credentials for reg from Docker's configuration.
func loadDockerCredentials(reg name.Registry) (authn.AuthConfig, error) {
	auth, err := authn.DefaultKeychain.Resolve(reg)
	if err != nil {
		return authn.AuthConfig{}, fmt.Errorf("reading the docker configuration: %w: %w", err, ErrUnauthorized)
	}

	config, err := auth.Authorization()
	if err != nil {
		return authn.AuthConfig{}, fmt.Errorf("reading the docker configuration: %w: %w", err, ErrUnauthorized)
	}
	return *config, nil
}

// loadConfiguredCredentials returns the user name of cfg with its current password, if it has one.
func loadConfiguredCredentials(cfg Config) (authn.AuthConfig, error) {
	config := authn.AuthConfig{Username: cfg.Username}
	if cfg.Password == nil {
		return config, nil
	}

	password, err := cfg.Password()
	if err != nil {
		return config, fmt.Errorf("reading the registry's password: %w: %w", err, ErrUnauthorized)
	}
	config.Password = password
	return config, nil
}

// Authorization implements authn.Authenticator. Every transport that sends the password gets it here. While
// the password is refused, Authorization returns the refusal, so nothing can send the password.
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

// ensureLoaded loads the credentials unless they are already loaded. c.mu must be held.
func (c *credentials) ensureLoaded() error {
	if c.loaded {
		return nil
	}
	config, err := c.load()
	if err != nil {
		return err
	}
	c.set(config)
	return nil
}

// set stores credentials that were just loaded. If they are new, they begin a new generation, which is
// unchecked. c.mu must be held.
func (c *credentials) set(config authn.AuthConfig) {
	if c.loaded && !c.isChange(config) {
		return
	}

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
}

// isChange reports whether config must replace the current credentials. c.mu must be held.
func (c *credentials) isChange(config authn.AuthConfig) bool {
	isSameUser := config.Username != "" && config.Username == c.config.Username
	if isSameUser && config.Password == "" {
		return false // A password file is empty for a moment while it is being written.
	}
	return config != c.config
}

// reload loads the credentials again, and reports whether they have changed since the given generation.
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

// loginState is a snapshot of the credentials' counters, taken when a request or a login begins. When that
// ends, the snapshot shows what has happened in the meantime.
type loginState struct {
	// generation identifies the credentials that were current.
	generation int
	// loginsStarted is the number of the newest login. In the result of startLogin, that is the login itself.
	loginsStarted int
	// accepted is true if a request may be sent without another login. See refreshState.
	accepted bool
}

// refreshState loads the credentials if necessary, and returns the current loginState. While the credentials
// are refused and the wait for the next login is not over, it returns the refusal as its error.
//
// The state is accepted if a login with a number greater than afterLogin has succeeded, or if there are no
// credentials to check. Logins are numbered from 1, so with afterLogin 0 any successful login counts.
func (c *credentials) refreshState(afterLogin int) (loginState, error) {
	c.mu.Lock()
	defer c.mu.Unlock()

	if err := c.ensureLoaded(); err != nil {
		return loginState{}, err
	}

	now := time.Now()
	if c.refusal != nil && now.After(c.nextLoad) {
		c.reloadRefused(now) // This may clear the refusal, or end the wait.
	}
	if c.refusal != nil && now.Before(c.nextLogin) {
		return loginState{}, c.copyRefusal()
	}

	anonymous := c.config == authn.AuthConfig{}
	return loginState{
		generation:    c.generation,
		loginsStarted: c.loginsStarted,
		accepted:      anonymous || c.lastAcceptedLogin > afterLogin,
	}, nil
}

// reloadRefused loads the refused credentials again, to find out whether somebody has repaired them. c.mu must
// be held.
func (c *credentials) reloadRefused(now time.Time) {
	// Changed credentials clear the refusal. If loading fails, the refusal stays.
	if config, err := c.load(); err == nil {
		c.set(config)
	}

	// If the password was stored again, the account may have been repaired, so allow the next login now.
	if c.passwordWritten != nil && !c.passwordWritten().Equal(c.writtenAtLastLogin) {
		c.nextLogin = now
	}

	// A slow source must not delay every request.
	if took := time.Since(now); took > slowLoadThreshold {
		c.nextLoad = time.Now().Add(slowLoadPauseFactor * took)
	}
}

// copyRefusal returns a copy of c.refusal, which must not be nil. c.mu must be held.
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

// startLogin records the start of a login, and returns the state to pass to recordAccepted or recordRefused.
// It clears the last refusal, so that the login can send credentials that were refused before.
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

// recordAccepted records a successful login. It does nothing if the credentials have changed since the login
// began.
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

// recordRefused records a refused login, and returns the error with which all requests fail until the next
// login. kind is ErrUnauthorized, or ErrUnavailable if the registry could not check the credentials. If the
// credentials have changed since the login began, it only returns the error.
func (c *credentials) recordRefused(state loginState, e *Error, kind error) *Error {
	c.mu.Lock()
	defer c.mu.Unlock()

	refusal := *e
	refusal.kind = kind
	if c.generation != state.generation {
		return &refusal
	}

	c.nextLogin = time.Now().Add(c.waitAfterRefusal())
	c.nextOutageProbe = time.Now().Add(probeInterval)
	// An error with NextLogin tells the user that the password is refused, which is not known during an outage.
	if kind == ErrUnauthorized {
		refusal.NextLogin = c.nextLogin
	}

	c.refusalCount++
	c.lastAcceptedLogin = 0
	c.refusal = &refusal
	return &refusal
}

// waitAfterRefusal returns how long the credentials must not be sent if they are refused now. c.mu must be held.
func (c *credentials) waitAfterRefusal() time.Duration {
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

// claimLoginCheck reports whether the caller must check the credentials with a login, because they may be the
// reason why a request failed with e. state is the state from before the request.
//
// A 403 that gives no hint about its cause is checked only once in deniedCheckInterval. The caller that gets true
// has used up that check.
func (c *credentials) claimLoginCheck(state loginState, e *Error) (mustLogIn bool) {
	c.mu.Lock()
	defer c.mu.Unlock()

	if e.Status == http.StatusUnauthorized {
		// Harbor also answers 401 for a path that it does not serve, whatever the credentials are.
		return !e.isUnknownHarborPath()
	}
	if !mayDenyPassword(e) {
		return false
	}

	wereReplaced := c.generation != state.generation
	if wereReplaced || e.messageHas("expired") {
		return true
	}

	if time.Since(c.lastDeniedCheck) < deniedCheckInterval {
		return false
	}
	c.lastDeniedCheck = time.Now()
	return true
}

// mayDenyPassword reports whether e is a 403 that the password may have caused.
func mayDenyPassword(e *Error) bool {
	if e.Status != http.StatusForbidden || !e.sentPassword {
		return false
	}
	hasOtherCause := e.Is(ErrQuota) || e.Is(ErrReadOnly) || e.Is(ErrProxyCache) || e.Is(ErrImmutable)
	return !hasOtherCause
}
