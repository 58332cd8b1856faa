package main

import (
	"context"
	"errors"
	"fmt"
	"io"
	"net"
	"net/http"
	"net/url"
	"os/exec"
	"runtime"

	"github.com/fanout-io/fanout/cmd/fanoutctl/internal/screen"
	"github.com/fanout-io/fanout/internal/auth/login"
)

// authenticate runs the OpenID Connect login in one of two ways. With --device, or if this machine has no
// browser, the user enters a code on another device. Otherwise the user logs in with a browser on this
// machine.
//
// If the server does not offer such codes and --device is not set, authenticate falls back to the browser.
func (a *app) authenticate(
	ctx context.Context, provider *login.Provider, opts loginFlags,
) (login.Tokens, *login.Person, error) {
	mayUseBrowser := !opts.device
	if mayUseBrowser && a.hasBrowser() {
		return a.authenticateInBrowser(ctx, provider, opts.port)
	}

	device, err := provider.BeginDevice(ctx)
	if mayUseBrowser && errors.Is(err, login.ErrNoDeviceFlow) {
		return a.authenticateInBrowser(ctx, provider, opts.port)
	}
	if err != nil {
		return login.Tokens{}, nil, err
	}
	fmt.Fprintf(a.stderr, "Open %s on any device, and enter the code %s\n",
		screen.Clean(device.Address()), screen.Clean(device.Code()))
	return provider.FinishDevice(ctx, device)
}

// authenticateInBrowser lets the user log in with a browser on this machine. After the login, the OpenID
// Connect server redirects the browser to the given local port, with its answer in the query.
func (a *app) authenticateInBrowser(
	ctx context.Context, provider *login.Provider, port uint16,
) (login.Tokens, *login.Person, error) {
	listener, err := net.Listen("tcp", fmt.Sprintf("127.0.0.1:%d", port))
	if err != nil {
		return login.Tokens{}, nil, err
	}
	attempt, err := provider.Begin(ctx, "http://"+listener.Addr().String()+"/callback")
	if err != nil {
		return login.Tokens{}, nil, errors.Join(err, listener.Close())
	}

	answers := make(chan url.Values, 1)
	stop := startCallbackServer(ctx, listener, callbackHandler(attempt, answers))
	defer stop()

	fmt.Fprintf(a.stderr, "To log in, open this address in a browser on this machine:\n%s\n", attempt.URL)
	a.openBrowser(ctx, attempt.URL)
	select {
	case answer := <-answers:
		return provider.Finish(ctx, attempt, answer)
	case <-ctx.Done():
		return login.Tokens{}, nil, context.Cause(ctx)
	}
}

// startCallbackServer serves handler in the background until stop is called. Even if ctx has ended, stop gives
// the browser a moment to receive its response.
func startCallbackServer(ctx context.Context, listener net.Listener, handler http.Handler) (stop func()) {
	server := &http.Server{ReadHeaderTimeout: callbackHeaderTimeout, Handler: handler}
	done := make(chan error, 1)
	go func() { done <- server.Serve(listener) }()

	return func() {
		shutdownCtx, cancel := context.WithTimeout(context.WithoutCancel(ctx), callbackShutdownTimeout)
		defer cancel()
		if err := server.Shutdown(shutdownCtx); err != nil {
			_ = server.Close()
		}
		<-done
	}
}

// callbackHandler returns the handler for the browser's redirect after a login. It sends the query of the
// redirect to answers, and rejects redirects that belong to other login attempts.
func callbackHandler(attempt *login.Attempt, answers chan<- url.Values) http.Handler {
	mux := http.NewServeMux()
	mux.HandleFunc("GET /callback", func(w http.ResponseWriter, r *http.Request) {
		w.Header().Set("Content-Type", "text/plain; charset=utf-8")
		if r.URL.Query().Get("state") != attempt.State {
			http.Error(w, "This answer belongs to another login.", http.StatusBadRequest)
			return
		}

		select {
		case answers <- r.URL.Query():
		default: // An answer has arrived already.
		}
		_, _ = io.WriteString(w, "You can close this window. fanoutctl says whether you are logged in.\n")
	})
	return mux
}

// hasBrowser reports whether a browser can be opened here.
func (a *app) hasBrowser() bool {
	if a.env("BROWSER") != "" {
		return true
	}
	if a.env("SSH_CONNECTION") != "" {
		return false
	}
	hasDesktop := runtime.GOOS == "darwin" || runtime.GOOS == "windows"
	return hasDesktop || a.env("DISPLAY") != "" || a.env("WAYLAND_DISPLAY") != ""
}

// openBrowser tries to open address in a browser. It ignores errors, because the user can also open the
// printed address by hand.
func (a *app) openBrowser(ctx context.Context, address string) {
	command, args := a.browserCommand(address)
	if a.hasBrowser() {
		_ = exec.CommandContext(ctx, command, args...).Run()
	}
}

// browserCommand returns the command that opens address in a browser.
func (a *app) browserCommand(address string) (command string, args []string) {
	if browser := a.env("BROWSER"); browser != "" {
		return browser, []string{address}
	}

	switch runtime.GOOS {
	case "darwin":
		return "open", []string{address}
	case "windows":
		return "rundll32", []string{"url.dll,FileProtocolHandler", address}
	}
	return "xdg-open", []string{address}
}
