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

// An export asks the agent which images a group lacks, and writes them to the disk one after another. Then it writes
// the metadata: index.json, and the inventory, which lists the digests of all files on the disk.
//
// A full disk is not an error. The result then lists the refs that did not fit, and the user exports them to a further
// disk with --after, which omits the content of the earlier disks. An interrupted export continues when it is run again.

// reserveFile is a placeholder that occupies space while an export writes blobs. It is removed at the end, so
// that the index and the inventory fit even if the blobs have filled the disk.
const reserveFile = tempDir + "/reserve"

// noTimeout lets a stream from the agent take as long as it needs.
const noTimeout = 0

var (
	// errDiskFull means that a file does not fit. It does not end the export.
	errDiskFull       = errors.New("the disk is full")
	errDigestMismatch = errors.New("the agent sent content that does not match its digest; 'fanoutctl verify' checks its registry")
)

// Job is an export to a seed disk, or an import from one.
type Job struct {
	Agent seedv1.SeedServiceClient
	// Dir is the directory on the disk.
	Dir string
	// Group is the agent's group. Only an import needs it.
	Group string
	// Progress is called with the number of bytes that are done, and the total number of bytes.
	Progress func(done, total int64)

	// write writes to the file of a blob. If it is nil, os.File.Write is used. Tests set it.
	write func(*os.File, []byte) (int, error)

	disk                  layout
	doc                   view.Seed // the result so far
	doneBytes, totalBytes int64     // the progress in bytes
	// maxFreeBytes is an upper bound for the free space on the disk. It is huge until a write finds the disk
	// full, and negative if nothing fits.
	maxFreeBytes int64
}

// advance adds n bytes to the progress, and reports it.
func (j *Job) advance(n int64) {
	j.doneBytes += n
	j.Progress(min(j.doneBytes, j.totalBytes), j.totalBytes)
}

// ignoreProgress is the progress function for reads that do not count toward the job's progress.
func ignoreProgress(int64) {}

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

// countNotTransferred counts a blob that the job has not transferred, and lists its ref. The result calls
// these blobs "left". The calls for the blobs of one ref must be consecutive.
func (j *Job) countNotTransferred(ref string, size int64) {
	countBlob(&j.doc.Left, size)
	refs := j.doc.LeftRefs
	if len(refs) == 0 || refs[len(refs)-1] != ref {
		j.doc.LeftRefs = append(refs, ref)
	}
}

// listMissing returns the images that a group lacks. An empty group stands for the agent's own group. Each
// image lists only its missing blobs. A blob of several images is listed only by the first of them.
func (j *Job) listMissing(ctx context.Context, group string) (images []*seedv1.ListSeedResponse, err error) {
	collect := func(image *seedv1.ListSeedResponse) error {
		for _, b := range slices.Concat(image.GetManifests(), image.GetBlobs()) {
			if !digests.Valid(b.GetDigest()) {
				return fmt.Errorf("the agent lists %q, which is not a digest", b.GetDigest())
			}
		}
		images = append(images, image)
		return nil
	}

	err = client.ReceiveEach(ctx, noTimeout, j.Agent.ListSeed, &seedv1.ListSeedRequest{Group: group}, collect)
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

	exportErr := j.exportImages(ctx, group, images)

	// Write the metadata even after an error, so that it describes the blobs that are on the disk. A failed
	// removal of the reserve is ignored, because writeMetadata then reports any real problem.
	_ = j.disk.Remove(reserveFile)
	metadataErr := j.disk.writeMetadata(ctx, images)
	if err := cmp.Or(exportErr, metadataErr, ctx.Err()); err != nil {
		return j.doc, err
	}
	return j.doc, j.disk.RemoveAll(tempDir)
}

// exportImages records the group on the disk, reserves space for the metadata, and writes the images. It stops at the
// first error. A full disk is not an error.
func (j *Job) exportImages(ctx context.Context, group string, images []*seedv1.ListSeedResponse) error {
	for _, image := range images {
		for _, b := range image.GetBlobs() {
			j.totalBytes += b.GetSize()
		}
	}

	if err := j.addGroup(group); err != nil {
		return err
	}
	if err := j.reserveSpace(reserveSize(images)); err != nil {
		return err
	}

	for _, image := range images {
		if err := j.exportImage(ctx, image); err != nil {
			return err
		}
	}
	return nil
}

// omitEarlierDisk removes from images the blobs that an earlier disk has. name is the disk's inventory file or
// its directory. An inventory is trusted, while the files in a directory are verified.
func (j *Job) omitEarlierDisk(ctx context.Context, images []*seedv1.ListSeedResponse, name string) error {
	info, err := os.Stat(name)
	if err != nil {
		return err
	}

	var diskHas func(*catalogv1.Descriptor) bool
	if info.IsDir() {
		disk, err := openLayout(name)
		if err != nil {
			return err
		}
		defer disk.Close()
		if groups := disk.groups(); !isMeantFor(groups, j.doc.Group) {
			j.addNote("%s was written for %s. Its content is left out here, so %s needs that disk too.", name,
				strings.Join(groups, ", "), j.doc.Group)
		}
		diskHas = func(b *catalogv1.Descriptor) bool { return j.checkBlob(ctx, disk, b, ignoreProgress) }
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

// checkBlob reports whether a disk has a blob with the right content, and records the answer in disk.verified. If
// the file exists but is damaged, it adds a note to the result.
func (j *Job) checkBlob(ctx context.Context, disk layout, b *catalogv1.Descriptor, progress func(int64)) (isIntact bool) {
	ok := disk.isIntact(ctx, b, progress)
	_, statErr := disk.Stat(blobPath(b.GetDigest()))
	isDamaged := !ok && statErr == nil && ctx.Err() == nil
	if isDamaged {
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

	content := strings.Join(append(groups, group), "\n") + "\n"
	err := j.disk.replaceFile(groupsFile, []byte(content))
	if isDiskFull(err) {
		return nil // the export reports the blobs that do not fit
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

	_, indexErr := j.disk.Stat(v1.ImageIndexFile)
	_, inventoryErr := j.disk.Stat(InventoryFile)
	hasIndex := indexErr == nil
	hasInventory := inventoryErr == nil
	if hasIndex && !hasInventory {
		j.disk.Close()
		return fmt.Errorf("%s has an %s that fanoutctl did not write; use another directory", j.Dir, v1.ImageIndexFile)
	}

	err = errors.Join(j.disk.MkdirAll(tempDir, 0o755), j.disk.MkdirAll(v1.ImageBlobsDir, 0o755))
	if err == nil && !hasIndex {
		err = j.disk.writeMetadata(ctx, nil /* images */)
	}
	if err != nil {
		j.disk.Close()
	}
	return err
}

// reserveSize returns the size of reserveFile. It is twice as large as the metadata of the images, so that a
// second run finds enough space on a full disk.
func reserveSize(images []*seedv1.ListSeedResponse) int64 {
	const (
		baseBytes        = 512 << 10
		bytesPerManifest = 1024
		bytesPerBlob     = 160
	)
	size := int64(baseBytes)
	for _, image := range images {
		size += bytesPerManifest*int64(len(image.GetManifests())) + bytesPerBlob*int64(len(image.GetBlobs()))
	}
	return size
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
		j.addProblem(image.GetRef(), "" /* blob */, image.GetProblem())
	}

	slices.SortStableFunc(image.Blobs, func(a, b *catalogv1.Descriptor) int {
		return cmp.Compare(a.GetSize(), b.GetSize())
	})
	neededBytes, err := j.pruneDamagedFiles(ctx, image)
	if err != nil {
		return err
	}

	w := imageWriter{job: j, ref: image.GetRef(), isFull: neededBytes > j.maxFreeBytes}
	for _, blob := range image.GetBlobs() {
		outcome, err := w.write(ctx, blob, false /* isManifest */)
		if err != nil {
			return err
		}
		j.recordBlob(image.GetRef(), blob.GetSize(), outcome)
	}
	// An import does not need manifests, so the result does not count them.
	for _, manifest := range image.GetManifests() {
		if _, err := w.write(ctx, manifest, true /* isManifest */); err != nil {
			return err
		}
	}

	return j.exportWrapper(ctx, image)
}

// fileOutcome is what an export has done with one blob or manifest.
type fileOutcome int

const (
	fileFailed  fileOutcome = iota // it could not be exported
	filePresent                    // the disk had it already
	fileCopied                     // it was written to the disk
	fileLeftOut                    // the disk is too full
)

// imageWriter writes the files of one image, until one of them does not fit.
type imageWriter struct {
	job    *Job
	ref    string
	isFull bool // no more files of this image are written
}

// write exports a blob or manifest, unless the disk has it or is full. A problem with this file alone is added
// to the result. An error is returned only if it must end the export.
func (w *imageWriter) write(ctx context.Context, file *catalogv1.Descriptor, isManifest bool) (fileOutcome, error) {
	j := w.job
	if j.disk.verified[file.GetDigest()] {
		return filePresent, nil
	}
	if w.isFull {
		return fileLeftOut, nil
	}

	// The progress moves during the download, but only recordBlob decides how much of it stays.
	doneBefore := j.doneBytes
	req := &seedv1.ReadSeedRequest{Ref: w.ref, Digest: file.GetDigest(), Manifest: isManifest}
	err := j.exportFile(ctx, req, file.GetSize())
	j.doneBytes = doneBefore

	if err == nil {
		return fileCopied, nil
	}
	if errors.Is(err, errDiskFull) {
		w.isFull = true
		return fileLeftOut, nil
	}
	if reason, ok := fileProblem(err, file.GetSize()); ok {
		j.addProblem(w.ref, file.GetDigest(), reason)
		return fileFailed, nil
	}
	return fileFailed, err
}

// recordBlob counts a blob in the result. It adds the blob's whole size to the progress, however much of it
// was written.
func (j *Job) recordBlob(ref string, size int64, outcome fileOutcome) {
	switch outcome {
	case filePresent:
		countBlob(&j.doc.Present, size)
		return // pruneDamagedFiles has added it to the progress
	case fileCopied:
		countBlob(&j.doc.Copied, size)
	case fileLeftOut:
		j.countNotTransferred(ref, size)
	case fileFailed:
		// The result lists it as a problem.
	}
	j.advance(size)
}

// fileProblem reports whether err concerns only one file of the given size, and returns the reason for the user.
func fileProblem(err error, size int64) (reason string, ok bool) {
	if errors.Is(err, syscall.EFBIG) {
		return "the file system takes no file of " + view.Bytes(size) + "; use exFAT instead of FAT32", true
	}

	code := status.Code(err)
	if code == codes.NotFound || code == codes.PermissionDenied || errors.Is(err, errDigestMismatch) {
		return status.Convert(err).Message(), true
	}
	return "", false
}

// pruneDamagedFiles verifies the files of an image that are already on the disk. It removes the damaged ones,
// which only waste space, and marks the intact ones in j.disk.verified. It adds the intact blobs to the
// progress, and returns the total size of the blobs that must still be written.
func (j *Job) pruneDamagedFiles(ctx context.Context, image *seedv1.ListSeedResponse) (neededBytes int64, _ error) {
	for _, blob := range image.GetBlobs() {
		if j.hasIntactFile(ctx, blob) {
			j.doneBytes += blob.GetSize()
			continue
		}
		if err := ctx.Err(); err != nil {
			return 0, err // the check was interrupted, so the file may be intact
		}
		_ = j.disk.Remove(blobPath(blob.GetDigest()))
		neededBytes += blob.GetSize()
	}

	for _, manifest := range image.GetManifests() {
		isIntact := j.hasIntactFile(ctx, manifest)
		if err := ctx.Err(); err != nil {
			return 0, err
		}
		if !isIntact {
			_ = j.disk.Remove(blobPath(manifest.GetDigest()))
		}
	}
	return neededBytes, nil
}

// hasIntactFile checks a file on j.disk. The progress moves while the file is read, and is then set back.
func (j *Job) hasIntactFile(ctx context.Context, file *catalogv1.Descriptor) bool {
	doneBefore := j.doneBytes
	isIntact := j.checkBlob(ctx, j.disk, file, j.advance)
	j.doneBytes = doneBefore
	return isIntact
}

// exportWrapper writes the wrapper of a tagged image in Docker's format. The wrapper is an OCI index that
// lists the image. Programs such as skopeo need it, because they ignore Docker's format in index.json. An
// import does not need the wrapper, so a full disk is not an error.
func (j *Job) exportWrapper(ctx context.Context, image *seedv1.ListSeedResponse) error {
	manifests := image.GetManifests()
	if !image.GetTagged() || len(manifests) == 0 {
		return nil
	}
	top := manifests[len(manifests)-1] // children are listed before their parents
	if !j.disk.verified[top.GetDigest()] {
		return nil
	}

	wrapper, content := j.disk.wrapper(top)
	if wrapper == nil || j.disk.isIntact(ctx, wrapper, ignoreProgress) {
		return nil
	}

	err := j.disk.replaceFile(blobPath(wrapper.GetDigest()), content)
	j.disk.verified[wrapper.GetDigest()] = err == nil
	if isDiskFull(err) {
		return nil
	}
	return err
}

// exportFile writes one blob or manifest. It continues an existing partial file, and keeps the partial file if
// the export is interrupted. It returns errDiskFull if the file does not fit.
func (j *Job) exportFile(ctx context.Context, req *seedv1.ReadSeedRequest, size int64) error {
	partial := path.Join(tempDir, digests.Hex(req.GetDigest()))
	written, err := j.completeAndRename(ctx, partial, req, size)
	if err == nil {
		j.maxFreeBytes -= size
		j.disk.verified[req.GetDigest()] = true
		return nil
	}

	if isDiskFull(err) || errors.Is(err, errDigestMismatch) || errors.Is(err, syscall.EFBIG) {
		// The partial file is useless. If it can't be removed now, the end of the export removes it.
		_ = j.disk.Remove(partial)
	}

	wasContinued := req.GetOffset() > 0 // completeFile has set the offset
	if wasContinued && errors.Is(err, errDigestMismatch) {
		// A power failure may have damaged the partial file, so start again without it.
		return j.exportFile(ctx, req, size)
	}
	if isDiskFull(err) {
		// The disk was full after the written bytes, so at most that much is free. The bound is kept below
		// size, because the file did not fit.
		j.maxFreeBytes = min(written, size-1)
		return errDiskFull
	}
	return err
}

// completeAndRename completes the file partial, which it creates if necessary, and gives it its final name. It
// returns the size that the file has reached, even with an error.
func (j *Job) completeAndRename(ctx context.Context, partial string, req *seedv1.ReadSeedRequest, size int64) (int64, error) {
	f, err := j.disk.OpenFile(partial, os.O_RDWR|os.O_CREATE, 0o644)
	if err != nil {
		return 0, err
	}
	written, err := j.completeFile(ctx, f, req, size)
	if err := cmp.Or(err, f.Close()); err != nil {
		return written, err
	}

	name := blobPath(req.GetDigest())
	if err := j.disk.MkdirAll(path.Dir(name), 0o755); err != nil {
		return written, err
	}
	return written, j.disk.Rename(partial, name)
}

// completeFile downloads the rest of a partial file, verifies the whole content and syncs it. It sets
// req.Offset to the size that the file had before, and returns the size that it has now.
func (j *Job) completeFile(ctx context.Context, file *os.File, req *seedv1.ReadSeedRequest, size int64) (int64, error) {
	hash := digests.New(req.GetDigest())
	write := j.write
	if write == nil {
		write = (*os.File).Write
	}

	// Hash what the file already has. That also moves its position to the end, where the download continues.
	written, err := io.Copy(hash, file)
	req.Offset = written
	if err != nil {
		return written, err
	}

	if written < size {
		j.advance(written)
		err = client.ReceiveEach(ctx, noTimeout, j.Agent.ReadSeed, req, func(part *seedv1.ReadSeedResponse) error {
			if written+int64(len(part.GetData())) > size {
				return errDigestMismatch
			}
			n, err := write(file, part.GetData())
			hash.Write(part.GetData()[:n])
			written += int64(n)
			j.advance(int64(n))
			return err
		})
		if err != nil {
			return written, err
		}
	}

	if digests.Sum(hash) != req.GetDigest() {
		return written, errDigestMismatch
	}
	return written, file.Sync()
}
