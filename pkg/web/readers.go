package web

import (
	"context"
	"net/http"
	"net/url"

	"google.golang.org/grpc/codes"
	"google.golang.org/grpc/status"

	"github.com/fanout-io/fanout/pkg/view"
	adminv1 "github.com/fanout-io/fanout/proto/fanout/admin/v1"
)

// Readers identifies the people who use the page, on a server where they have to log in.
type Readers interface {
	// Reader returns the person who sent a request, or nil if that person is not logged in.
	Reader(r *http.Request) *Reader
}

// Reader is a person who uses the page.
type Reader struct {
	// User is the name of the person.
	User string
	// Sees is a key for what the reader may view. Readers with the same key share the documents that
	// /api/v1/watch streams. So two readers who may view different data must have different keys.
	Sees string
	// Fabric returns only the data that the reader may view.
	Fabric Fabric
	// Steering changes rollouts on behalf of the reader. It is used only if Changes is nil.
	Steering Steering
	// TeamsOmitted means that the login server left out the teams to which the reader belongs, so the roles of
	// these teams do not apply.
	TeamsOmitted bool
	// Changes makes changes on behalf of the reader.
	Changes Changes
}

// Steering changes rollouts on behalf of a reader. Errors are gRPC statuses. It is the older and smaller form
// of Changes, which covers all buttons of the page.
type Steering interface {
	// Verbs returns the verbs, such as "approve", that the reader may apply to a rollout, regardless of its
	// state.
	Verbs(ctx context.Context, id string) []string
	// Steer applies a verb to a rollout.
	Steer(ctx context.Context, id, verb string) (*adminv1.SteerRolloutResponse, error)
}

// Session is the document of /api/v1/session.
type Session struct {
	SchemaVersion int    `json:"schemaVersion"`
	User          string `json:"user"`
	// TeamsOmitted has the value of Reader.TeamsOmitted.
	TeamsOmitted bool `json:"teamsOmitted,omitempty"`
}

// RolloutActions is the document of /api/v1/actions and /api/v1/rollouts/ID/actions. It lists the verbs that
// the reader may use.
type RolloutActions struct {
	SchemaVersion int      `json:"schemaVersion"`
	Actions       []string `json:"actions"`
}

// RolloutAction is the response to any change that a reader makes, even if it does not concern a rollout. Phase is
// the new phase of the rollout, or empty if there is none.
type RolloutAction struct {
	SchemaVersion int    `json:"schemaVersion"`
	Phase         string `json:"phase"`
	// Unchanged is the reason why nothing was changed. It is empty if something was changed.
	Unchanged string `json:"unchanged,omitempty"`
	// Except counts the refs to which the change does not fully apply. After deletions were allowed, these are
	// the refs that were not deleted because they have changed. After a freeze, these are the refs whose
	// policy shortens it.
	Except uint64 `json:"except,omitempty"`
}

var errNotLoggedIn = status.Error(codes.Unauthenticated, "you are not logged in; open the page in a browser, and log in there")

// readerOf returns the person who sent a request, or errNotLoggedIn. On a server without logins, it returns an
// anonymous reader who may view everything and change nothing.
func (s *Server) readerOf(r *http.Request) (*Reader, error) {
	if s.cfg.Readers == nil {
		return &Reader{Fabric: s.cfg.Fabric}, nil
	}
	if reader := s.cfg.Readers.Reader(r); reader != nil {
		return reader, nil
	}
	return nil, errNotLoggedIn
}

// indexFile returns the name of the file to serve for GET /. The variant of the file indicates to the page's
// scripts whether the user has to log in.
func (s *Server) indexFile(r *http.Request) string {
	if s.cfg.Readers == nil {
		return "index.html"
	}
	if s.cfg.KeyLogin { // The scripts log in by themselves, with a secret from the page's URL.
		return indexKeyLogin
	}
	if s.cfg.Readers.Reader(r) == nil {
		return indexLoggedOut
	}
	return indexLoggedIn
}

// readerRoutes returns the routes that exist only on a server with logins: the session of the reader, the
// actions behind the buttons, and the plans from which a publisher chooses.
func (s *Server) readerRoutes() map[string]func(*http.Request, *Reader) (any, error) {
	return map[string]func(*http.Request, *Reader) (any, error){
		"GET /api/v1/session": func(_ *http.Request, reader *Reader) (any, error) {
			return Session{SchemaVersion: view.SchemaVersion, User: reader.User, TeamsOmitted: reader.TeamsOmitted}, nil
		},

		"GET /api/v1/plans": listPlans,

		// These two routes cover all buttons. A form names the rollout, the refs or the group.
		"GET /api/v1/actions": func(r *http.Request, reader *Reader) (any, error) {
			return allowedActions(r.Context(), reader, allVerbs, r.URL.Query()), nil
		},
		"POST /api/v1/actions/{verb}": func(r *http.Request, reader *Reader) (any, error) {
			if err := r.ParseForm(); err != nil {
				return nil, status.Error(codes.InvalidArgument, err.Error())
			}
			c, err := changeOf(r.PathValue("verb"), r.Form)
			if err != nil {
				return nil, err
			}
			return s.applyChange(r, reader, c)
		},

		// These two routes cover only the buttons for a whole rollout, which the path names.
		"GET /api/v1/rollouts/{id}/actions": func(r *http.Request, reader *Reader) (any, error) {
			form := url.Values{"rollout": {r.PathValue("id")}}
			return allowedActions(r.Context(), reader, rolloutVerbs, form), nil
		},
		"POST /api/v1/rollouts/{id}/{verb}": func(r *http.Request, reader *Reader) (any, error) {
			form := url.Values{"rollout": {r.PathValue("id")}}
			return s.applyChange(r, reader, steerChange(r.PathValue("verb"), form))
		},
	}
}
