package causes

import (
	"crypto/x509"
	"errors"
	"net/http"
	"slices"

	"github.com/fanout-io/fanout/internal/registry"
	"github.com/fanout-io/fanout/pkg/transfer"
)

// What an answer of a registry means depends on the request. These are the groups of requests that causes tell apart.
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

	opsWrite             = slices.Concat(opsUpload, opsPut)
	opsChange            = slices.Concat(opsWrite, opsDelete, []registry.Operation{registry.OpCreateProject})
	opsTag               = slices.Concat(opsDelete, []registry.Operation{registry.OpPutTag, registry.OpEnterReferrer})
	opsOnExistingContent = slices.Concat(opsRead, opsDelete)             // of content that should exist
	opsAlwaysServed      = slices.Concat(opsLogin, opsProject)           // which every registry answers, even an empty one
	opsWithRepository    = slices.Concat(opsRead, opsChange, opsProject) // with the name of a repository
)

// harborSettingPrefix begins the long end of Harbor's refusal of a pull, which only names its setting.
const harborSettingPrefix = " cannot be pulled due to"

// inRequest matches errors of some requests to a registry.
func inRequest(ops []registry.Operation, matches func(error) bool) func(error) bool {
	return func(err error) bool {
		var e *registry.Error
		return errors.As(err, &e) && slices.Contains(ops, e.Operation()) && matches(err)
	}
}

func wraps(target error) func(error) bool {
	return func(err error) bool { return errors.Is(err, target) }
}

func hasType[E error](err error) bool {
	var e E
	return errors.As(err, &e)
}

func both(x, y func(error) bool) func(error) bool {
	return func(err error) bool { return x(err) && y(err) }
}

func either(matchers ...func(error) bool) func(error) bool {
	return func(err error) bool {
		return slices.ContainsFunc(matchers, func(f func(error) bool) bool { return f(err) })
	}
}

// hasStatusIn matches answers of a registry with a status in a range. Status 0 means that it did not answer.
func hasStatusIn(lowest, highest int) func(error) bool {
	return func(err error) bool {
		var e *registry.Error
		return errors.As(err, &e) && e.Status >= lowest && e.Status <= highest
	}
}

// hasErrorCode matches answers of a registry with one of some error codes.
func hasErrorCode(codes ...string) func(error) bool {
	return func(err error) bool {
		var e *registry.Error
		return errors.As(err, &e) && slices.Contains(codes, e.Code)
	}
}

// anySourceFailedWith matches if any of the sources that were tried failed with an error. errors.Is alone finds only what all of
// them have in common.
func anySourceFailedWith(target error) func(error) bool {
	return func(err error) bool {
		var all *transfer.SourcesError
		if errors.As(err, &all) {
			return slices.ContainsFunc(all.Errs, wraps(target))
		}
		return errors.Is(err, target)
	}
}

// isAccessDenied matches the refusal of an account that the registry knows.
func isAccessDenied(err error) bool {
	return errors.Is(err, registry.ErrUnauthorized) || errors.Is(err, registry.ErrDenied)
}

// isPasswordRefused matches a password that the registry refuses, or that can't be read.
func isPasswordRefused(err error) bool {
	var e *registry.Error
	return errors.As(err, &e) && errors.Is(err, registry.ErrUnauthorized) && (e.Status == 0 || !e.NextLogin.IsZero())
}

// isManifestKindRefused matches the refusal of a manifest because of its kind. A 400 without an error code comes from a proxy.
func isManifestKindRefused(err error) bool {
	var e *registry.Error
	return errors.As(err, &e) && e.Code != "" && (e.Status == http.StatusBadRequest ||
		e.Status == http.StatusUnprocessableEntity) ||
		hasStatusIn(http.StatusUnsupportedMediaType, http.StatusUnsupportedMediaType)(err) ||
		hasErrorCode("MANIFEST_INVALID", "MANIFEST_UNVERIFIED", "UNSUPPORTED")(err)
}

func isCertificateExpired(err error) bool {
	var e x509.CertificateInvalidError
	return errors.As(err, &e) && e.Reason == x509.Expired
}
