package transfer

import (
	"context"
	"errors"
	"fmt"
	"io"
	"time"

	"google.golang.org/grpc/codes"
	"google.golang.org/grpc/status"
	"google.golang.org/protobuf/types/known/wrapperspb"

	transferv1 "github.com/fanout-io/fanout/proto/fanout/transfer/v1"
)

// A manifest can state a wrong size for a layer. Two requests for the same digest may then have different
// sizes, and only a source with the complete content can decide which size is right. So a fetch must ask a
// source before it cancels a fetch with another size, or drops the progress of such a fetch.

// sizeWait bounds how long a request waits for a fetch of the same digest with another size, and for a source
// to confirm a size.
const sizeWait = 10 * time.Second

// errOtherSize means that the digest is being fetched with another size.
var errOtherSize = errors.New("being fetched with another size")

// sizeError is an ErrSize with both sizes.
type sizeError struct {
	digest            string
	actual, requested int64
	// err is the error that a source has returned, or nil if this site found the difference. If it is set,
	// digest and requested are empty.
	err error
}

func (e *sizeError) Error() string {
	if e.err != nil {
		return e.err.Error()
	}
	return fmt.Sprintf("%v: %s has %d bytes, asked for with %d", ErrSize, e.digest, e.actual, e.requested)
}

func (e *sizeError) Unwrap() []error { return []error{ErrSize, e.err} }

// SizeOf returns the real size of a blob if an error reports that another size was requested.
func SizeOf(err error) (size int64, known bool) {
	var sizeErr *sizeError
	if errors.As(err, &sizeErr) {
		return sizeErr.actual, true
	}

	var sourcesErr *SourcesError
	if errors.As(err, &sourcesErr) {
		for _, err := range sourcesErr.Errs {
			if size, known := SizeOf(err); known {
				return size, true
			}
		}
	}
	return 0, false
}

// sizeStatus converts an ErrSize to a gRPC status. The real size, if it is known, is a detail of the status.
func sizeStatus(err error) error {
	st := status.New(codes.OutOfRange, err.Error()) // earlier versions treat this code as ErrInvalid
	if size, known := SizeOf(err); known {
		if with, err := st.WithDetails(wrapperspb.Int64(size)); err == nil {
			st = with
		}
	}
	return st.Err()
}

// fromSizeStatus is the inverse of sizeStatus.
func fromSizeStatus(err error) error {
	for _, d := range status.Convert(err).Details() {
		if size, ok := d.(*wrapperspb.Int64Value); ok {
			return &sizeError{actual: size.GetValue(), err: err}
		}
	}
	return fmt.Errorf("%w: %w", ErrSize, err)
}

// resolveSize is called when another flight is fetching the digest with a size other than req.Size. It asks
// the sources about both sizes, and cancels the other flight if that flight's size is wrong. It returns:
//
//   - an ErrSize if req.Size is wrong;
//   - nil once the other flight has ended;
//   - an ErrUnavailable if the other flight does not end within sizeWait.
func (f *Fetcher) resolveSize(ctx context.Context, req Request) error {
	if err := f.confirmSize(ctx, req); errors.Is(err, ErrSize) {
		return err
	}

	otherFlight, otherReq := f.flightWithOtherSize(req)
	if otherFlight == nil {
		return nil // it has ended meanwhile
	}
	if err := f.confirmSize(ctx, otherReq); errors.Is(err, ErrSize) {
		otherFlight.cancel(err)
	}

	timeoutErr := fmt.Errorf(
		"%w: %s is being fetched with %d bytes, asked for with %d", ErrUnavailable, req.Digest, otherReq.Size,
		req.Size)
	ctx, cancel := context.WithTimeoutCause(ctx, sizeWait, timeoutErr)
	defer cancel()
	select {
	case <-otherFlight.done:
		return nil
	case <-ctx.Done():
		return context.Cause(ctx)
	}
}

// flightWithOtherSize returns the flight that fetches the digest of req with another size, and that flight's
// oldest request. The flight is nil if there is none.
func (f *Fetcher) flightWithOtherSize(req Request) (*flight, Request) {
	f.mu.Lock()
	defer f.mu.Unlock()
	fl := f.flights[req.Digest]
	if fl == nil || fl.size == req.Size {
		return nil, Request{}
	}
	return fl, fl.reqs[0]
}

// confirmSize asks the sources for the first byte of a blob with the requested size. It returns nil if one of
// them sent that byte. An ErrSize means that the size is wrong. After any other error, the size is undecided.
func (f *Fetcher) confirmSize(ctx context.Context, req Request) error {
	ctx, cancel := context.WithTimeout(ctx, sizeWait)
	defer cancel()

	failures := &SourcesError{Digest: req.Digest}
	for _, choose := range f.sourceChoosers() {
		sources, err := choose(ctx, req)
		if err != nil {
			failures.add(Source{}, fmt.Errorf("choosing sources: %w", err))
			continue
		}
		for _, src := range sources {
			err := f.fetchFirstByte(ctx, src, req)
			if err == nil {
				return nil
			}
			failures.add(src, err)
		}
	}
	return failures
}

// fetchFirstByte requests the first byte of a blob from one source, and discards it. It returns nil if the
// source accepts the request, and thus its size.
func (f *Fetcher) fetchFirstByte(ctx context.Context, src Source, req Request) error {
	client, err := f.cfg.Dial(ctx, src.Addr)
	if err != nil {
		return fmt.Errorf("dialling: %w", err)
	}

	ctx, cancel := context.WithCancel(ctx)
	defer cancel()
	stream, err := client.Fetch(ctx, &transferv1.FetchRequest{
		Caller:      f.cfg.Self,
		Purpose:     req.Purpose(),
		Digest:      req.Digest,
		Size:        req.Size,
		Length:      min(req.Size, 1),
		ReadThrough: src.ReadThrough,
		Delta:       req.Delta.Message(),
	})
	if err != nil {
		return fromStatus(err)
	}

	msg := &receivedMessage{FetchResponse: new(transferv1.FetchResponse)}
	defer msg.free()
	err = stream.RecvMsg(msg)
	isEmptyBlob := req.Size == 0 && errors.Is(err, io.EOF)
	if err != nil && !isEmptyBlob {
		return fromStatus(err)
	}
	return nil
}

// protectOtherProgress protects the bytes that a fetch with another size has left in the spool. This flight
// would drop them when it begins to write. So if there are such bytes, it returns an error unless a source
// confirms this flight's size.
func (fl *flight) protectOtherProgress() error {
	st, err := fl.fetcher.cfg.Spool.Stat(fl.digest)
	if err != nil {
		return nil //nolint:nilerr // there is nothing to protect
	}
	hasOtherProgress := !st.Committed && st.Size != fl.size && st.Received != 0
	if !hasOtherProgress {
		return nil
	}

	if err := fl.fetcher.confirmSize(fl.ctx, fl.oldestRequest()); err != nil {
		return fmt.Errorf("%d bytes of %s were fetched under a size of %d, not %d: %w", st.Received, fl.digest,
			st.Size, fl.size, err)
	}
	return nil
}
