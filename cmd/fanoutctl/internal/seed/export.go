package seed

import (
	"cmp"
	"context"
	"errors"
	"fmt"
	"io"
	"io/fs"
	"math"
	"os"
	"path"
	"path/filepath"
	"slices"
	"strings"
	"syscall"

	v1 "github.com/opencontainers/image-spec/specs-go/v1"
	"google.golang.org/grpc/codes"
	"google.golang.org/grpc/status"

	"github.com/fanout-io/fanout/cmd/fanoutctl/internal/client"
	"github.com/fanout-io/fanout/internal/names/digests"
	"github.com/fanout-io/fanout/pkg/view"
	catalogv1 "github.com/fanout-io/fanout/proto/fanout/catalog/v1"
	seedv1 "github.com/fanout-io/fanout/proto/fanout/seed/v1"
)

// reserveFile is a placeholder that occupies space while an export writes blobs. It is removed at the end, so
// that the index and the inventory fit even if the blobs have filled the disk.
const reserveFile = tempDir + "/reserve"

var (
	errDiskFull       = errors.New("the disk is full")
	errDigestMismatch = errors.New("the agent sent content that does not match its digest; 'fanoutctl verify' checks its registry")
)

// Job is an export to a seed disk, or an import from one.
type Job struct {
	Agent seedv1.SeedServiceClient
	Dir   string
	// Group is the agent's group. Only an import needs it.
	Group string
	// Progress is called with the number of bytes that are done, and the total number of bytes.
	Progress func(done, total int64)

	write        func(*os.File, []byte) (int, error) // nil: the method of the file
	disk         layout
	doc          view.Seed
	done, total  int64
	maxFreeBytes int64 // the most that can still fit on the disk
}

// advance adds n bytes to the progress, and reports it.
func (j *Job) advance(n int64) {
	j.done += n
	j.Progress(min(j.done, j.total), j.total)
}

func newDoc(dir, group string) view.Seed {
	return view.Seed{
		SchemaVersion: view.SchemaVersion,
		Dir:           dir,
		Group:         group,
		LeftRefs:      []string{},
		Problems:      []view.SeedProblem{},
	}
}

func countBlob(b *view.SeedBlobs, size int64) {
	b.Blobs++
	b.Bytes += size
}

func (j *Job) addProblem(ref, blob, reason string) {
	j.doc.Problems = append(j.doc.Problems, view.SeedProblem{Ref: ref, Blob: blob, Reason: reason})
}

func (j *Job) addNote(format string, args ...any) {
	j.doc.Notes = append(j.doc.Notes, fmt.Sprintf(format, args...))
}

// countLeft counts a blob that the job has not transferred, and lists its ref. The calls for the blobs of one
// ref must be consecutive.
func (j *Job) countLeft(ref string, size int64) {
	countBlob(&j.doc.Left, size)
	if refs := j.doc.LeftRefs; len(refs) == 0 || refs[len(refs)-1] != ref {
		j.doc.LeftRefs = append(refs, ref)
	}
}

// listMissing returns the images that a group lacks. An empty group stands for the agent's own group.
func (j *Job) listMissing(ctx context.Context, group string) (images []*seedv1.ListSeedResponse, err error) {
	err = client.ReceiveEach(ctx, 0, j.Agent.ListSeed, &seedv1.ListSeedRequest{Group: group}, func(image *seedv1.ListSeedResponse) error {
		for _, b := range slices.Concat(image.GetManifests(), image.GetBlobs()) {
			if !digests.Valid(b.GetDigest()) {
				return fmt.Errorf("the agent lists %q, which is not a digest", b.GetDigest())
			}
		}
		images = append(images, image)
		return nil
	})
	return images, err
}

// Export writes the content that a group lacks to the disk. It omits the content of earlierDisks. Each of
// these is either the directory of a disk or its inventory file.
func (j *Job) Export(ctx context.Context, group string, earlierDisks []string) (view.Seed, error) {
	group = strings.TrimRight(group, "/")
	j.doc = newDoc(j.Dir, group)
	j.maxFreeBytes = math.MaxInt64

	images, err := j.listMissing(ctx, group)
	if err != nil {
		return j.doc, err
	}
	for _, name := range earlierDisks {
		if err := j.omitEarlierDisk(ctx, images, name); err != nil {
			return j.doc, fmt.Errorf("--after: %w", err)
		}
	}

	if err := j.createLayout(ctx); err != nil {
		return j.doc, err
	}
	defer j.disk.Close()
	reserve := int64(512 << 10) // it is twice what is needed, so that a second run finds enough on a full disk
	for _, image := range images {
		reserve += 1024*int64(len(image.GetManifests())) + 160*int64(len(image.GetBlobs()))
		for _, b := range image.GetBlobs() {
			j.total += b.GetSize()
		}
	}
	if err = j.addGroup(group); err == nil {
		err = j.reserveSpace(reserve)
	}
	for _, image := range images {
		if err == nil {
			err = j.exportImage(ctx, image)
		}
	}
	_ = j.disk.Remove(reserveFile) // if it stays, the next step says what is wrong
	if described := j.disk.writeMetadata(ctx, images); err == nil {
		if err = cmp.Or(described, ctx.Err()); err == nil {
			err = j.disk.RemoveAll(tempDir)
		}
	}
	return j.doc, err
}

// omitEarlierDisk removes the blobs that an earlier disk has from images. name is either the disk's inventory
// file, which is trusted, or its directory, whose files are verified.
func (j *Job) omitEarlierDisk(ctx context.Context, images []*seedv1.ListSeedResponse, name string) error {
	var diskHas func(*catalogv1.Descriptor) bool
	if fi, err := os.Stat(name); err != nil {
		return err
	} else if fi.IsDir() {
		disk, err := openLayout(name)
		if err != nil {
			return err
		}
		defer disk.Close()
		if groups := disk.groups(); !isMeantFor(groups, j.doc.Group) {
			j.addNote("%s was written for %s. Its content is left out here, so %s needs that disk too.", name,
				strings.Join(groups, ", "), j.doc.Group)
		}
		diskHas = func(b *catalogv1.Descriptor) bool { return j.checkBlob(ctx, disk, b, func(int64) {}) }
	} else {
		found, err := readInventory(name)
		if err != nil {
			return err
		}
		diskHas = func(b *catalogv1.Descriptor) bool { return found[b.GetDigest()] }
	}

	// An image whose blobs are all on the earlier disk needs no manifests on this disk either.
	for _, image := range images {
		blobsBefore := len(image.GetBlobs())
		image.Blobs = slices.DeleteFunc(image.Blobs, diskHas)
		if blobsBefore > 0 && len(image.GetBlobs()) == 0 {
			image.Manifests = nil
		}
	}
	return ctx.Err()
}

// checkBlob reports whether a disk has a blob with the right content. If the file exists but is damaged, it
// adds a note to the result.
func (j *Job) checkBlob(ctx context.Context, disk layout, b *catalogv1.Descriptor, progress func(int64)) bool {
	ok := disk.isIntact(ctx, b, progress)
	if _, err := disk.Stat(blobPath(b.GetDigest())); !ok && err == nil && ctx.Err() == nil {
		j.addNote("%s was damaged, so it counts as missing.", filepath.Join(disk.Name(), blobPath(b.GetDigest())))
	}
	return ok
}

// addGroup adds a group to the list of groups for which the disk was written.
func (j *Job) addGroup(group string) error {
	groups := j.disk.groups()
	if !isMeantFor(groups, group) {
		j.addNote("The disk also has content that was written for %s.", strings.Join(groups, ", "))
	}
	if slices.Contains(groups, group) {
		return nil
	}
	err := j.disk.replaceFile(groupsFile, []byte(strings.Join(append(groups, group), "\n")+"\n"))
	if isDiskFull(err) {
		return nil // the export reports what does not fit
	}
	return err
}

// createLayout opens j.disk, and makes the directory an OCI layout unless an earlier export has done that. It
// creates no parent directories, because a missing parent usually means that the disk is not mounted.
func (j *Job) createLayout(ctx context.Context) (err error) {
	if err := os.Mkdir(j.Dir, 0o755); err != nil && !errors.Is(err, fs.ErrExist) {
		return fmt.Errorf("%w; check that the disk is mounted, and that you may write to it", err)
	}
	j.disk.verified = map[string]bool{}
	if j.disk.Root, err = os.OpenRoot(j.Dir); err != nil {
		return err
	}
	_, other := j.disk.Stat(v1.ImageIndexFile)
	_, own := j.disk.Stat(InventoryFile)
	if other == nil && own != nil {
		err = fmt.Errorf("%s has an %s that fanoutctl did not write; use another directory", j.Dir, v1.ImageIndexFile)
	} else if err = errors.Join(j.disk.MkdirAll(tempDir, 0o755), j.disk.MkdirAll(v1.ImageBlobsDir, 0o755)); err == nil && other != nil {
		err = j.disk.writeMetadata(ctx, nil)
	}
	if err != nil {
		j.disk.Close()
	}
	return err
}

// reserveSpace writes reserveFile with the given size. If that does not fit, it records that no blob fits
// either, and returns nil.
func (j *Job) reserveSpace(size int64) error {
	f, err := j.disk.Create(reserveFile)
	if err == nil {
		_, err = io.CopyN(f, zeroReader{}, size)
		err = errors.Join(err, f.Sync(), f.Close())
	}
	if isDiskFull(err) {
		j.maxFreeBytes = -1
		err = nil
	}
	return err
}

// zeroReader is an endless stream of zeros.
type zeroReader struct{}

func (zeroReader) Read(p []byte) (int, error) {
	clear(p)
	return len(p), nil
}

func isDiskFull(err error) bool {
	return errors.Is(err, syscall.ENOSPC) || errors.Is(err, syscall.EDQUOT)
}

// exportImage writes the blobs of an image, the smallest first, and then its manifests. Once the free space is
// known, it writes an image only if all its blobs fit, so that few images are split between disks.
func (j *Job) exportImage(ctx context.Context, image *seedv1.ListSeedResponse) error {
	if image.GetProblem() != "" {
		j.addProblem(image.GetRef(), "", image.GetProblem())
	}
	slices.SortStableFunc(image.Blobs, func(a, b *catalogv1.Descriptor) int { return cmp.Compare(a.GetSize(), b.GetSize()) })
	var needed int64
	for i, b := range slices.Concat(image.GetBlobs(), image.GetManifests()) {
		done := j.done
		switch ok := j.checkBlob(ctx, j.disk, b, j.advance); {
		case ok && i < len(image.GetBlobs()):
			done += b.GetSize()
		case ctx.Err() != nil:
			return ctx.Err()
		case !ok:
			_ = j.disk.Remove(blobPath(b.GetDigest())) // a damaged file, if there is one, takes space
			if i < len(image.GetBlobs()) {
				needed += b.GetSize()
			}
		}
		j.done = done
	}
	full := needed > j.maxFreeBytes
	for i, b := range slices.Concat(image.GetBlobs(), image.GetManifests()) {
		req := &seedv1.ReadSeedRequest{Ref: image.GetRef(), Digest: b.GetDigest(), Manifest: i >= len(image.GetBlobs())}
		had := j.disk.verified[b.GetDigest()]
		done := j.done
		var err error
		switch {
		case had:
		case full:
			err = errDiskFull
		default:
			err = j.exportFile(ctx, req, b.GetSize())
		}
		full = full || errors.Is(err, errDiskFull)
		switch code := status.Code(err); {
		case errors.Is(err, syscall.EFBIG):
			j.addProblem(image.GetRef(), b.GetDigest(), "the file system takes no file of "+view.Bytes(b.GetSize())+"; use exFAT instead of FAT32")
		case code == codes.NotFound, code == codes.PermissionDenied, errors.Is(err, errDigestMismatch):
			j.addProblem(image.GetRef(), b.GetDigest(), status.Convert(err).Message())
		case err != nil && !errors.Is(err, errDiskFull):
			return err
		case req.GetManifest(): // an import does not need them, so they are not counted
		case err != nil:
			j.countLeft(image.GetRef(), b.GetSize())
		case had:
			countBlob(&j.doc.Present, b.GetSize())
		default:
			countBlob(&j.doc.Copied, b.GetSize())
		}
		j.done = done
		if !req.GetManifest() && !had {
			j.advance(b.GetSize())
		}
	}
	return j.exportWrapper(ctx, image)
}

// exportWrapper writes the OCI index through which other programs find an image in Docker's format; see
// layout.wrapper. An import does not need that index, so a full disk is not an error.
func (j *Job) exportWrapper(ctx context.Context, image *seedv1.ListSeedResponse) error {
	list := image.GetManifests()
	if !image.GetTagged() || len(list) == 0 || !j.disk.verified[list[len(list)-1].GetDigest()] {
		return nil
	}
	wrapper, content := j.disk.wrapper(list[len(list)-1])
	if wrapper == nil || j.disk.isIntact(ctx, wrapper, func(int64) {}) {
		return nil
	}

	err := j.disk.replaceFile(blobPath(wrapper.GetDigest()), content)
	j.disk.verified[wrapper.GetDigest()] = err == nil
	if isDiskFull(err) {
		return nil
	}
	return err
}

// exportFile writes one blob or manifest to a partial file, and renames that file once it is complete and
// verified. It continues an existing partial file, and keeps the partial file if the export is interrupted. It
// returns errDiskFull if the file does not fit.
func (j *Job) exportFile(ctx context.Context, req *seedv1.ReadSeedRequest, size int64) error {
	temp := path.Join(tempDir, digests.Hex(req.GetDigest()))
	name := blobPath(req.GetDigest())

	var written int64
	f, err := j.disk.OpenFile(temp, os.O_RDWR|os.O_CREATE, 0o644)
	if err == nil {
		written, err = j.completeFile(ctx, f, req, size)
		err = cmp.Or(err, f.Close())
	}
	if err == nil {
		err = j.disk.MkdirAll(path.Dir(name), 0o755)
	}
	if err == nil {
		err = j.disk.Rename(temp, name)
	}
	if isDiskFull(err) || errors.Is(err, errDigestMismatch) || errors.Is(err, syscall.EFBIG) {
		_ = j.disk.Remove(temp) // the end of the export removes it, too
	}
	switch {
	case errors.Is(err, errDigestMismatch) && req.GetOffset() > 0: // a power failure may have damaged the partial file
		return j.exportFile(ctx, req, size)
	case isDiskFull(err):
		j.maxFreeBytes = min(written, size-1)
		return errDiskFull
	case err == nil:
		j.maxFreeBytes -= size
		j.disk.verified[req.GetDigest()] = true
	}
	return err
}

// completeFile downloads the rest of a partial file, verifies the whole content and syncs it. It sets
// req.Offset to the size that the file had before, and returns the size that it has now.
func (j *Job) completeFile(ctx context.Context, file *os.File, req *seedv1.ReadSeedRequest, size int64) (int64, error) {
	hash := digests.New(req.GetDigest())
	write := j.write
	if write == nil {
		write = (*os.File).Write
	}

	written, err := io.Copy(hash, file)
	req.Offset = written
	if err == nil && written < size {
		j.advance(written)
		err = client.ReceiveEach(ctx, 0, j.Agent.ReadSeed, req, func(part *seedv1.ReadSeedResponse) error {
			if written+int64(len(part.GetData())) > size {
				return errDigestMismatch
			}
			n, err := write(file, part.GetData())
			hash.Write(part.GetData()[:n])
			written += int64(n)
			j.advance(int64(n))
			return err
		})
	}

	switch {
	case err != nil:
		return written, err
	case digests.Sum(hash) != req.GetDigest():
		return written, errDigestMismatch
	}
	return written, file.Sync()
}
