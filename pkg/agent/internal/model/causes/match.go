package causes

import (
	"crypto/x509"
	"errors"
	"net/http"
	"slices"

	"github.com/fanout-io/fanout/internal/registry"
	"github.com/fanout-io/fanout/pkg/transfer"
)

// This file has the matchers from which the table All is built. A matcher is a func(error) bool that reports
// whether an error has a certain property.

// The meaning of a registry's response depends on the request. These are the sets of requests that the causes
// distinguish.
var (
	opsLogin   = []registry.Operation{registry.OpPing, registry.OpLogin}
	opsProject = []registry.Operation{registry.OpReadQuota, registry.OpFindProject, registry.OpCreateProject}
	opsList    = []registry.Operation{registry.OpListRepositories}
	opsRead    = []registry.Operation{
		registry.OpResolve, registry.OpGetManifest, registry.OpStatBlob, registry.OpGetBlob, registry.OpLookUp,
		registry.OpListTags, registry.OpListReferrers,
	}
	opsUpload = []registry.Operation{registry.OpPushBlob, registry.OpMountBlob}
	opsPut    = []registry.Operation{registry.OpPutManifest, registry.OpPutTag, registry.OpEnterReferrer}
	opsDelete = []registry.Operation{registry.OpDeleteTag, registry.OpDeleteManifest, registry.OpDeleteBlob}

	opsWrite  = slices.Concat(opsUpload, opsPut)
	opsChange = slices.Concat(opsWrite, opsDelete, []registry.Operation{registry.OpCreateProject})
	opsTag    = slices.Concat(opsDelete, []registry.Operation{registry.OpPutTag, registry.OpEnterReferrer})

	// opsOnExistingContent are the requests for content that should exist.
	opsOnExistingContent = slices.Concat(opsRead, opsDelete)
	// opsAlwaysServed are the requests that every registry serves, even an empty one.
	opsAlwaysServed = slices.Concat(opsLogin, opsProject)
	// opsWithRepository are the requests that contain the name of a repository or its project.
	opsWithRepository = slices.Concat(opsRead, opsChange, opsProject)
)

// harborSettingPrefix starts the long last part of the message with which Harbor refuses a pull. That part
// only names Harbor's setting, so quotes of the message end before it.
const harborSettingPrefix = " cannot be pulled due to"

// inRequest returns a matcher for the errors that satisfy matches, and that come from one of the given
// requests to a registry.
func inRequest(ops []registry.Operation, matches func(error) bool) func(error) bool {
	return func(err error) bool {
		var e *registry.Error
		return errors.As(err, &e) && slices.Contains(ops, e.Operation()) && matches(err)
	}
}

// wraps returns a matcher for the errors that are or wrap target.
func wraps(target error) func(error) bool {
	return func(err error) bool { return errors.Is(err, target) }
}

// hasType reports whether the chain of err contains an error of the type E.
func hasType[E error](err error) bool {
	var e E
	return errors.As(err, &e)
}

// both returns a matcher for the errors that satisfy x and y.
func both(x, y func(error) bool) func(error) bool {
	return func(err error) bool { return x(err) && y(err) }
}

// either returns a matcher for the errors that satisfy at least one of the matchers.
func either(matchers ...func(error) bool) func(error) bool {
	return func(err error) bool {
		return slices.ContainsFunc(matchers, func(f func(error) bool) bool { return f(err) })
	}
}

// hasStatusIn returns a matcher for the errors of a registry whose HTTP status is between lowest and highest,
// inclusive. The status 0 means that the registry did not respond.
func hasStatusIn(lowest, highest int) func(error) bool {
	return func(err error) bool {
		var e *registry.Error
		return errors.As(err, &e) && e.Status >= lowest && e.Status <= highest
	}
}

// hasErrorCode returns a matcher for the errors of a registry that have one of the given error codes.
func hasErrorCode(codes ...string) func(error) bool {
	return func(err error) bool {
		var e *registry.Error
		return errors.As(err, &e) && slices.Contains(codes, e.Code)
	}
}

// anySourceFailedWith returns a matcher for the errors of a transfer in which at least one source failed with
// target. errors.Is is not enough for that, because it matches only what the errors of all sources have in
// common.
func anySourceFailedWith(target error) func(error) bool {
	return func(err error) bool {
		var all *transfer.SourcesError
		if errors.As(err, &all) {
			return slices.ContainsFunc(all.Errs, wraps(target))
		}
		return errors.Is(err, target)
	}
}

// isAccessDenied reports whether the registry has refused a request as unauthorized or forbidden.
func isAccessDenied(err error) bool {
	return errors.Is(err, registry.ErrUnauthorized) || errors.Is(err, registry.ErrDenied)
}

// isPasswordRefused reports whether the registry has refused the agent's password, or the password can't be read.
func isPasswordRefused(err error) bool {
	var e *registry.Error
	if !errors.As(err, &e) || !errors.Is(err, registry.ErrUnauthorized) {
		return false
	}

	// Two cases count. If the password can't be read, no request is sent, so there is no status. If the
	// registry has refused a login, NextLogin is set to the time of the next try.
	hasNoResponse := e.Status == 0
	wasLoginRefused := !e.NextLogin.IsZero()
	return hasNoResponse || wasLoginRefused
}

// isManifestKindRefused reports whether the registry has refused a manifest because it does not accept that kind
// of manifest.
func isManifestKindRefused(err error) bool {
	var e *registry.Error
	if !errors.As(err, &e) {
		return false
	}

	// A status 400 without an error code comes from a proxy, so it does not count.
	isBadRequest := e.Status == http.StatusBadRequest || e.Status == http.StatusUnprocessableEntity
	if isBadRequest && e.Code != "" {
		return true
	}
	if e.Status == http.StatusUnsupportedMediaType {
		return true
	}
	return hasErrorCode("MANIFEST_INVALID", "MANIFEST_UNVERIFIED", "UNSUPPORTED")(err)
}

func isCertificateExpired(err error) bool {
	var e x509.CertificateInvalidError
	return errors.As(err, &e) && e.Reason == x509.Expired
}
