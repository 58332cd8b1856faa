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

// Readers identifies the readers of the page, who log in.
type Readers interface {
	// Reader returns who sent a request, or nil if they are not logged in.
	Reader(r *http.Request) *Reader
}

// Reader is a person who reads the page.
type Reader struct {
	// User is their name.
	User string
	// Sees is the same for readers who see the same.
	Sees string
	// Fabric answers only what they may view.
	Fabric Fabric
	// Steering changes rollouts in their name. It is used only if Changes is nil.
	Steering Steering
	// TeamsOmitted means that the login server left out their groups, so the roles of those do not apply.
	TeamsOmitted bool
	// Changes makes changes in their name.
	Changes Changes
}

// Steering changes rollouts. Errors are gRPC statuses.
type Steering interface {
	// Verbs returns what the reader may do with a rollout, in whatever state it is.
	Verbs(ctx context.Context, id string) []string
	// Steer does it.
	Steer(ctx context.Context, id, verb string) (*adminv1.SteerRolloutResponse, error)
}

// Session is the document of /api/v1/session.
type Session struct {
	SchemaVersion int    `json:"schemaVersion"`
	User          string `json:"user"`
	// TeamsOmitted is that of the Reader.
	TeamsOmitted bool `json:"teamsOmitted,omitempty"`
}

// RolloutActions is the document of /api/v1/actions and /api/v1/rollouts/ID/actions.
type RolloutActions struct {
	SchemaVersion int      `json:"schemaVersion"`
	Actions       []string `json:"actions"`
}

// RolloutAction is the answer to a change. Phase is empty unless it changed a rollout.
type RolloutAction struct {
	SchemaVersion int    `json:"schemaVersion"`
	Phase         string `json:"phase"`
	// Unchanged is the reason why nothing was changed; empty: something was.
	Unchanged string `json:"unchanged,omitempty"`
	// Except counts the refs that were not deleted because they have changed, or whose policy shortens a freeze.
	Except uint64 `json:"except,omitempty"`
}

var errNotLoggedIn = status.Error(codes.Unauthenticated, "you are not logged in; open the page in a browser, and log in there")

// readerOf returns who sent a request. Without logins, everybody sees everything, and changes nothing.
func (s *Server) readerOf(r *http.Request) (*Reader, error) {
	if s.cfg.Readers == nil {
		return &Reader{Fabric: s.cfg.Fabric}, nil
	}
	if reader := s.cfg.Readers.Reader(r); reader != nil {
		return reader, nil
	}
	return nil, errNotLoggedIn
}

// indexFile returns the name of the file for GET /. The page learns from it whether it has to log in.
func (s *Server) indexFile(r *http.Request) string {
	if s.cfg.Readers == nil {
		return "index.html"
	}
	if s.cfg.KeyLogin {
		return indexKeyLogin
	}
	if s.cfg.Readers.Reader(r) == nil {
		return indexLoggedOut
	}
	return indexLoggedIn
}

// readerRoutes returns the routes that exist where readers log in.
func (s *Server) readerRoutes() map[string]func(*http.Request, *Reader) (any, error) {
	return map[string]func(*http.Request, *Reader) (any, error){
		"GET /api/v1/session": func(_ *http.Request, reader *Reader) (any, error) {
			return Session{SchemaVersion: view.SchemaVersion, User: reader.User, TeamsOmitted: reader.TeamsOmitted}, nil
		},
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
		"GET /api/v1/rollouts/{id}/actions": func(r *http.Request, reader *Reader) (any, error) {
			return allowedActions(r.Context(), reader, rolloutVerbs, url.Values{"rollout": {r.PathValue("id")}}), nil
		},
		"POST /api/v1/rollouts/{id}/{verb}": func(r *http.Request, reader *Reader) (any, error) {
			return s.applyChange(r, reader, steerChange(r.PathValue("verb"), url.Values{"rollout": {r.PathValue("id")}}))
		},
	}
}
