package space

import "context"

// claimedBlob is a blob on its way into the registry. Images that share it claim its space once.
type claimedBlob struct {
	claims    int
	unwritten int64
}

// Claim reserves space for blobs in a repository of the embedded registry, until the caller calls release. missing has the
// bytes that the registry lacks of each digest. If they can't be made to fit, the error is a *causes.NoRoomError.
func (d *Disk) Claim(ctx context.Context, repo string, missing map[string]int64) (release func(), err error) {
	if d == nil || d.Registry == nil {
		return func() {}, nil
	}
	if err := d.makeRoom(ctx, func() int64 { return d.tryClaim(repo, missing) }); err != nil {
		return nil, err
	}
	return func() {
		d.mu.Lock()
		defer d.mu.Unlock()
		d.releaseLocked(repo, missing)
	}, nil
}

// tryClaim makes a claim if it fits. Otherwise it returns how many bytes are missing.
func (d *Disk) tryClaim(repo string, missing map[string]int64) (lack int64) {
	d.mu.Lock()
	defer d.mu.Unlock()
	var added int64
	for digest, bytes := range missing {
		if d.blobs[digest] == nil {
			added = min(added+min(bytes, unlimited), unlimited)
		}
	}
	if lack := d.lack(added); added > 0 && lack > 0 {
		return lack
	}
	if d.blobs == nil {
		d.blobs, d.repos = map[string]*claimedBlob{}, map[string]int{}
	}
	d.repos[repo]++
	for digest, bytes := range missing {
		if d.blobs[digest] == nil {
			d.blobs[digest] = &claimedBlob{unwritten: bytes}
			d.claimed.Add(bytes)
		}
		d.blobs[digest].claims++
	}
	return 0
}

func (d *Disk) releaseLocked(repo string, missing map[string]int64) {
	d.repos[repo]--
	if d.repos[repo] == 0 {
		delete(d.repos, repo)
	}
	for digest := range missing {
		b := d.blobs[digest]
		b.claims--
		if b.claims == 0 {
			d.claimed.Add(-b.unwritten)
			delete(d.blobs, digest)
		}
	}
}

// Progress notes how many bytes of a claimed blob are still to be written. The others show in the free space.
func (d *Disk) Progress(digest string, unwritten int64) {
	if d == nil {
		return
	}
	d.mu.Lock()
	defer d.mu.Unlock()
	if b := d.blobs[digest]; b != nil {
		d.claimed.Add(unwritten - b.unwritten)
		b.unwritten = unwritten
	}
}

// isUploading reports whether an upload in the registry may belong to a delivery.
func (d *Disk) isUploading(repo, id string) bool {
	d.mu.Lock()
	running := d.repos[repo] > 0
	d.mu.Unlock()
	return running || d.Resumable(repo, id)
}
