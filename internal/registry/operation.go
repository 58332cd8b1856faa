package registry

// Operation is the purpose of a request to a registry. The constants below are the only values.
type Operation string

// These are the operations. Their texts are written to stand before the repository's name in an error message.
const (
	OpPing  Operation = "ping registry"
	OpLogin Operation = "log in to registry"

	OpResolve          Operation = "resolve" // Finds the digest of a tag, or whether a manifest exists.
	OpGetManifest      Operation = "get manifest"
	OpStatBlob         Operation = "stat blob"
	OpGetBlob          Operation = "get blob"
	OpLookUp           Operation = "look up" // Reads an artifact with Harbor's API.
	OpListRepositories Operation = "list repositories"
	OpListTags         Operation = "list tags"
	OpListReferrers    Operation = "list referrers"

	OpPushBlob    Operation = "push blob"
	OpMountBlob   Operation = "mount blob"
	OpPutManifest Operation = "put manifest" // Puts a manifest by its digest.
	OpPutTag      Operation = "put tag"      // Puts a manifest by a tag.
	// Adds a referrer, such as a signature, to the list of its subject's referrers.
	OpEnterReferrer Operation = "enter referrer of"

	OpDeleteTag      Operation = "delete tag"
	OpDeleteManifest Operation = "delete manifest"
	OpDeleteBlob     Operation = "delete blob"

	OpReadQuota     Operation = "read the quota of the project of"
	OpFindProject   Operation = "look for the project of"
	OpCreateProject Operation = "make the project of"

	OpUseRepository Operation = "use repository" // Checks the name of a repository, without a request.
	// Delivers a notification of the embedded registry.
	OpNotify Operation = "deliver notification"
)

// Operation returns the purpose of the failed request.
func (e *Error) Operation() Operation { return Operation(e.Op) }
