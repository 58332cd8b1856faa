package harbor

import (
	"encoding/json"
	"regexp"
	"strings"
)

// hubURL is where clients push and pull the images of Docker Hub.
const hubURL = "https://registry-1.docker.io"

// aliyunAPI matches the address of Alibaba Cloud's registry API, and captures the region.
var aliyunAPI = regexp.MustCompile(`^https://cr\.([\w-]+)\.aliyuncs\.com`)

// ecrAPI matches the address of Amazon ECR's API, and ecrRegistry matches the address of an account's registry
// in ECR. Both capture the rest of the host name, which begins with the region.
var (
	ecrAPI      = regexp.MustCompile(`^https://api\.ecr(?:-fips)?\.([\w.-]+)$`)
	ecrRegistry = regexp.MustCompile(`^https://\d+\.dkr\.ecr(?:-fips)?\.([\w.-]+)$`)
)

// UnmarshalJSON decodes a registry as Harbor sends it. For some types of registries, Harbor stores the address
// of the provider's management API, and not the address that serves the images. UnmarshalJSON sets URL to the
// address of the images if that can be derived with certainty.
func (r *Registry) UnmarshalJSON(data []byte) error {
	// The type plain has no methods, so decoding into it does not call UnmarshalJSON again.
	type plain Registry
	if err := json.Unmarshal(data, (*plain)(r)); err != nil {
		return err
	}

	switch r.Type {
	case "docker-hub":
		r.URL = hubURL
	case "ali-acr":
		r.URL = aliyunAPI.ReplaceAllString(r.URL, "https://registry.$1.aliyuncs.com")
	}
	return nil
}

// HasImages reports whether URL is the address at which clients push and pull images. It is false only if URL
// is the API of Amazon ECR, which Harbor offers as the endpoint. ECR serves the images at another address,
// which begins with an account number.
func (r Registry) HasImages() bool {
	return r.Type != "aws-ecr" || !strings.HasPrefix(r.URL, "https://api.")
}

// MayBeAt reports whether address may be where clients push and pull the images of the registry. The result is
// certain if HasImages is true. For the API of Amazon ECR, the registry of any account in the same region
// matches.
func (r Registry) MayBeAt(address string) bool {
	ownAddress, err := CleanURL(r.URL)
	if err != nil {
		return false
	}
	address, err = CleanURL(address)
	if err != nil {
		return false
	}
	if ownAddress == address {
		return true
	}

	// The API of ECR stands for every registry in its region, so compare the regions.
	api := ecrAPI.FindStringSubmatch(ownAddress)
	registry := ecrRegistry.FindStringSubmatch(address)
	return api != nil && registry != nil && api[1] == registry[1]
}
