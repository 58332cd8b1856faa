package kubereport

import (
	"cmp"
	"strings"

	"github.com/fanout-io/fanout/internal/rules/running"
)

// observeVolumes returns an observation for each image that the pod mounts as a volume, such as a model. containers
// are the observations of the pod's containers.
//
// A volume runs nothing, so it can't be blamed for a failure. It is healthy if all containers are, and else starting.
func (p *pod) observeVolumes(containers []observation) (observations []observation) {
	result := healthy
	for _, obs := range containers {
		if result == healthy && obs.verdict != healthy {
			result = starting("%s", obs.reason)
		}
	}

	for _, v := range p.Spec.Volumes {
		reference := v.Image.Reference
		if reference == "" {
			continue
		}

		name, _, _ := strings.Cut(reference, "@")
		obs := observation{
			image:    image{name, cmp.Or(digestOf(reference), p.mountedDigest(v.Name))},
			verdict:  result,
			byDigest: digestOf(reference) != "",
		}
		if obs.digest == "" {
			// The tag may have moved since the pod has mounted it, so the pod proves nothing about the tag's image.
			obs.verdict = starting("the node of %s knows no digest of the image: name the image by its digest", p.ref())
			obs.role = running.Present
		}
		observations = append(observations, obs)
	}
	return observations
}

// mountedDigest returns the digest of the image that the kubelet has mounted as a volume, or "" if it does not say.
func (p *pod) mountedDigest(volumeName string) string {
	for _, ctr := range p.containers() {
		for _, mount := range ctr.VolumeMounts {
			digest := digestOf(mount.VolumeStatus.Image.ImageRef)
			if mount.Name == volumeName && digest != "" {
				return digest
			}
		}
	}
	return ""
}
