package harbor

import (
	"encoding/json"
	"regexp"
	"strings"
)

// hubURL is where clients push and pull the images of Docker Hub.
const hubURL = "https://registry-1.docker.io"

var aliyunAPI = regexp.MustCompile(`^https://cr\.([\w-]+)\.aliyuncs\.com`)

// ecrAPI matches the API of Amazon ECR in a region, and ecrRegistry the registry of an account there.
var (
	ecrAPI      = regexp.MustCompile(`^https://api\.ecr(?:-fips)?\.([\w.-]+)$`)
	ecrRegistry = regexp.MustCompile(`^https://\d+\.dkr\.ecr(?:-fips)?\.([\w.-]+)$`)
)

// UnmarshalJSON reads a registry as Harbor sends it. For some types, Harbor has the address of the provider's own API, and
// finds out where the images are. URL becomes that address if it is certain.
func (r *Registry) UnmarshalJSON(data []byte) error {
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

// HasImages reports whether URL is where clients push and pull images. In Amazon ECR that address begins with the number
// of the account, and the one that Harbor offers is of an API.
func (r Registry) HasImages() bool {
	return r.Type != "aws-ecr" || !strings.HasPrefix(r.URL, "https://api.")
}

// MayBeAt reports whether clients may push and pull the images of the registry at an address. It is certain if HasImages.
func (r Registry) MayBeAt(address string) bool {
	ownAddress, err := CleanURL(r.URL)
	if err != nil {
		return false
	}
	if address, err = CleanURL(address); err != nil || ownAddress == address {
		return err == nil
	}
	api := ecrAPI.FindStringSubmatch(ownAddress)
	registry := ecrRegistry.FindStringSubmatch(address)
	return api != nil && registry != nil && api[1] == registry[1]
}
