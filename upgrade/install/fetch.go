package install

import (
	"context"
	"errors"
	"fmt"
	"io"
	"math"
	"math/rand/v2"
	"net/http"
	"net/url"
	"os"
	"path/filepath"
	"strings"
	"syscall"
	"time"

	"ferryman/internal/host/atomicfile"
	"ferryman/internal/host/hostfs"
	"ferryman/internal/wait"
	"ferryman/model"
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
		if err := ignoreMissing(os.Remove(path)); err != nil {
			s.log.Warn("could not remove a downloaded file", "path", path, "err", err)
		}
	}
}

// download is the transfer of one tarball.
type download struct {
	*Store
	model.Archive
	url     *url.URL
	file    *os.File // open for appending
	resumed bool     // the file was assembled from several responses
}

// fetch returns the verified tarball. The open file is the one that was verified, even if its path
// is replaced later.
func (s *Store) fetch(ctx context.Context, a model.Archive) (*os.File, error) {
	u, err := url.Parse(a.URL)
	switch {
	case err != nil:
		return nil, err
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
	d := &download{Store: s, Archive: a, url: u}
	if err = d.run(ctx); d.resumed && errors.Is(err, ErrRefused) {
		// Do not blame the release yet: a power failure may have damaged the first part.
		s.log.Warn("a resumed download failed verification; restarting it from the beginning", "url", a.URL, "err", err)
		err = d.run(ctx)
	}
	if err != nil && ctx.Err() == nil && !errors.Is(err, ErrRefused) {
		// Treat the error as temporary, even a 404: the desired state may be published before the
		// tarball, or a proxy may answer for a server that is down.
		err = NotReady{err}
	}
	return d.file, err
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

// run opens, completes and verifies the file. After an error the file is closed.
func (d *download) run(ctx context.Context) (err error) {
	if d.file, err = os.OpenFile(d.partialPath(d.SHA256), os.O_CREATE|os.O_RDWR|os.O_APPEND, 0o600); err != nil {
		return err
	}
	if err = d.complete(ctx); err == nil {
		err = d.verify(ctx)
	}
	if err != nil {
		info, statErr := d.file.Stat()
		d.file.Close()
		if errors.Is(err, ErrRefused) || statErr == nil && info.Size() == 0 {
			d.discard(d.SHA256)
		}
	}
	return err
}

// complete downloads the rest of the file, retrying for as long as attempts make progress.
func (d *download) complete(ctx context.Context) error {
	best, tries := int64(0), 0
	for {
		have, ifRange, err := d.resumePoint()
		if d.resumed = d.resumed || have > 0; err != nil || have == d.Size {
			return err
		}
		if have > best {
			best, tries = have, 0
		}
		switch room, err := freeBytes(d.base); {
		case err != nil:
			return err
		case room < d.Size-have:
			return fmt.Errorf("not enough disk space: the download needs %d bytes, but %s has %d bytes free: %w",
				d.Size-have, d.base, room, syscall.ENOSPC)
		case d.url.Scheme == "file":
			return d.copyLocal(ctx)
		}
		err = d.request(ctx, have, ifRange)
		_, final := errors.AsType[*finalError](err)
		delay := min(d.backOff<<tries, 10*time.Second)
		switch tries++; {
		case err == nil || errors.Is(err, ErrRefused) || final:
			return err
		case ctx.Err() != nil: // reported below
		case tries == maxTries && errors.Is(err, errShort):
			return NotReady{refuse("download failed after %d attempts: %w", tries, err)}
		case tries == maxTries:
			return fmt.Errorf("download failed after %d attempts: %w", tries, err)
		default:
			d.log.Info("download interrupted; retrying", "url", d.URL, "have", have, "size", d.Size, "after", delay, "err", err)
		}
		if !wait.Sleep(ctx, delay/2+rand.N(delay)) {
			return fmt.Errorf("%w: %w", context.Cause(ctx), err)
		}
	}
}

// resumePoint returns the number of bytes from which the download can resume, and their validator.
// It truncates a file that cannot be resumed.
func (d *download) resumePoint() (have int64, ifRange string, err error) {
	info, err := d.file.Stat()
	if err != nil {
		return 0, "", err
	}
	v, _ := readJSON[validator](d.validatorPath(d.SHA256)) // without one, the download restarts
	if n := info.Size(); n == d.Size || n < d.Size && v.URL == d.url.String() && v.IfRange != "" {
		return n, v.IfRange, nil
	}
	return 0, "", d.file.Truncate(0)
}

// request appends the content after the first have bytes, or all of it if the server insists.
func (d *download) request(ctx context.Context, have int64, ifRange string) error {
	ctx, cancel := context.WithCancelCause(ctx)
	defer cancel(nil)
	stall := time.AfterFunc(d.stallAfter, func() { cancel(errStalled) })
	defer stall.Stop()

	req, err := http.NewRequestWithContext(ctx, http.MethodGet, d.URL, nil)
	if err != nil {
		return err
	}
	authorize(req, d.tokens)
	req.Header.Set("Accept-Encoding", "identity")
	if have > 0 {
		req.Header.Set("Range", fmt.Sprintf("bytes=%d-", have))
		req.Header.Set("If-Range", ifRange)
	}
	resp, err := d.client.Do(req)
	if err != nil {
		// Drop the URL, which after a redirect may contain a signature that must not be logged.
		if e, ok := errors.AsType[*url.Error](err); ok {
			err = e.Err
		}
		return stalled(ctx, err)
	}
	defer resp.Body.Close()
	if resp.StatusCode == http.StatusOK {
		have = 0
	}
	d.resumed = have > 0
	if err := d.accept(resp, have); err != nil {
		return err
	}
	n, err := io.Copy(d.file, io.LimitReader(readerFunc(func(p []byte) (int, error) {
		defer stall.Reset(d.stallAfter)
		return resp.Body.Read(p)
	}), d.Size-have))
	if err == nil && have+n < d.Size {
		err = fmt.Errorf("%w: %d of %d bytes", errShort, have+n, d.Size)
	}
	return stalled(ctx, err)
}

// accept checks that the body of resp continues the file after have bytes. For a fresh download it
// truncates the file and saves the validator for resuming it.
func (d *download) accept(resp *http.Response, have int64) error {
	switch status := resp.StatusCode; {
	case status == http.StatusOK && resp.ContentLength >= 0 && resp.ContentLength != d.Size:
		return sizeMismatch(resp.ContentLength, d.Size, "the server offers")
	case status == http.StatusOK:
		v := validator{URL: d.URL, IfRange: resp.Header.Get("ETag")}
		if v.IfRange == "" || strings.HasPrefix(v.IfRange, "W/") { // a weak ETag does not guarantee identical bytes
			v.IfRange = resp.Header.Get("Last-Modified")
		}
		if err := d.file.Truncate(0); err != nil {
			return err
		}
		return writeJSON(d.validatorPath(d.SHA256), v, 0o600, atomicfile.NoSync())
	case status == http.StatusPartialContent:
		var start, end, total int64
		span := resp.Header.Get("Content-Range")
		_, err := fmt.Sscanf(strings.TrimPrefix(span, "bytes "), "%d-%d/%d", &start, &end, &total)
		if err != nil || start != have {
			return errors.Join(fmt.Errorf("the server returned the wrong byte range: its Content-Range "+
				"header is %q, but the response must start at byte %d", span, have), d.file.Truncate(0))
		} else if total != d.Size {
			return sizeMismatch(total, d.Size, "the server offers")
		}
		return nil
	case status == http.StatusRequestedRangeNotSatisfiable:
		// The server's file is shorter than our partial one, so it is a different file.
		return errors.Join(fmt.Errorf("%w: the file on the server has at most %d bytes", errShort, have), d.file.Truncate(0))
	case status/100 == 4 && status != http.StatusRequestTimeout && status != http.StatusTooManyRequests:
		return &finalError{fmt.Errorf("the server responded with %s", resp.Status)}
	}
	return fmt.Errorf("the server responded with %s", resp.Status)
}

func stalled(ctx context.Context, err error) error {
	if err != nil && errors.Is(context.Cause(ctx), errStalled) {
		return errStalled
	}
	return err
}

// copyLocal copies a file:// tarball, so that it cannot change between verification and use. A
// local copy is never resumed, so d.file is empty at the start.
func (d *download) copyLocal(ctx context.Context) error {
	src, err := os.Open(d.url.Path)
	if errors.Is(err, os.ErrPermission) {
		return fmt.Errorf("%w; the agent runs as the database's user and cannot read home directories, so put the file "+
			"in a directory such as /srv, and change its URL in the desired state", err)
	} else if err != nil {
		return err
	}
	defer src.Close()
	switch info, err := src.Stat(); {
	case err != nil:
		return err
	case !info.Mode().IsRegular():
		return fmt.Errorf("%s is not a regular file", d.url.Path)
	case info.Size() != d.Size:
		return sizeMismatch(info.Size(), d.Size, "the file has")
	}
	_, err = io.Copy(d.file, cancelable(ctx, io.LimitReader(src, d.Size)))
	return err
}

func (d *download) verify(ctx context.Context) error {
	sum, size, err := hash(cancelable(ctx, io.NewSectionReader(d.file, 0, math.MaxInt64)))
	if err == nil && (size != d.Size || sum != d.SHA256) {
		return refuse("the file has %d bytes and sha256 %s, but the desired state specifies %d bytes and %s",
			size, sum, d.Size, d.SHA256)
	}
	return err
}

// freeBytes returns the bytes available to an unprivileged user on the file system of path.
func freeBytes(path string) (int64, error) {
	free, _, err := hostfs.Space(path)
	return int64(free), wrap(err, "cannot check the free disk space")
}
