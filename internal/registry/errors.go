package registry

import (
	"encoding/json"
	"errors"
	"fmt"
	"net/http"
	"slices"
	"strings"
	"time"
)

// These are the kinds of errors of this package. Test for them with errors.Is. One error may match several kinds.
var (
	// ErrNotFound means that the repository, manifest, tag or blob doesn't exist.
	ErrNotFound = errors.New("not found")
	// ErrUnauthorized means that the registry doesn't accept the credentials.
	ErrUnauthorized = errors.New("unauthorized")
	// ErrDenied means that the account lacks a right, or that a rule of the registry forbids the request.
	ErrDenied = errors.New("denied")
	// ErrQuota means that a quota is exhausted. If the status is 403, the error also matches ErrDenied.
	ErrQuota = errors.New("quota exceeded")
	// ErrImmutable means that a rule of the registry makes the tag immutable.
	ErrImmutable = errors.New("immutable tag")
	// ErrReferenced means that a manifest can't be deleted, because an index names it.
	ErrReferenced = errors.New("an index names the manifest")
	// ErrPullRule means that a rule of the registry forbids pulling content that exists. Harbor has such rules
	// for vulnerable and for unsigned images.
	ErrPullRule = errors.New("pull forbidden by a rule")
	// ErrReadOnly means that the registry is in read-only mode.
	ErrReadOnly = errors.New("registry is read-only")
	// ErrProxyCache means that the repository is in a proxy-cache project, into which nothing can be pushed.
	ErrProxyCache = errors.New("proxy-cache project")
	// ErrTooMany means that the registry limits the rate of requests. See Error.RetryAfter.
	ErrTooMany = errors.New("too many requests")

	// ErrBlobUnknown means that a manifest names content that the repository lacks. See Error.Missing.
	ErrBlobUnknown = errors.New("manifest names unknown content")
	// ErrForeignLayer means that the registry refuses images with foreign layers, which clients fetch from
	// URLs outside the registry. It objects either to these URLs, or to not having the layers.
	ErrForeignLayer = errors.New("foreign layers refused")
	// ErrBuildCache means that the registry refuses an index that lists layers, such as a build cache.
	ErrBuildCache = errors.New("index of layers refused")
	// ErrDigestAlgorithm means that the registry refuses content with a SHA-512 digest.
	ErrDigestAlgorithm = errors.New("sha512 digest refused")
	// ErrUnsupported means that the registry, or this package, doesn't support the operation.
	ErrUnsupported = errors.New("unsupported")
	// ErrSchema1 means that a manifest is in Docker's schema 1, which can't be copied. The error also matches
	// ErrUnsupported.
	ErrSchema1 = errors.New("docker schema 1 manifests are not supported")

	// ErrStorage means that the storage to which the registry redirects has refused a request or has failed. The
	// storage never sees the credentials. So whatever the status is, ErrUnavailable is the only other kind that
	// the error matches.
	ErrStorage = errors.New("the registry's storage fails")
	// ErrUnavailable means that the registry can't be reached, hangs, or returns the status 408 or a status of
	// 500 or more.
	ErrUnavailable = errors.New("registry unavailable")
	// ErrDiskFull means that the registry's disk or storage is full. The error also matches ErrUnavailable.
	ErrDiskFull = errors.New("the registry's disk is full")
	// ErrHangs means that a request was cancelled because it made no progress. The error also matches
	// ErrUnavailable.
	ErrHangs = errors.New("the registry hangs")

	// ErrNoProject means that the repository's project doesn't exist in Harbor. A push creates a missing
	// project, so it returns this error if the account may not do that.
	ErrNoProject = errors.New("missing project")
	// ErrNoRepository means that the repository doesn't exist, and that the registry doesn't create it on a push.
	// The error also matches ErrNotFound.
	ErrNoRepository = errors.New("missing repository")
	// ErrName means that the registry can't have a repository with this name.
	ErrName = errors.New("repository name refused")
	// ErrNameWithoutProject means that the repository's name contains no project, which Harbor requires.
	ErrNameWithoutProject = errors.New("repository name without a project")
	// ErrProjectName means that Harbor can't have a project with this name.
	ErrProjectName = errors.New("project name refused")

	// ErrTooLarge means that the registry, or a proxy in front of it, refuses the size of a request (status 413).
	ErrTooLarge = errors.New("request too large")
	// ErrDigest means that content doesn't match its digest.
	ErrDigest = errors.New("digest mismatch")
	// ErrShadow means that Config.MayWrite has forbidden a change of the repository, for example because the agent
	// is in shadow mode, in which it only watches its registry.
	ErrShadow = errors.New("shadow mode")
	// ErrInvalid means that a response of the registry, some content, or a name is invalid.
	ErrInvalid = errors.New("invalid")
)

// Error describes a request that the registry has refused or has not answered. To find out its kind, use
// errors.Is with the Err variables of this package.
type Error struct {
	// Op is the Operation, such as "put manifest".
	Op string
	// Repository and Reference are the object of the request. Reference is a tag, a digest, or empty.
	Repository, Reference string
	// Status is the HTTP status of the response, or 0 if there was no response.
	Status int
	// Code and Message come from the registry's error response, as defined by the OCI distribution
	// specification. They are shortened, and contain no control characters.
	Code, Message string
	// RetryAfter is the value of the response's Retry-After header, or 0 if it had none.
	RetryAfter time.Duration
	// NextLogin is when refused credentials will be sent again. Until then, requests fail with the same error,
	// unless the credentials change. It is zero if the credentials are not refused.
	NextLogin time.Time
	// Missing lists the digests that a refused manifest names and the repository lacks.
	Missing []string

	// registryName is the repository's name in the registry. It is empty if that is the same as Repository.
	registryName string
	// kind is one of the Err variables, for a kind that can't be derived from Status and Code. It may be nil.
	kind error
	// cause is the underlying error, such as the reason why there was no response. It may be nil.
	cause error
	// isRead is true if the request was a GET or a HEAD.
	isRead bool
	// hasChallenge is true if the response had a WWW-Authenticate header.
	hasChallenge bool
	// sentPassword is true if the request contained the credentials themselves, and not a token.
	sentPassword bool
}

// messageHas reports whether the registry's message contains any of the words, ignoring case. The words must
// be in lower case.
func (e *Error) messageHas(words ...string) bool {
	m := strings.ToLower(e.Message)
	return slices.ContainsFunc(words, func(w string) bool { return strings.Contains(m, w) })
}

// Error returns a text with the operation, its object, and the status, code and message of the response.
func (e *Error) Error() string {
	var b strings.Builder
	b.WriteString(e.Op)
	if e.Repository != "" {
		b.WriteString(" " + e.Repository)
		isDigest := strings.Contains(e.Reference, ":")
		switch {
		case isDigest:
			b.WriteString("@" + e.Reference)
		case e.Reference != "":
			b.WriteString(":" + e.Reference)
		}
		if e.registryName != "" {
			b.WriteString(" (" + e.registryName + " in the registry)")
		}
	}

	b.WriteString(":")
	if e.Status != 0 {
		fmt.Fprintf(&b, " %d %s", e.Status, http.StatusText(e.Status))
	}
	if e.Code != "" {
		b.WriteString(" " + e.Code)
	}
	if e.Message != "" {
		if e.Status != 0 || e.Code != "" {
			b.WriteString(":")
		}
		b.WriteString(" " + e.Message)
	}

	if e.RetryAfter > 0 {
		fmt.Fprintf(&b, " (retry after %s)", e.RetryAfter)
	}
	if !e.NextLogin.IsZero() {
		fmt.Fprintf(&b, "; the registry refuses the password: next try at %s UTC, or when the password changes",
			e.NextLogin.UTC().Format(time.TimeOnly))
	}
	return b.String()
}

// Unwrap returns the underlying error, such as the reason why there was no response.
func (e *Error) Unwrap() error { return e.cause }

// Is reports whether the error is of the kind target, which is one of the Err variables of this package.
// Registries report the same situation in different ways, so most kinds are derived from the status, the code
// and the message together.
//
// Code that has found out more than the response says sets e.kind. The error then matches that kind, and no
// longer matches the kinds that the response only seemed to mean.
func (e *Error) Is(target error) bool {
	if e.kind != nil && e.kind == target {
		return true
	}
	if e.kind == ErrStorage {
		return target == ErrUnavailable // The response is not the registry's, so nothing is derived from it.
	}
	return !e.kindRulesOut(target) && e.responseMeans(target)
}

// kindRulesOut reports whether e.kind shows that the error is not of the kind target, whatever the response says.
func (e *Error) kindRulesOut(target error) bool {
	switch target {
	case ErrNotFound:
		// Some registries refuse a manifest with 404, although the object of the request is not missing.
		return e.kind == ErrBlobUnknown || e.kind == ErrBuildCache
	case ErrUnauthorized:
		// Harbor answers 401 for a missing project.
		return e.kind == ErrNotFound
	case ErrBlobUnknown:
		// Registries report the layers of such a manifest as missing when they refuse the manifest itself.
		return e.kind == ErrForeignLayer || e.kind == ErrBuildCache
	case ErrDigest:
		// The digest is refused for its algorithm, and not for a mismatch.
		return e.kind == ErrDigestAlgorithm
	}
	return false
}

// responseMeans reports whether the registry's response, or the lack of one, indicates the kind target.
func (e *Error) responseMeans(target error) bool {
	isClientError := e.Status/100 == 4
	switch target {
	case ErrNotFound:
		// With this code, what is missing is content that a pushed manifest names.
		return e.Status == http.StatusNotFound && e.Code != codeManifestBlobUnknown
	case ErrUnauthorized:
		return e.Status == http.StatusUnauthorized
	case ErrDenied:
		return e.Status == http.StatusForbidden
	case ErrQuota:
		if e.Status == http.StatusInsufficientStorage {
			return true
		}
		return e.Status == http.StatusForbidden && e.messageHas("exceed the configured upper limit", "quota")
	case ErrImmutable:
		// Harbor uses the status 412 for an immutable tag, but also for ErrPullRule and ErrReferenced.
		if e.Is(ErrPullRule) || e.Is(ErrReferenced) {
			return false
		}
		if e.Status == http.StatusPreconditionFailed {
			return true
		}
		return isClientError && e.messageHas("immutable")
	case ErrReferenced:
		return e.Code == codeForeignKey
	case ErrPullRule:
		if e.Status != http.StatusPreconditionFailed {
			return false
		}
		// The other meanings of a 412 concern changes, so a read needs no code. The response to a HEAD has none.
		return e.isRead || e.Code == codePolicyViolation
	case ErrReadOnly:
		isRefused := e.Status == http.StatusForbidden || e.Status == http.StatusMethodNotAllowed
		return isRefused && e.messageHas("read only", "read-only", "readonly")
	case ErrProxyCache:
		return isClientError && e.messageHas("proxy project", "proxy cache", "proxy-cache")
	case ErrTooMany:
		return e.Status == http.StatusTooManyRequests || e.Code == "TOOMANYREQUESTS"
	case ErrBlobUnknown:
		return e.Code == codeManifestBlobUnknown
	case ErrUnsupported:
		return e.Code == codeUnsupported || e.Status == http.StatusMethodNotAllowed ||
			e.Status == http.StatusNotImplemented
	case ErrUnavailable:
		return e.isOutage()
	case ErrDiskFull:
		if e.Status == http.StatusInsufficientStorage {
			return true
		}
		return e.Status >= http.StatusInternalServerError && diskFullPattern.MatchString(e.Message)
	case ErrName:
		return e.Code == codeNameInvalid
	case ErrTooLarge:
		return e.Status == http.StatusRequestEntityTooLarge
	case ErrDigest:
		return e.Code == codeDigestInvalid
	}
	return false
}

// isOutage reports whether the registry has not answered, or has answered that it fails.
func (e *Error) isOutage() bool {
	switch {
	case e.Status == 0:
		// There was no response. An error with a kind has another explanation for that, such as a refused name.
		return e.cause != nil && e.kind == nil
	case e.Status >= http.StatusInternalServerError:
		// The distribution registry refuses foreign layers with the status 500, which is no outage.
		return e.kind != ErrForeignLayer
	}
	return e.Status == http.StatusRequestTimeout
}

// These are the error codes that this package distinguishes. Most come from the OCI distribution
// specification.
const (
	codeBlobUploadInvalid   = "BLOB_UPLOAD_INVALID"
	codeBlobUploadUnknown   = "BLOB_UPLOAD_UNKNOWN"
	codeDigestInvalid       = "DIGEST_INVALID"
	codeForeignKey          = "VIOLATE_FOREIGN_KEY_CONSTRAINT" // Only Harbor uses this code.
	codeManifestBlobUnknown = "MANIFEST_BLOB_UNKNOWN"
	codeNameInvalid         = "NAME_INVALID"
	codePolicyViolation     = "PROJECTPOLICYVIOLATION" // Only Harbor uses this code.
	codeUnknown             = "UNKNOWN"
	codeUnsupported         = "UNSUPPORTED"
)

// registryMessage returns the cleaned message of an entry in a registry's error response. For the code
// UNKNOWN, the distribution registry sends a fixed message without information, so the text of the detail is
// returned instead.
func (c *Client) registryMessage(code, message string, detail json.RawMessage) string {
	if code == codeUnknown && message == "unknown error" {
		return c.clean(detailText(detail))
	}
	return c.clean(message)
}

// RetryAfter returns the RetryAfter of the *Error in err, or 0 if err contains no *Error.
func RetryAfter(err error) time.Duration {
	var e *Error
	if errors.As(err, &e) {
		return e.RetryAfter
	}
	return 0
}

// RedirectError is a failure of a host to which the registry redirects, such as its blob storage.
type RedirectError struct {
	Host string
	Err  error
}

func (e *RedirectError) Error() string {
	return e.Host + ", to which the registry redirects: " + e.Err.Error()
}

func (e *RedirectError) Unwrap() error { return e.Err }
