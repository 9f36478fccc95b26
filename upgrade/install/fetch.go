package install

import (
	"context"
	"crypto/sha256"
	"encoding/hex"
	"encoding/json"
	"errors"
	"fmt"
	"io"
	"io/fs"
	"math/rand/v2"
	"net/http"
	"net/url"
	"os"
	"path/filepath"
	"strconv"
	"strings"
	"syscall"
	"time"

	"golang.org/x/sys/unix"

	"ferryman"
)

// maxTries is the number of consecutive attempts without progress after which a download fails.
const maxTries = 5

var (
	errShort   = errors.New("the download is shorter than the size in the desired state")
	errStalled = errors.New("the download has stalled")
)

func (s *Store) downloads() string { return filepath.Join(s.base, "downloads") }

func (s *Store) partialPath(sha string) string { return filepath.Join(s.downloads(), sha+".part") }

func (s *Store) validatorPath(sha string) string { return filepath.Join(s.downloads(), sha+".json") }

// validator holds the If-Range value for resuming a download (RFC 9110, 13.1.5).
type validator struct {
	URL     string `json:"url"`
	IfRange string `json:"ifRange"`
}

// discard removes a partial or complete download.
func (s *Store) discard(sha string) {
	for _, path := range []string{s.partialPath(sha), s.validatorPath(sha)} {
		if err := os.Remove(path); err != nil && !errors.Is(err, fs.ErrNotExist) {
			s.log.Warn("could not remove a downloaded file", "path", path, "err", err)
		}
	}
}

// fetch returns the verified tarball, positioned at its start. The open file is the one that was
// verified, even if its path is replaced later.
func (s *Store) fetch(ctx context.Context, a ferryman.Archive) (*os.File, error) {
	u, err := url.Parse(a.URL)
	if err != nil {
		return nil, err
	}
	switch {
	case a.Size <= 0:
		return nil, refuse("the tarball's size in the desired state is %d bytes; it must be positive", a.Size)
	case u.User != nil:
		return nil, errors.New("the URL contains a user name or password, which would appear in logs; " +
			"use a URL without credentials")
	case u.Scheme != "file" && u.Scheme != "http" && u.Scheme != "https", u.Scheme != "file" && u.Host == "":
		return nil, errors.New("the URL must have the form http://host/…, https://host/… or file:///…")
	case u.Scheme == "file" && u.Host != "" && u.Host != "localhost":
		return nil, fmt.Errorf("a file URL cannot have a host (%q); use file:///path", u.Host)
	}
	if err := os.MkdirAll(s.downloads(), 0o700); err != nil {
		return nil, err
	}
	f, resumed, err := s.fetchOnce(ctx, a, u)
	if resumed && errors.Is(err, ErrRefused) {
		// The release may be fine: the first part could date from before a power failure.
		s.log.Warn("a resumed download failed verification; restarting it from the beginning", "url", a.URL, "err", err)
		f, _, err = s.fetchOnce(ctx, a, u)
	}
	if err != nil && ctx.Err() == nil && !errors.Is(err, ErrRefused) {
		// This includes a 404: the desired state may be published before the tarball, or a proxy
		// may answer for a server that is down.
		err = NotReady{err}
	}
	return f, err
}

// sizeMismatch rejects a tarball of the wrong size. A short one is retried, because it is usually
// still being uploaded.
func sizeMismatch(has, size int64, who string) error {
	err := refuse("%s %d bytes, but the desired state specifies %d", who, has, size)
	if has < size {
		return NotReady{fmt.Errorf("%w; in case the file is still being uploaded, "+
			"the download will be retried automatically", err)}
	}
	return err
}

func (s *Store) fetchOnce(ctx context.Context, a ferryman.Archive, u *url.URL) (f *os.File, resumed bool, err error) {
	f, err = os.OpenFile(s.partialPath(a.SHA256), os.O_CREATE|os.O_RDWR, 0o600)
	if err != nil {
		return nil, false, err
	}
	resumed, err = s.downloadRest(ctx, a, u, f)
	if err == nil {
		err = verify(ctx, f, a)
	}
	if err == nil {
		return f, resumed, nil
	}
	info, statErr := f.Stat()
	f.Close()
	if errors.Is(err, ErrRefused) || statErr == nil && info.Size() == 0 {
		s.discard(a.SHA256)
	}
	return nil, resumed, err
}

// downloadRest downloads the rest of the file, retrying for as long as attempts make progress.
// resumed reports whether the file was assembled from several responses.
func (s *Store) downloadRest(ctx context.Context, a ferryman.Archive, u *url.URL, f *os.File) (resumed bool, err error) {
	best, tries, wait := int64(0), 0, s.backOff
	for {
		have, err := s.resumeOffset(f, a, u)
		if err != nil {
			return resumed, err
		}
		if have > best {
			best, tries, wait = have, 0, s.backOff
		}
		resumed = resumed || have > 0
		if have == a.Size {
			return resumed, nil
		}
		room, err := freeBytes(s.base)
		if err != nil {
			return resumed, err
		}
		if room < a.Size-have {
			return resumed, fmt.Errorf("not enough disk space: the download needs %d bytes, but %s has %d bytes free: %w",
				a.Size-have, s.base, room, syscall.ENOSPC)
		}
		if u.Scheme == "file" {
			return false, copyLocal(ctx, a, u, f)
		}
		from, err := s.requestRange(ctx, a, f, have)
		resumed = from > 0
		var final *finalError
		if err == nil || errors.Is(err, ErrRefused) || errors.As(err, &final) {
			return resumed, err
		}
		if ctx.Err() != nil {
			return resumed, fmt.Errorf("%w: %w", context.Cause(ctx), err)
		}
		if tries++; tries == maxTries {
			err = fmt.Errorf("download failed after %d attempts: %w", tries, err)
			if errors.Is(err, errShort) {
				err = NotReady{refuse("%w", err)}
			}
			return resumed, err
		}
		s.log.Info("download interrupted; retrying", "url", a.URL, "have", have, "size", a.Size, "after", wait, "err", err)
		select {
		case <-ctx.Done():
			return resumed, fmt.Errorf("%w: %w", context.Cause(ctx), err)
		case <-time.After(wait/2 + rand.N(wait)):
		}
		wait = min(2*wait, 10*time.Second)
	}
}

// resumeOffset returns the number of bytes from which the download can resume. It truncates a file
// that cannot be resumed.
func (s *Store) resumeOffset(f *os.File, a ferryman.Archive, u *url.URL) (int64, error) {
	info, err := f.Stat()
	if err != nil {
		return 0, err
	}
	n := info.Size()
	if n == 0 || n == a.Size {
		return n, nil
	}
	if v := s.validator(a.SHA256); n < a.Size && v.URL == u.String() && v.IfRange != "" {
		return n, nil
	}
	return 0, f.Truncate(0)
}

func (s *Store) validator(sha string) (v validator) {
	if raw, err := os.ReadFile(s.validatorPath(sha)); err == nil {
		_ = json.Unmarshal(raw, &v) // without a validator, the download restarts
	}
	return v
}

// requestRange requests the content after the first have bytes, and returns the offset at which the
// download actually resumed.
func (s *Store) requestRange(ctx context.Context, a ferryman.Archive, f *os.File, have int64) (from int64, err error) {
	ctx, cancel := context.WithCancelCause(ctx)
	defer cancel(nil)
	stall := time.AfterFunc(s.stallAfter, func() { cancel(errStalled) })
	defer stall.Stop()

	req, err := http.NewRequestWithContext(ctx, http.MethodGet, a.URL, nil)
	if err != nil {
		return have, err
	}
	authorize(req, s.tokens)
	req.Header.Set("Accept-Encoding", "identity")
	if have > 0 {
		req.Header.Set("Range", fmt.Sprintf("bytes=%d-", have))
		req.Header.Set("If-Range", s.validator(a.SHA256).IfRange)
	}
	resp, err := s.client.Do(req)
	if err != nil {
		// Drop the URL, which after a redirect may contain a signature that must not be logged.
		if e := (*url.Error)(nil); errors.As(err, &e) {
			err = e.Err
		}
		return have, stalled(ctx, err)
	}
	defer resp.Body.Close()

	switch resp.StatusCode {
	case http.StatusOK:
		if resp.ContentLength >= 0 && resp.ContentLength != a.Size {
			return 0, sizeMismatch(resp.ContentLength, a.Size, "the server offers")
		}
		if err := s.restart(a, f, resp); err != nil {
			return 0, err
		}
		have = 0
	case http.StatusPartialContent:
		start, total, err := contentRange(resp.Header.Get("Content-Range"))
		if err == nil && start != have {
			err = fmt.Errorf("the response starts at byte %d instead of %d", start, have)
		}
		if err != nil {
			return 0, errors.Join(fmt.Errorf("the server returned the wrong byte range: %w", err), f.Truncate(0))
		}
		if total != a.Size {
			return have, sizeMismatch(total, a.Size, "the server offers")
		}
	case http.StatusRequestedRangeNotSatisfiable:
		// The server's file is shorter than our partial one, so it is a different file.
		return have, errors.Join(fmt.Errorf("%w: the file on the server has at most %d bytes", errShort, have), f.Truncate(0))
	case http.StatusRequestTimeout, http.StatusTooManyRequests:
		return have, fmt.Errorf("the server responded with %s", resp.Status)
	default:
		err := fmt.Errorf("the server responded with %s", resp.Status)
		if resp.StatusCode/100 == 4 {
			return have, &finalError{err}
		}
		return have, err
	}

	if _, err := f.Seek(have, io.SeekStart); err != nil {
		return have, err
	}
	body := &watchedReader{r: io.LimitReader(resp.Body, a.Size-have), onRead: func() { stall.Reset(s.stallAfter) }}
	n, err := io.Copy(f, body)
	if err == nil && have+n < a.Size {
		err = fmt.Errorf("%w: %d of %d bytes", errShort, have+n, a.Size)
	}
	return have, stalled(ctx, err)
}

// restart truncates the file for a fresh download and saves the validator for resuming it.
func (s *Store) restart(a ferryman.Archive, f *os.File, resp *http.Response) error {
	if err := f.Truncate(0); err != nil {
		return err
	}
	v := validator{URL: a.URL, IfRange: resp.Header.Get("ETag")}
	if v.IfRange == "" || strings.HasPrefix(v.IfRange, "W/") { // a weak ETag does not guarantee identical bytes
		v.IfRange = resp.Header.Get("Last-Modified")
	}
	raw, err := json.Marshal(v)
	if err != nil {
		return err
	}
	return os.WriteFile(s.validatorPath(a.SHA256), raw, 0o600)
}

// contentRange parses "bytes 100-199/200".
func contentRange(text string) (start, total int64, err error) {
	span, size, ok1 := strings.Cut(strings.TrimPrefix(text, "bytes "), "/")
	first, _, ok2 := strings.Cut(span, "-")
	start, err1 := strconv.ParseInt(first, 10, 64)
	total, err2 := strconv.ParseInt(size, 10, 64)
	if !ok1 || !ok2 || err1 != nil || err2 != nil {
		return 0, 0, fmt.Errorf("invalid Content-Range header %q", text)
	}
	return start, total, nil
}

type watchedReader struct {
	r      io.Reader
	onRead func()
}

func (w *watchedReader) Read(p []byte) (int, error) {
	n, err := w.r.Read(p)
	w.onRead()
	return n, err
}

func stalled(ctx context.Context, err error) error {
	if err != nil && errors.Is(context.Cause(ctx), errStalled) {
		return errStalled
	}
	return err
}

// copyLocal copies a file:// tarball, so that it cannot change between verification and use.
func copyLocal(ctx context.Context, a ferryman.Archive, u *url.URL, f *os.File) error {
	src, err := os.Open(u.Path)
	if err != nil {
		return err
	}
	defer src.Close()
	info, err := src.Stat()
	if err != nil {
		return err
	}
	if !info.Mode().IsRegular() {
		return fmt.Errorf("%s is not a regular file", u.Path)
	}
	if info.Size() != a.Size {
		return sizeMismatch(info.Size(), a.Size, "the file has")
	}
	if err := f.Truncate(0); err != nil {
		return err
	}
	if _, err := f.Seek(0, io.SeekStart); err != nil {
		return err
	}
	_, err = io.Copy(f, &contextReader{ctx: ctx, r: io.LimitReader(src, a.Size)})
	return err
}

// verify checks the file's size and digest, and seeks back to its start.
func verify(ctx context.Context, f *os.File, a ferryman.Archive) error {
	if _, err := f.Seek(0, io.SeekStart); err != nil {
		return err
	}
	h := sha256.New()
	n, err := io.Copy(h, &contextReader{ctx: ctx, r: f})
	if err != nil {
		return err
	}
	if got := hex.EncodeToString(h.Sum(nil)); n != a.Size || got != a.SHA256 {
		return refuse("the file has %d bytes and sha256 %s, but the desired state specifies %d bytes and %s",
			n, got, a.Size, a.SHA256)
	}
	_, err = f.Seek(0, io.SeekStart)
	return err
}

// freeBytes returns the bytes available to an unprivileged user on the file system of path.
func freeBytes(path string) (int64, error) {
	var st unix.Statfs_t
	if err := unix.Statfs(path, &st); err != nil {
		return 0, fmt.Errorf("cannot check the free disk space of %s: %w", path, err)
	}
	return int64(st.Bavail) * st.Bsize, nil
}
